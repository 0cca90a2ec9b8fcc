"""The entry point of an HTTP process: a node's child or a gateway worker."""

import sys

from zdynamo.gateway.process import run_event_loop
from zdynamo.gateway.settings import parse
from zdynamo.http.server import serve

run_event_loop(serve(parse(sys.argv[1])))
