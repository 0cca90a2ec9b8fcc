"""Follow the procedures of docs/operations/security.md, with the page's order, settings and commands.

Each change first skips one node, and the page's verification must then fail. No request of a client may fail.
"""

import os
import re
from datetime import UTC, datetime
from pathlib import Path
from textwrap import dedent

import pytest
import trustme
from harness.cluster import wait_until
from support.secured_site import WITHIN_S, Site

pytestmark = pytest.mark.release

PAGE = (Path(__file__).parents[2] / "docs/operations/security.md").read_text()


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    site = Site(tmp_path)
    with site.working():
        yield site
    assert site.errors == []


def section(title):
    return re.search(rf"^#+ {title}.*?\n(.*?)^##", PAGE, re.MULTILINE | re.DOTALL)[1]


def steps(title):
    """Return the numbered steps of a section, without the targets of links."""
    text = re.sub(r"\[([\w ]+)\]\(.*?\)", r"\1", section(title))
    found = re.findall(r"^\d\. (.*(?:\n+ +.*)*)", text, re.MULTILINE)
    assert found
    return found


def spans(text):
    return re.findall(r"`([^`\n]+)`", text)


def block(text):
    return dedent(re.search(r"```\w+\n(.*?) *```", text, re.DOTALL)[1])


def check_transcript(site, transcript):
    lines = transcript.splitlines()
    script = "\n".join(line.removeprefix("$ ") for line in lines if line.startswith("$ "))
    assert site.shell(script).splitlines() == [line for line in lines if not line.startswith("$ ")]


def passes(site, step):
    """Return True if a step's command shows statistics for every node, and none of the warnings that it quotes."""
    assert "shows statistics for every node" in step
    command, *warnings = spans(step)
    output = site.shell(command)
    with_uptime = re.findall(r"^(\w) +\S+ +alive +\d", output, re.MULTILINE)
    return with_uptime == [node.name for node in site.nodes] and not any(each in output for each in warnings)


def create_token(site, name, key):
    site.variables["OLD"] = site.variables.get("NEW", "")
    site.variables["NEW"] = site.shell(f"zdynamo token {name} --key {key} --write default,redis0 --days 30")


def give_everybody(site, token):
    site.set_password(token)
    site.set_native_token(token)


def start(site, *, has_key):
    if has_key:
        follow(site, steps("Enable security")[0])
        site.variables["OLD"] = site.variables["NEW"]
    for node in site.nodes:
        site.start(node, 'security.keys = ["cluster.key"]' if has_key else "")
    begin_service(site)


def begin_service(site):
    wait_until(lambda: all(map(site.is_ready, site.nodes)), WITHIN_S)
    give_everybody(site, site.variables.get("NEW", ""))
    for node in site.nodes:
        site.put_in_service(node)
    site.use_every_port()


def apply(site, setting, while_skipped=lambda: None):
    _, verification = steps("Apply a setting")
    *others, skipped = site.nodes
    for node in others:
        site.restart(node, setting)
    wait_until(lambda: spans(verification)[1] in site.shell(spans(verification)[0]), WITHIN_S)
    while_skipped()
    site.restart(skipped, setting)
    follow(site, verification)


def follow(site, step, next_step=""):
    def check_next_step_fails():
        assert not (next_step.startswith("Verify") and passes(site, next_step))

    if step.startswith("Run `zdynamo keygen"):
        site.shell(spans(step)[0])
        create_token(site, "shop", key=spans(step)[0].split()[-1])
    elif step.startswith("Apply"):
        apply(site, spans(step)[0], check_next_step_fails)
    elif step.startswith("Verify"):
        wait_until(lambda: passes(site, step), WITHIN_S)
    elif step.startswith("Give native clients"):
        site.set_native_token(site.shell(f"{spans(step)[-1]}; echo $ZDYNAMO_TOKEN"))
    elif step.startswith("Give HTTP and Redis clients the new token"):
        site.set_password(site.variables["NEW"])
    elif step == "Give every client only the new token.":
        give_everybody(site, site.variables["NEW"])
    else:
        assert step == "Remove the token from HTTP and Redis clients."
        site.set_password("")
    site.use_every_port()


def check_denied(site, token):
    """Check that no HTTP port serves data for a token."""
    for server in site.servers:
        url = f"{server.http}/v1/buckets/default/keys/key-0"
        assert site.shell(f"curl -so /dev/null -w '%{{http_code}}' -H 'Authorization: Bearer {token}' {url}") == "401"


