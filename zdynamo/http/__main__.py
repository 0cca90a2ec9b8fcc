"""The entry point of an HTTP process: a node's child or a gateway worker."""

import sys

from zdynamo.http.server import serve
from zdynamo.http.settings import parse

serve(parse(sys.argv[1]))
