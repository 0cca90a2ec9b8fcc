"""A transfer between two accounts, for either client. See "A transfer" in docs/guide/recipes.md."""

from zdynamo import Increment, Operation


def transfer(source: str, target: str, cents: int) -> list[Operation]:
    """Return the operations of a transfer. `transact` raises ConditionFailed if the source has too little."""
    if cents < 1:
        raise ValueError(f"the amount is {cents}: use 1 or more")
    return [Increment(source, -cents, minimum=0), Increment(target, cents)]