@pytest.mark.parametrize("title", ["Add a key", "Rotate the key", "Remove the key"])
def test_a_change_of_keys_denies_no_request(site, title):
    start(site, has_key=title != "Add a key")
    procedure = steps(title)

    for step, next_step in zip(procedure, [*procedure[1:], ""], strict=True):
        follow(site, step, next_step)

    assert [server.name for server in site.servers if "request.denied" in server.log.read_text()] == []
    if title != "Remove the key":
        check_denied(site, site.variables["OLD"])


def test_security_is_enabled_and_a_token_revoked(site):
    keygen, flags, example, verification = steps("Enable security")
    *others, skipped = site.nodes
    follow(site, keygen)
    site.variables["ZDYNAMO_TOKEN"] = site.variables["NEW"]
    for node in others:
        node.flags = spans(flags)[0].split()
    for node in site.nodes:
        site.start(node)
    wait_until(lambda: site.shell("zdynamo members").count("alive") == len(others), WITHIN_S)
    assert not passes(site, verification)
    site.stop(skipped)
    skipped.flags = spans(flags)[0].split()
    site.start(skipped)
    begin_service(site)
    check_transcript(site, block(example) + block(section("Tokens")))
    follow(site, verification)

    _, setting, verification = steps("Revoke a token")

    def check_refusals(count):
        assert site.shell(block(verification)).count(spans(verification)[0]) == count

    create_token(site, "shop-2", key="cluster.key")
    give_everybody(site, site.variables["NEW"])
    apply(site, spans(setting)[0], while_skipped=lambda: check_refusals(len(others)))
    check_refusals(len(site.nodes))
    check_denied(site, site.variables["OLD"])


def test_a_stolen_key_is_replaced(site):
    _, keygen, setting, verification, _ = steps("Replace a stolen")
    *others, skipped = site.nodes
    start(site, has_key=True)

    for server in site.servers:  # The page announces this outage.
        site.withdraw(server)
    for node in site.nodes:
        site.stop(node)
    follow(site, keygen)
    site.start(skipped)
    for node in others:
        site.start(node, spans(setting)[0])
    wait_until(lambda: all(map(site.is_ready, others)), WITHIN_S)
    assert not passes(site, verification)
    site.stop(skipped)
    site.start(skipped, spans(setting)[0])
    follow(site, verification)
    begin_service(site)

    assert site.http(skipped, "/v1/buckets/default/keys/key-0") == b"python"
    check_denied(site, site.variables["OLD"])


def install_certificate(site, server, year):
    """Make the clients trust a new authority, and give a server its certificate, which expires in that year."""
    authority = trustme.CA()
    authority.cert_pem.write_to_path(site.trusted, append=True)
    certificate = authority.issue_cert(server.host, not_after=datetime(year, 6, 1, tzinfo=UTC))
    path = site.folder / f"{server.name}.pem"
    certificate.private_key_and_cert_chain_pem.write_to_path(path)
    if not server.tls:
        site.withdraw(server)  # Its clients change to TLS, as the page announces.
        server.tls = True
        server.environment["ZDYNAMO_SECURITY_HTTP_CERTIFICATE"] = str(path)
        site.restart(server)


def test_certificates_are_installed_and_renewed(site):
    *_, verification = steps("TLS certificates")
    start(site, has_key=True)

    def wait_for_dates(year, count):
        wait_until(lambda: site.shell(block(verification)).count(f"{year} GMT") == count, WITHIN_S)

    for year in (2090, 2091):
        install_certificate(site, site.gateway, year)
        for count, node in enumerate(site.nodes, start=1):
            install_certificate(site, node, year)
            wait_for_dates(year, count)
        site.set_password(site.variables["NEW"])  # Makes the Redis clients reconnect.
        site.use_every_port()


def test_a_deleted_value_is_erased_from_every_node(site):
    commands = spans(steps("Erase data")[0])
    value = os.urandom(12).hex()  # Random, so that compression does not hide it.
    search = f"grep -rlsF {value} a b c | cut -d/ -f1 | sort -u"
    skipped = site.nodes[-1]
    start(site, has_key=False)
    site.shell(f"zdynamo put personal {value}")
    wait_until(lambda: site.shell(search).split() == ["a", "b", "c"], WITHIN_S)

    def succeeds():
        return site.shell(" && ".join([*commands, "echo succeeded"])).endswith("succeeded")

    wait_until(lambda: site.is_safe_to_stop(skipped), WITHIN_S)
    site.stop(skipped)
    site.shell("zdynamo delete personal")
    assert not succeeds()
    site.start(skipped)
    site.put_in_service(skipped)
    wait_until(succeeds, WITHIN_S)

    assert site.shell(search) == ""
