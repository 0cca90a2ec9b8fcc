"""Exports a finished run as a pytest test, which repeats its actions and asserts their results."""

from collections.abc import Iterator

from zdynamo.cli.playground.player import BUCKET, Player, Request

HEAD = '''"""A run from the zdynamo playground. Run it with pytest."""

{imports}from zdynamo.testkit import StoredCopy, simulate


def test_playground_run():
'''


def export_test(player: Player) -> str:
    """Return the source of a test module."""
    sim, keys = player.sim, player.keys
    copies = [
        f"assert sim.replicas({key!r}, bucket={BUCKET!r}) == {sim.replicas(key, bucket=BUCKET)!r}" for key in keys
    ]
    running = [name for name, process in sim.processes.items() if process == "running"]
    members = [f"assert sim.members({name!r}) == {sim.members(name)!r}" for name in running]
    results = [line for request in player.requests for line in _assertions(request)]
    blocks = [player.source(), results, copies, [f"assert sim.processes == {sim.processes!r}", *members]]
    has_transfer = any(request.action.kind == "transfer" for request in player.requests)
    head = HEAD.format(imports="from zdynamo import Increment\n" * has_transfer)
    return head + "\n".join("".join(f"    {line}\n" for line in block) for block in blocks if block)


def _assertions(request: Request) -> Iterator[str]:
    name, future = request.name, request.future
    if not future.done():
        yield f"assert not {name}.done()"
    elif error := future.exception():
        yield f"assert type({name}.exception()).__name__ == {type(error).__name__!r}"
    elif request.action.kind == "get":
        yield f"assert {name}.result().siblings == {future.result().siblings!r}"
    else:
        yield f"assert {name}.exception() is None"
