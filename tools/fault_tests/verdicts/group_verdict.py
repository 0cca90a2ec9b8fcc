"""The check of grouped buckets: a range or get returns exactly the last acknowledged write of each key that it spans.

The calls on a group never overlap. A write with an unknown outcome may take effect at any later time.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence

from fault_tests.experiment.history import GroupCall, Line
from zdynamo.simulation.checks.client_invariants import Violation
from zdynamo.simulation.checks.history import Key

GUARANTEE = "ranges"
ABSENT = ""  # The value of a delete.


def judge_groups(lines: Sequence[Line]) -> Iterator[Violation]:
    """Yield the first violation in each group."""
    groups = defaultdict[Key, list[GroupCall]](list)
    for line in lines:
        if isinstance(line, GroupCall):
            groups[line.bucket, line.group.encode()].append(line)
    for group, calls in groups.items():
        if problem := next(_replay(calls), None):
            yield Violation(GUARANTEE, problem, group)


def _replay(calls: Sequence[GroupCall]) -> Iterator[str]:
    acknowledged: dict[str, str] = {}
    unknown = defaultdict[str, set[str]](set)
    for call in calls:
        if call.is_write and call.outcome == "ok":
            acknowledged[call.key] = call.value
        elif call.is_write and call.outcome == "unknown":
            unknown[call.key].add(call.value)
        elif call.outcome == "ok":
            problems = [*_page_problems(call), *_wrong_values(call, acknowledged, unknown)]
            yield from (f"the {call.action} at {call.begin_ms:.0f} ms {problem}" for problem in problems)
    if not calls[-1].is_final:
        yield "the group was not finally read"


def _page_problems(read: GroupCall) -> Iterator[str]:
    if read.action != "range":
        return
    keys = list(read.found)
    if keys != sorted(keys, reverse=read.reverse):
        yield f"is out of order: {keys}"
    if len(keys) > read.limit or (read.cursor and keys[read.limit - 1 :] != [read.cursor]):
        yield f"has the limit {read.limit} and the cursor {read.cursor}, but the keys {keys}"
    for key, values in read.found.items():
        if not (values and _spans(read, key)):
            yield f"returned {key}, which has no value or is out of bounds"


def _wrong_values(read: GroupCall, acknowledged: dict[str, str], unknown: dict[str, set[str]]) -> Iterator[str]:
    for key in sorted({*acknowledged, *read.found}):
        last = acknowledged.get(key, ABSENT)
        values = read.found.get(key) or (ABSENT,)
        is_explained = {*values} <= {last, *unknown.get(key, ())} and len({*values}) == len(values)
        if _spans(read, key) and not is_explained:
            yield f"found {', '.join(values) or 'nothing'} at {key}, but the last write left {last or 'nothing'}"


def _spans(read: GroupCall, key: str) -> bool:
    """Return True if the result of a read shows whether the key exists."""
    if read.action == "get":
        return key == read.key

    def follows(other: str) -> bool:
        return key < other if read.reverse else key > other

    is_in_bounds = key.startswith(read.group) and (read.start or "") <= key and (not read.end or key < read.end)
    return is_in_bounds and (not read.after or follows(read.after)) and not (read.cursor and follows(read.cursor))
