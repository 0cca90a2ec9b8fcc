"""Tokens: what they say is what was signed, and nothing else opens anything."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.secured import KEY, token

from zdynamo.errors import ConfigError
from zdynamo.security.keys import ClusterKey
from zdynamo.security.tokens import OPEN, VARIABLE, Credential, Grant, credentials_of, grant_of, own_credentials

SHOP = Grant("shop", ("orders",), ("carts",), 1_800_000_000)
TEXT = token(SHOP.name, reads=SHOP.reads, writes=SHOP.writes, until_s=SHOP.until_s)
[CREDENTIAL] = credentials_of(TEXT)


def test_a_token_says_who_it_is_of_and_for_which_buckets_and_how_to_knock() -> None:
    assert grant_of(KEY, CREDENTIAL.token) == SHOP
    assert CREDENTIAL.port_key == KEY.clients.public
    assert len(TEXT) < 120


@given(st.integers(0, len(CREDENTIAL.token) - 1), st.integers(1, 255))
def test_any_other_byte_makes_it_none(at: int, change: int) -> None:
    forged = bytearray(CREDENTIAL.token)
    forged[at] ^= change

    assert grant_of(KEY, bytes(forged)) is None


@given(st.binary(max_size=100))
def test_nobody_guesses_one(guess: bytes) -> None:
    assert grant_of(KEY, guess) is None


def test_a_token_cut_short_or_of_another_key_is_none() -> None:
    assert [cut for cut in range(len(CREDENTIAL.token)) if grant_of(KEY, CREDENTIAL.token[:cut])] == []
    assert grant_of(ClusterKey(bytes(32)), CREDENTIAL.token) is None


def test_who_may_write_may_read_and_a_star_is_every_bucket() -> None:
    assert [SHOP.may_read(bucket) for bucket in ("orders", "carts", "x")] == [True, True, False]
    assert [SHOP.may_write(bucket) for bucket in ("orders", "carts", "x")] == [False, True, False]
    assert Grant("all", ("*",)).may_read("x") and not Grant("all", ("*",)).may_write("x")
    assert Grant("all", (), ("*",)).may_write("x")


def test_several_are_tried_in_their_order_and_none_is_without_encryption() -> None:
    assert credentials_of(f"{TEXT} none") == (CREDENTIAL, OPEN)
    assert credentials_of("") == (OPEN,)


@pytest.mark.parametrize("word", ["x", "zdynamo-token-", "zdynamo-token-AAAA", f"{TEXT}!", TEXT[14:], TEXT[:-4]])
def test_what_is_no_token_is_said_and_not_shown(word: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLE, word)

    with pytest.raises(ConfigError) as caught:
        own_credentials()

    damaged = "the token is damaged or truncated: copy it again, or create a new one with zdynamo token"
    foreign = "not a token (tokens start with zdynamo-token-): create one with zdynamo token"
    assert str(caught.value) == f"ZDYNAMO_TOKEN: {damaged if word.startswith('zdynamo-token-') else foreign}"


def test_a_credential_shows_nothing_of_itself() -> None:
    assert "token=" not in repr(CREDENTIAL)
    assert repr(Credential(b"port", b"secret")).count("secret") == 0
