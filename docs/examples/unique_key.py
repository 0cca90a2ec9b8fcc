"""Users with unique email addresses, for either client. See "A unique second key" in docs/guide/recipes.md.

`transact` raises ConditionFailed if a condition below fails. Its `bucket` is "emails" if the address is taken.
"""

from typing import Any

from zdynamo import Delete, Operation, Put, Value

BUCKETS = {"users": {"consistency": "linearizable"}, "emails": {"consistency": "linearizable"}}


def save_user(user_id: str, stored: Value, user: dict[str, Any]) -> list[Operation]:
    """Return the operations that create or replace a user, if its key still has the value `stored`."""
    operations: list[Operation] = [Put(user_id, user, bucket="users", version=stored.version)]
    old = stored.value["email"].casefold() if stored else None
    new = user["email"].casefold()
    if new != old:
        operations.append(Put(new, user_id, bucket="emails", version=0))
        operations += [Delete(old, bucket="emails")] if old else []
    return operations


def delete_user(user_id: str, stored: Value) -> list[Operation]:
    """Return the operations that delete an existing user and free its address."""
    email = stored.value["email"].casefold()
    return [Delete(user_id, bucket="users", version=stored.version), Delete(email, bucket="emails")]
