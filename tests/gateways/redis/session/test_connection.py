"""Back pressure, the limits on connections, and the ways in which a connection ends."""

import asyncio

import pytest
from structlog.testing import capture_logs
from support.redis_gateway import as_received, code_of, request
from support.redis_peers import Peer, in_event_loop, unbound_server, until

from zdynamo.gateways.redis.replies import OK, Error
from zdynamo.gateways.redis.session.buffers import SMALL_BYTES_MAX, BufferBudget
from zdynamo.gateways.redis.session.connection import QUIET_S, STUCK_S
from zdynamo.gateways.redis.session.keyless import PONG
from zdynamo.gateways.redis.session.pipeline import NO_MEMORY, SHUTTING_DOWN, UNSENT_BYTES_MAX
from zdynamo.gateways.redis.session.scheduler import WINDOW
from zdynamo.testkit.cluster import InProcessCluster

MIB = 2**20
VALUE = bytes(MIB)
ECHO = request("ECHO", VALUE)


def wait_without_progress(peer: Peer, seconds: float) -> None:
    peer.connection.close_if_stuck(0)
    peer.connection.close_if_stuck(seconds)


@in_event_loop
async def test_a_client_that_does_not_read_is_read_up_to_the_limit(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        server.gateway.buffers = BufferBudget(connection_bytes_max=12 * MIB)
        peer = Peer(server)
        peer.connection.pause_writing()

        sent = 0
        while peer.is_read and sent < 20:
            peer.send(ECHO)
            sent += 1

        assert sent == 12
        assert len(peer.pipeline.output) // MIB == UNSENT_BYTES_MAX // MIB
        peer.connection.resume_writing()
        assert await peer.replies() == [VALUE] * sent
        assert peer.is_read
        assert server.gateway.buffers.used_bytes == 0


@in_event_loop
async def test_a_connection_at_its_limit_is_closed_only_without_progress(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        server.gateway.buffers = BufferBudget(connection_bytes_max=2 * MIB)
        idle, below, full = Peer(server), Peer(server), Peer(server)
        for peer, count in ((below, 1), (full, 2)):
            peer.connection.pause_writing()
            peer.send(ECHO * count)

        wait_without_progress(full, STUCK_S - 1)
        assert not full.is_closed
        with capture_logs() as logs:
            for peer in (idle, below, full):
                peer.connection.close_if_stuck(0 if peer is not full else STUCK_S)
                peer.connection.close_if_stuck(STUCK_S)

        assert [peer.is_closed for peer in (idle, below, full)] == [False, False, True]
        assert [each["reason"] for each in logs if "client" in each] == ["the client did not read its replies"]
        assert server.gateway.buffers.used_bytes < 2 * MIB


@in_event_loop
async def test_a_full_process_reads_small_requests_and_the_oldest_large_one(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        server.gateway.buffers = BufferBudget(bytes_max=MIB)
        first, second, third, small = (Peer(server) for _ in range(4))

        for peer in (first, second, third):
            peer.send(ECHO[:-1])
        first.send(b"")
        small.send("PING")

        assert [peer.is_read for peer in (first, second, third, small)] == [True, False, False, True]
        assert await small.replies() == [PONG]
        for peer in (first, second, third):
            await until(lambda peer=peer: peer.is_read)
            peer.send(ECHO[-1:])
            assert await peer.replies() == [VALUE]


@in_event_loop
async def test_an_abandoned_request_in_a_full_process_gets_an_error_and_frees_its_memory(
    cluster: InProcessCluster,
) -> None:
    async with unbound_server(cluster) as server:
        server.gateway.buffers = BufferBudget(bytes_max=3 * MIB // 2)
        abandoned, waiting = Peer(server), Peer(server)
        for peer in (abandoned, waiting):
            peer.send(ECHO[:-1])

        wait_without_progress(abandoned, STUCK_S)
        await until(lambda: waiting.is_read)
        wait_without_progress(waiting, STUCK_S)
        waiting.send(ECHO[-1:])

        assert (await abandoned.replies(), abandoned.has_eof) == ([as_received(NO_MEMORY)], True)
        assert await waiting.replies() == [VALUE]


@in_event_loop
async def test_a_full_process_refuses_further_large_replies_to_a_slow_reader(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        server.gateway.buffers = BufferBudget(bytes_max=2 * MIB)
        peer = Peer(server)
        peer.send(request("SET", "large", VALUE))
        await peer.replies()

        peer.connection.pause_writing()
        peer.send(*["GET large"] * 4)
        await until(lambda: peer.pipeline.is_idle)
        peer.connection.resume_writing()

        assert await peer.replies() == [VALUE, VALUE, as_received(NO_MEMORY), as_received(NO_MEMORY)]


@in_event_loop
async def test_a_full_process_stops_gathering_a_large_reply(
    cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("zdynamo.gateways.redis.database.transactions.PROCESS_READ_BYTES_MAX", 2 * MIB)
    async with unbound_server(cluster) as server:
        peer = Peer(server)
        peer.send(*(request("SET", f"large{number}", VALUE) for number in (1, 2, 3)))
        assert await peer.replies() == [OK] * 3

        peer.send("MGET large1 large2 large3", "PING")
        refused, pong = await peer.replies()
        peer.send("EXISTS large1 absent")

        assert (code_of(refused), pong, await peer.replies()) == ("TRYAGAIN", PONG, [1])


@in_event_loop
async def test_a_connection_above_the_limit_is_refused_until_another_closes(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        server.gateway.connections_max = 2
        first, _, refused = Peer(server), Peer(server), Peer(server)

        assert await refused.replies() == [Error(b"ERR max number of clients reached")]
        assert refused.is_closed
        assert server.gateway.metrics.connections == 2
        first.close()
        await until(lambda: server.gateway.metrics.connections == 1)
        assert not Peer(server).is_closed


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("*x", b"ERR Protocol error"),
        ("POST / HTTP/1.1", b"not HTTP"),
        ("host: a", b"not HTTP"),
        ("Host:a", b"not HTTP"),
    ],
)
@in_event_loop
async def test_nothing_runs_after_a_protocol_error_or_an_http_header(
    cluster: InProcessCluster, line: str, text: bytes
) -> None:
    async with unbound_server(cluster) as server:
        peer, other = Peer(server), Peer(server)

        peer.send("GET hidden", line, "SET hidden 1")
        peer.send("SET hidden 1")
        value, error = await peer.replies()
        other.send("GET hidden")

        assert text in error.text
        assert [value, *await other.replies()] == [None, None]
        assert (peer.has_eof, peer.is_closed) == (True, False)
        wait_without_progress(peer, QUIET_S)
        assert peer.is_closed


@in_event_loop
async def test_input_after_a_protocol_error_is_discarded_for_a_limited_time(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        peer = Peer(server)
        peer.send("*x")

        for second in range(int(STUCK_S) + 1):
            assert not peer.is_closed
            peer.send(bytes(SMALL_BYTES_MAX))
            peer.connection.close_if_stuck(second)

        assert peer.is_closed
        assert server.gateway.buffers.used_bytes == 0


@in_event_loop
async def test_quit_closes_after_the_earlier_replies(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        peer = Peer(server)

        peer.send("GET quit", "MULTI", "QUIT", "EXEC")

        assert not peer.is_closed
        assert (await peer.replies(), peer.is_closed) == ([None, OK, OK], True)


@in_event_loop
async def test_the_end_of_input_closes_after_all_complete_requests_are_answered(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        peer = Peer(server)

        peer.send("INCR eof", "PING", "INCR eof", b"INCR eof")

        assert peer.connection.eof_received()
        assert (await peer.replies(), peer.is_closed) == ([1, PONG, 2], True)


@in_event_loop
async def test_a_lost_connection_completes_a_started_command_and_drops_later_ones(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        peer = Peer(server)
        peer.send("MSET " + " ".join(f"lost{index} 1" for index in range(WINDOW + 1)), "SET later 1")

        peer.is_closed = True
        peer.connection.connection_lost(None)
        await until(lambda: not server.connections)

        other = Peer(server)
        other.send(f"MGET lost{WINDOW} later")
        assert await other.replies() == [[b"1", None]]
        assert server.gateway.buffers.used_bytes == 0


@in_event_loop
async def test_shutdown_finishes_the_commands_in_progress_and_refuses_the_others(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        idle, busy = Peer(server), Peer(server)
        busy.send("INCR shutdown", "INCR waiting", "PING", "INCR shutdown")

        for peer in (idle, busy):
            peer.connection.shut_down()
        busy.send("INCR shutdown", b"*2\r\n")

        assert idle.is_closed
        assert await busy.replies() == [1, as_received(SHUTTING_DOWN), PONG, *[as_received(SHUTTING_DOWN)] * 3]
        assert busy.has_eof


@in_event_loop
async def test_interrupted_commands_report_whether_they_may_have_written(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        data, flushing = Peer(server), Peer(server)
        data.send("GET a", "SET a 1", "SET waiting 1", "FLUSHDB", "SET later 1")
        flushing.send("SELECT 9", "FLUSHDB")

        for peer in (data, flushing):
            peer.connection.shut_down()
            peer.connection.interrupt()

        assert [*map(code_of, await data.replies())] == ["TRYAGAIN", "UNKNOWN", *["TRYAGAIN"] * 3]
        assert code_of((await flushing.replies())[1]) == "UNKNOWN"
        await until(lambda: not data.pipeline.caller.running)
        await asyncio.sleep(0)
        assert (data.received, data.is_closed) == (b"", True)
