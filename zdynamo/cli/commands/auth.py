"""The verbs for secrets: `keygen` makes the key of a cluster, `token` lets a client in."""

import time
from pathlib import Path
from typing import Annotated

import typer
from typer import Option

from zdynamo.cli.options import path_parser
from zdynamo.console import as_usage, note
from zdynamo.errors import ConfigError
from zdynamo.parsing.values import parse_names

DAY_S = 86_400
DAYS_MAX = 36_500

FileArgument = Annotated[
    Path, typer.Argument(metavar="FILE", parser=path_parser, help="A new file; one that there is stays as it is.")
]
Name = Annotated[str, typer.Argument(metavar="NAME", help="Whose it is: logs say so, and it can be revoked by it.")]
Buckets = Annotated[
    list[str] | None, Option("--read", metavar="BUCKET", help="May be read; * for all; comma-separated.")
]
Written = Annotated[
    list[str] | None, Option("--write", metavar="BUCKET", help="May be read and written; * for all; comma-separated.")
]


def keygen(file: FileArgument) -> None:
    """Make the key of a cluster.

    Every node needs a copy, and nobody else: whoever has it may do anything. Keep one in a password safe.

    Example: zdynamo keygen cluster.key; zdynamo start --key cluster.key
    """
    from zdynamo.security.keys import write_key

    try:
        write_key(file)
    except FileExistsError:
        raise typer.BadParameter(f"{file} is there already: choose another name", param_hint="FILE") from None
    note(f"{file} is the key of a cluster: copy it to every node, and start each with --key")


def token(
    name: Name,
    key: Annotated[str, Option("--key", metavar="FILE", help="The key of the cluster.")],
    read: Buckets = None,
    write: Written = None,
    days: Annotated[
        int, Option("--days", metavar="N", min=0, max=DAYS_MAX, help="Expires after so many; 0: never.")
    ] = 0,
) -> None:
    """Make a token that lets a client in. No node has to be told.

    Without --read and --write its holder sees the cluster and no data. Programs take it from ZDYNAMO_TOKEN.

    Example: zdynamo token shop --key cluster.key --read orders --write carts
    """
    from zdynamo.security.keys import read_keys
    from zdynamo.security.tokens import Grant, token_for

    if not name or not all([*(read or ()), *(write or ())]):
        raise typer.BadParameter("a name is empty: write it, or leave it out")
    with as_usage(ConfigError):
        [secret] = read_keys([key], "--key")
    if secret is None:
        raise typer.BadParameter("it is none: name the file of the key", param_hint="--key")
    until_s = int(time.time()) + days * DAY_S if days else 0
    print(token_for(secret, Grant(name, tuple(parse_names(*read or ())), tuple(parse_names(*write or ())), until_s)))
