"""A node reveals no setting that could contain a secret."""

from zdynamo.client.api.diagnostics import PER_NODE
from zdynamo.config import disclosure
from zdynamo.config.disclosure import HIDDEN, PUBLIC_TEXT, disclosed_settings
from zdynamo.config.loading import config_of


def test_numbers_choices_and_listed_text_are_revealed_but_not_a_url():
    tables = {"node": {"zone": "east"}, "tracing": {"endpoint": "https://me:secret@host"}, "buckets": {"a.b": {"r": 1}}}

    settings = disclosed_settings(config_of(tables))

    names = "node.zone", "quorum.r", "storage.durability", "buckets.a.b.r", "tracing.endpoint"
    assert [settings[name] for name in names] == ["east", 2, "always", 1, HIDDEN]


def test_text_is_hidden_if_its_setting_is_not_listed(monkeypatch):
    monkeypatch.setattr(disclosure, "PUBLIC_TEXT", frozenset())
    tables = {"node": {"zone": "secret"}, "security": {"keys": ["secret"]}, "buckets": {"b": {"conflict": "secret"}}}

    assert "secret" not in repr(disclosed_settings(config_of(tables)))


def test_the_listed_settings_exist():
    settings = disclosed_settings(config_of({}))

    assert (PUBLIC_TEXT | PER_NODE) - settings.keys() == {"buckets.conflict"}
