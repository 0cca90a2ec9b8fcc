"""Connects a pipeline to a transport, and enforces the limits on connections and their buffers."""

import asyncio
from contextlib import suppress
from typing import cast

from zdynamo.common.system.monotonic import now_ms
from zdynamo.gateways.redis.replies import Error
from zdynamo.gateways.redis.resp import encode
from zdynamo.gateways.redis.sentinel.events import Event
from zdynamo.gateways.redis.session.buffers import SMALL_BYTES_MAX
from zdynamo.gateways.redis.session.pipeline import NO_MEMORY, SHUTTING_DOWN, Pipeline
from zdynamo.gateways.redis.session.state import Gateway

PIECE_BYTES = 64 * 2**10  # Output is written in pieces, so that it stays in the budget and progress is visible.
STUCK_S = 30.0  # A connection that is closing, or at a buffer limit, is closed after this long without progress.
QUIET_S = 5.0  # After a final error, input is discarded until the client has sent nothing for this long.
TOO_MANY_CLIENTS = b"-ERR max number of clients reached\r\n"


class Connection(asyncio.Protocol):
    """One client connection.

    The connection keeps reading while its replies are unread, because many clients send a whole pipeline before they
    read. It stays in `connections` until its transport is closed and its commands have finished.
    """

    __slots__ = (
        "_budgeted_bytes", "_connections", "_gateway", "_has_eof", "_has_progressed", "_is_last_input", "_is_lingering",
        "_is_lost", "_is_reading", "_is_scheduled", "_is_writable", "_lingering_since_s", "_progressed_at_s",
        "pipeline", "transport",
    )  # fmt: skip

    transport: asyncio.Transport

    def __init__(self, gateway: Gateway, connections: set["Connection"]) -> None:
        self.pipeline = Pipeline(gateway, self._on_progress)
        self._gateway = gateway
        self._connections = connections
        self._budgeted_bytes = 0
        self._is_scheduled = False
        self._is_reading = self._is_writable = True
        self._is_last_input = False  # The connection closes when the input received so far is answered.
        self._has_eof = self._is_lost = False
        self._has_progressed = True  # Since the previous check.
        self._progressed_at_s = 0.0
        self._lingering_since_s: float | None = None
        self._is_lingering = False  # All replies are written, and input is being discarded.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        if len(self._connections) >= self._gateway.connections_max:
            self._gateway.log.note("warning", "redis.connection_refused", {"limit": self._gateway.connections_max})
            self.pipeline.stop()
            self.transport.write(TOO_MANY_CLIENTS)
            self.transport.close()
            return
        self._connections.add(self)
        self._gateway.connections_received += 1
        self._gateway.metrics.connections = len(self._connections)

    def connection_lost(self, exc: Exception | None) -> None:
        self._on_input_ended()
        self._is_lost = True
        self.pipeline.refusal = SHUTTING_DOWN  # A waiting write could overwrite those of the next connection.
        self.pipeline.stop()
        self._advance()

    def data_received(self, data: bytes) -> None:
        if self.pipeline.feed(data):
            self._advance()

    def eof_received(self) -> bool:
        """Answer the remaining requests before closing."""
        self._on_input_ended()
        self._has_eof = self._is_last_input = True
        self._advance()
        return True

    def _on_input_ended(self) -> None:
        self._gateway.metrics.abandoned += self.pipeline.caller.on_disconnect(now_ms())
        self.pipeline.session.leave()

    def pause_writing(self) -> None:
        self._is_writable = False

    def resume_writing(self) -> None:
        self._is_writable = True
        self._schedule()

    def shut_down(self, refusal: Error = SHUTTING_DOWN) -> None:
        """Answer new commands with `refusal`, and close the connection when all requests are answered."""
        self._is_last_input = True
        self.pipeline.refusal = refusal
        self._advance()

    def interrupt(self) -> None:
        """Answer the commands that are still in progress at shutdown."""
        self.pipeline.interrupt()
        self._advance()

    def publish(self, events: list[Event]) -> None:
        """Send the events to which the client has subscribed."""
        session = self.pipeline.session
        if session.subscriptions and not self.pipeline.is_stopped:
            self.pipeline.output += encode(session.subscriptions.select(events), session.protocol)
            self._schedule()

    def remind(self, event: Event) -> None:
        """Repeat an event if the client asked for the master on this connection, and reads its events.

        Jedis subscribes in that way, and ignores an event that names its current gateway. ioredis subscribes on a
        separate connection, and would reconnect after every reminder.
        """
        if self.pipeline.session.has_asked_for_master and self._is_writable:
            self.publish([event])

    def close_if_stuck(self, now_s: float) -> None:
        """Enforce the time limits. The server calls this periodically."""
        if self._has_progressed or not self.pipeline.is_idle:  # Commands have their own deadlines.
            self._has_progressed, self._progressed_at_s = False, now_s
        waited_s = now_s - self._progressed_at_s
        if self._is_lingering and not self.transport.is_closing():
            if self._lingering_since_s is None:
                self._lingering_since_s = now_s
            if waited_s >= QUIET_S or now_s - self._lingering_since_s >= STUCK_S:
                self.transport.close()
        elif waited_s >= STUCK_S and (self.pipeline.is_stopped or self._is_last_input or self._is_at_limit()):
            self._evict()

    def _is_at_limit(self) -> bool:
        is_large = self._budgeted_bytes >= SMALL_BYTES_MAX
        return not self._is_reading or (is_large and self._gateway.buffers.is_exhausted)

    def _evict(self) -> None:
        """Release the connection's memory. Send an error unless the client has stopped reading."""
        if self.pipeline.output or self.pipeline.is_stopped or not self._is_writable:
            self._log_closing(Error(b"the client did not read its replies"))
            self.pipeline.stop()
            self.pipeline.output.clear()
            self.transport.abort()
        else:
            self.pipeline.stop(NO_MEMORY)
        self._advance()

    def _on_progress(self, is_urgent: bool) -> None:
        """Deferring lets the replies from one batch of results share a write."""
        is_plain = self._is_writable and not (self._budgeted_bytes or self._is_last_input)
        if is_plain and not self.transport.is_closing() and (reply := self.pipeline.take_only_reply(PIECE_BYTES)):
            self._has_progressed = True
            self.transport.write(reply)
        elif is_urgent:
            self._advance()
        else:
            self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._on_turn)

    def _on_turn(self) -> None:
        self._is_scheduled = False
        has_progressed, unsent = self._has_progressed, len(self.pipeline.output)
        self._advance()
        self._has_progressed = has_progressed or len(self.pipeline.output) != unsent

    def _advance(self) -> None:
        pipeline = self.pipeline
        self._has_progressed = True
        pipeline.advance()
        if self._is_last_input and pipeline.needs_input and pipeline.is_idle:
            is_incomplete = pipeline.parser.buffered_bytes > 0 and not self._has_eof
            pipeline.stop(pipeline.refusal if is_incomplete else None)
            pipeline.advance()
        if pipeline.output:
            self._write()
        size = pipeline.buffered_bytes
        if size != self._budgeted_bytes:
            self._gateway.buffers.resize(self._schedule, self._budgeted_bytes, size)
            self._budgeted_bytes = size
        if size >= SMALL_BYTES_MAX or not self._is_reading:
            self._regulate_reading()
        if pipeline.is_stopped:
            if pipeline.is_idle and not pipeline.output:
                self._close()
        elif not pipeline.needs_input and pipeline.can_start:
            self._schedule()

    def _write(self) -> None:
        output = self.pipeline.output
        while output and self._is_writable and not self.transport.is_closing():
            self.transport.write(bytes(output[:PIECE_BYTES]))
            del output[:PIECE_BYTES]
        if self._is_lost:
            output.clear()

    def _regulate_reading(self) -> None:
        pipeline, buffers = self.pipeline, self._gateway.buffers
        bytes_max = buffers.connection_bytes_max if pipeline.session.is_authenticated else SMALL_BYTES_MAX
        # If only more input can release memory, the limits on requests and blocks bound the connection instead.
        can_shrink = bool(pipeline.output) or not pipeline.is_idle or not pipeline.needs_input
        is_full = (self._budgeted_bytes >= bytes_max and can_shrink) or buffers.must_wait(self._schedule)
        should_read = pipeline.is_stopped or not is_full
        if should_read != self._is_reading and not self._has_eof and not self.transport.is_closing():
            self._is_reading = should_read
            if should_read:
                self.transport.resume_reading()
            else:
                self.transport.pause_reading()

    def _close(self) -> None:
        """Close the transport. After an error, first discard the input that may still be in flight.

        Closing a socket with unread input resets the connection, and the client would lose the error.
        """
        error = self.pipeline.final_error
        if self._is_lost:
            self._connections.discard(self)
            self._gateway.metrics.connections = len(self._connections)
        elif error is None or self._has_eof:
            self.transport.close()
        elif not self._is_lingering and not self.transport.is_closing():
            self._is_lingering = True
            self._log_closing(error)
            if self.transport.can_write_eof():
                with suppress(OSError):  # The client has already reset the connection.
                    self.transport.write_eof()

    def _log_closing(self, error: Error) -> None:
        peer = self.transport.get_extra_info("peername") or ("unknown",)
        reason = error.text.decode("latin-1").encode("unicode_escape").decode()
        self._gateway.log.note("warning", "redis.connection_closed", {"client": peer[0], "reason": reason})
