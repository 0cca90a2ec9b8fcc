"""The `zdynamo` command, with a counter of the writes that succeed without a majority of their owners.

Nodes have no such counter. This module adds it in the same way to each measured version since 0.7.
"""

import runpy
from typing import Any

from zdynamo.core.coordinator.put import Writes

WITHOUT_MAJORITY = "writes.without_majority"


def main() -> None:
    respond = Writes.respond

    def count_and_respond(self: Any, write: Any) -> Any:
        if write.quorum.hints and write.quorum.lacks_owners():
            self._counters[WITHOUT_MAJORITY] += len(write.entries)
        return respond(self, write)

    Writes.respond = count_and_respond  # type: ignore[method-assign]
    runpy.run_module("zdynamo", run_name="__main__")


if __name__ == "__main__":
    main()
