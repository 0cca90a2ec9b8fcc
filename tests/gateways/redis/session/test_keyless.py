"""The commands that describe the gateway or configure a connection. Error texts are those of Redis 7.0."""

import time

import pytest
from structlog.testing import capture_logs
from support.redis_gateway import RedisClient, RunningGateway, code_of, redis_gateway

from zdynamo import __version__
from zdynamo.gateways.redis.replies import OK, Error, Status, Verbatim
from zdynamo.gateways.redis.session.keyless import NAME_BYTES_MAX, PATTERNS_MAX, PONG
from zdynamo.testkit.cluster import InProcessCluster

BAD_NAME = "ERR Client names cannot contain spaces, newlines or special characters."


@pytest.mark.parametrize(
    ("line", "reply"),
    [
        ("ping", PONG),
        ("PING a", b"a"),
        ("ECHO 'a b'", b"a b"),
        ("AUTH any", OK),
        ("AUTH any user", OK),
        ("CLIENT GETNAME", None),
        ("client setinfo LIB-NAME redis-py", OK),
        ("COMMAND DOCS get", []),
        ("CONFIG GET appendonly nothing", [b"appendonly", b"yes"]),
        ("CONFIG GET SAVE save sav* DATA*", [b"SAVE", b"", b"databases", b"16"]),
        ("CONFIG HELP", [Status(b"Supported subcommands:"), Status(b"GET pattern ..."), Status(b"HELP")]),
        ("INFO nothing", b""),
        ("INFO CLUSTER persistence", b"# Persistence\r\nloading:0\r\n\r\n# Cluster\r\ncluster_enabled:0\r\n"),
    ],
)
def test_a_keyless_command_has_the_expected_reply(client: RedisClient, line: str, reply: object) -> None:
    assert client.pipeline(line) == [reply]


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("PING a b", "ERR wrong number of arguments for 'ping' command"),
        ("GET", "ERR wrong number of arguments for 'get' command"),
        ("AUTH a b c", "ERR syntax error"),
        ("SELECT 01", "ERR value is not an integer or out of range"),
        ("SELECT 16", "ERR DB index is out of range"),
        ("SELECT -1", "ERR DB index is out of range"),
        ("SELECT 2147483648", "ERR value is out of range, value must between -2147483648 and 2147483647"),
        ("HELLO x", "ERR Protocol version is not an integer or out of range"),
        ("HELLO 4", "NOPROTO unsupported protocol version"),
        ("HELLO 3 AUTH a", "ERR Syntax error in HELLO option 'AUTH'"),
        ("HELLO 3 SETNAME 'a b'", BAD_NAME),
        ('CLIENT SETNAME "a\\n"', BAD_NAME),
        ("CLIENT", "ERR wrong number of arguments for 'client' command"),
        ("CLIENT ID 1", "ERR wrong number of arguments for 'client|id' command"),
        ("CLIENT SETINFO a b", "ERR Unrecognized option 'a'"),
        ("CLIENT SETINFO lib-ver '1 2'", "ERR lib-ver cannot contain spaces, newlines or special characters."),
        ("client Kill", "ERR unknown subcommand 'Kill'. Try CLIENT HELP."),
        ("CONFIG SET save ''", "ERR unknown subcommand 'SET'. Try CONFIG HELP."),
        ("COMMAND", "ERR unknown command 'COMMAND', with args beginning with: "),
        ("client|id", "ERR unknown command 'client|id', with args beginning with: "),
        ('Dump a "b\\r\\n+OK"', "ERR unknown command 'Dump', with args beginning with: 'a' 'b  +OK' "),
    ],
)
def test_an_error_leaves_the_connection_unchanged(client: RedisClient, line: str, error: str) -> None:
    assert client.pipeline(line, "COMMAND DOCS") == [Error(error.encode()), []]


def test_the_error_for_an_unknown_command_quotes_only_the_start(client: RedisClient) -> None:
    reply = client.call("x" * 200, "a" * 100, "b" * 100, "c")

    assert reply.text.split(b"'")[1::2] == [b"x" * 128, b"a" * 100, b"b" * 25]


