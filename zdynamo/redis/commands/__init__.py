"""The data commands of Redis 7.0, as pure functions of one key."""

from zdynamo.redis.commands.entry import DELETED, Arguments, Entry, SortedSet, State, type_name
from zdynamo.redis.commands.operations import Operation, Plan, apply, plan
from zdynamo.redis.commands.table import COMMANDS, Command

__all__ = [
    "COMMANDS",
    "DELETED",
    "Arguments",
    "Command",
    "Entry",
    "Operation",
    "Plan",
    "SortedSet",
    "State",
    "apply",
    "plan",
    "type_name",
]
