"""The client protocol's messages under their old names, for programs written against release 0.1."""

from zdynamo.protocol import statistics
from zdynamo.protocol.client import *  # noqa: F403 - a re-export
from zdynamo.protocol.cluster import *  # noqa: F403 - a re-export
from zdynamo.protocol.statistics import *  # noqa: F403 - a re-export

Figures = statistics.Statistics
RequestsOf = statistics.RequestCounts
Spread = statistics.Histogram