def test_client_names_and_config_patterns_are_limited(client: RedisClient) -> None:
    assert client.call("CLIENT", "SETNAME", "a" * NAME_BYTES_MAX) == OK
    assert code_of(client.call("CLIENT", "SETNAME", "a" * (NAME_BYTES_MAX + 1))) == "ERR"
    assert client.call("CONFIG", "GET", *["a"] * PATTERNS_MAX) == []
    assert code_of(client.call("CONFIG", "GET", *["a"] * (PATTERNS_MAX + 1))) == "ERR"


def test_hello_changes_the_protocol_only_for_later_replies(client: RedisClient) -> None:
    before, hello, after, name, number = client.pipeline(
        "HGETALL absent", "HELLO 3 AUTH a b SETNAME shop", "HGETALL absent", "CLIENT GETNAME", "CLIENT ID"
    )

    assert (before, after, name) == ([], {}, b"shop")
    assert hello == client.call("HELLO")
    assert hello == {
        b"server": b"redis",
        b"version": b"7.0.15",
        b"proto": 3,
        b"id": number,
        b"mode": b"standalone",
        b"role": b"master",
        b"modules": [],
    }
    assert isinstance(client.call("INFO"), Verbatim)
    assert client.call("HELLO", 2)[4:6] == [b"proto", 2]


def test_each_connection_has_its_own_id_name_and_database(gateway: RunningGateway, client: RedisClient) -> None:
    *_, number = client.pipeline("CLIENT SETNAME a", "SET where 0", "SELECT 15", "SET where 15", "CLIENT ID")

    with gateway.connect() as other:
        assert other.pipeline("CLIENT ID", "CLIENT GETNAME", "GET where") == [number + 1, None, b"0"]
    assert client.pipeline("GET where", "CLIENT SETNAME ''", "CLIENT GETNAME") == [b"15", OK, None]


@pytest.mark.parametrize("line", ["INFO", "INFO default", "INFO all", "INFO everything"])
def test_info_has_the_fields_that_clients_check(client: RedisClient, line: str) -> None:
    [text] = client.pipeline(line)

    expected = "redis_version:7.0.15 redis_mode:standalone arch_bits:64 loading:0 role:master cluster_enabled:0"
    assert {*expected.split(), f"zdynamo_version:{__version__}"} <= set(text.decode().split("\r\n"))


def test_info_counts_the_connections_and_commands_of_the_process(gateway: RunningGateway, client: RedisClient) -> None:
    def fields(text: bytes) -> dict[str, str]:
        return dict(line.split(":") for line in text.decode().split("\r\n") if ":" in line)

    before = fields(client.call("INFO"))
    with gateway.connect() as other:
        other.pipeline("GET a", "GET a", "XLEN a")
    after = fields(client.call("INFO"))

    counters = ("total_connections_received", "total_commands_processed", "zdynamo_refusals")
    assert [int(after[name]) - int(before[name]) for name in counters] == [1, 3, 1]
    assert (after["tcp_port"], after["run_id"], len(after["run_id"])) == (str(gateway.port), before["run_id"], 40)
    assert 2**20 < int(after["used_memory"]) <= int(after["used_memory_peak"])


def test_time_returns_seconds_and_microseconds(client: RedisClient) -> None:
    seconds, microseconds = map(int, client.call("TIME"))

    assert abs(seconds - time.time()) < 3600
    assert 0 <= microseconds < 10**6


def test_an_unsupported_name_is_logged_once_and_without_arguments(cluster: InProcessCluster) -> None:
    with capture_logs() as logs, redis_gateway(cluster) as gateway, gateway.connect() as client:
        client.pipeline("XADD secret", "xadd secret", "CLIENT LIST secret", "secret=1")

    assert [each["command"] for each in logs if "command" in each] == ["xadd", "client|list", "(not a command name)"]
    assert "secret" not in str(logs)


def test_the_optional_command_in_the_redis_py_handshake_is_refused_without_a_warning(cluster: InProcessCluster) -> None:
    with capture_logs() as logs, redis_gateway(cluster) as gateway, gateway.connect() as client:
        reply = client.call("CLIENT", "MAINT_NOTIFICATIONS", "ON")

    assert reply == Error(b"ERR unknown subcommand 'MAINT_NOTIFICATIONS'. Try CLIENT HELP.")
    assert not [each for each in logs if "command" in each]
