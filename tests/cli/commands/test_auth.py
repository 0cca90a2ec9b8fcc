"""The `keygen` and `token` commands."""

from pathlib import Path
from subprocess import CompletedProcess

import pytest
from support.cli import as_text, zdynamo

from zdynamo.security.keys import read_keys
from zdynamo.security.tokens import Grant, credentials_of, grant_of


def run(*arguments: str, **environment: str) -> CompletedProcess[str]:
    return as_text(zdynamo(*arguments, **environment))


def test_a_token_has_the_requested_grants(tmp_path: Path) -> None:
    path = tmp_path / "cluster.key"

    keygen = run("keygen", str(path))
    again = run("keygen", str(path))
    result = run("token", "shop", "--key", str(path), "--read", "orders", "--read", "b", "--write", "carts")

    [key] = read_keys([str(path)], "--key")
    [credential] = credentials_of(result.stdout.strip())
    assert (keygen.returncode, again.returncode, result.returncode) == (0, 2, 0)
    assert "already exists: choose another name" in again.stderr
    assert key is not None and grant_of(key, credential.token) == Grant("shop", ("orders", "b"), ("carts",))


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["shop", "--key", "nowhere"], "--key: nowhere cannot be read"),
        (["shop", "--key", "none"], "a token cannot be signed with 'none': pass the cluster key file"),
        (["", "--key", "nowhere"], "must not be empty"),
        (["shop", "--key", "nowhere", "--read", ""], "must not be empty"),
    ],
)
def test_invalid_token_arguments_are_a_one_line_error(arguments: list[str], message: str) -> None:
    done = run("token", *arguments)

    assert done.returncode == 2
    assert message in done.stderr and done.stderr.count("\n") == 1
    assert done.stdout == ""


def test_an_invalid_token_in_the_environment_is_a_one_line_error() -> None:
    done = run("get", "a", ZDYNAMO_TOKEN="zdynamo-key-secret")

    assert done.returncode == 2
    assert done.stderr == (
        "zdynamo: ZDYNAMO_TOKEN: not a token (tokens start with zdynamo-token-): create one with zdynamo token\n"
    )
