"""The data commands of Redis 7.0, as functions of their keys' states, without I/O.

Start with `table.py` and `operations.py`.
May import from `redis`: no other package.
"""

from zdynamo.gateways.redis.commands.drafts import SortedSet
from zdynamo.gateways.redis.commands.entry import DELETED, Arguments, Entry, State, States, type_name
from zdynamo.gateways.redis.commands.operations import (
    JointOperation,
    Operation,
    Plan,
    Workspace,
    Workspaces,
    apply,
    keys_of,
    plan,
)
from zdynamo.gateways.redis.commands.table import COMMANDS, Command

__all__ = [
    "COMMANDS",
    "DELETED",
    "Arguments",
    "Command",
    "Entry",
    "JointOperation",
    "Operation",
    "Plan",
    "SortedSet",
    "State",
    "States",
    "Workspace",
    "Workspaces",
    "apply",
    "keys_of",
    "plan",
    "type_name",
]
