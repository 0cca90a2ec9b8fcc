"""Extracts and runs the commands of the guide for web applications."""

import re
import shlex
from pathlib import Path

from support.cli import zdynamo

GUIDE = Path(__file__).parents[2] / "docs/guide/applications.md"


def quote_guide(heading, pattern):
    """Return the pattern's group for each of its matches in a section of the guide."""
    section = GUIDE.read_text().split(f"# {heading}\n")[1].split("\n##")[0]
    return re.findall(pattern, section, re.DOTALL)


def run_pipeline(cluster, pipeline):
    """Run the `zdynamo` commands of a shell pipeline one by one, and return the last one's output."""
    output = b""
    for command in pipeline.split("|"):
        done = zdynamo(*shlex.split(command)[1:], stdin=output, ZDYNAMO_NODES=",".join(cluster.addresses))
        assert done.returncode == 0, done.stderr
        output = done.stdout
    return output
