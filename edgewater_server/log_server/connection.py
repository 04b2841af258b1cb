"""One client connection: frames in, answers out, in the order of the requests.

As in Apache Kafka, requests of one connection are handled one after the other, with one exception: produce requests
follow each other without waiting for their syncs, so that one round of syncs covers many.

**Delivery**: an answer is written after its request was handled to the end; a connection that breaks leaves what was
appended in the log (an idempotent producer sends again and is told the first offset).
**Bounds**: a frame is read only after its length was found within request_bytes_max (OTHER_BYTES_MAX for requests that
carry no records, FIRST_BYTES_MAX for the first one of these); at most in_flight_max produce requests, or one other
request, are under way, and while the client does not read its answers nothing more of it is handled; nor, but for
produce requests, while too much is unsent to all clients. After one request that is not a produce request other
connections have their turn. Bytes that are no request close the connection, and
only that. What connections share, and when they are closed for being slow: `connections.py`.
"""

from __future__ import annotations

import asyncio
import logging
import sqlite3
import traceback
from collections import deque
from collections.abc import Awaitable
from inspect import isawaitable
from pathlib import Path

from edgewater.errors import DecodeError
from edgewater.system.listen_addresses import find_dead_peers
from edgewater_server.log_server.handlers.metadata import api_versions

from .client_violations import Kind
from .codec import API_VERSIONS_KEY, PRODUCE_KEY, Request, UnsupportedRequestError, decode_request, encode_response
from .connection_pool import Connections
from .error_codes import Code, ProtocolError
from .handlers import HANDLERS, Answer, Broker, Large
from .request_frames import Frames
from .stalled_peers import Pace

__all__ = ["Connection"]

_LOG = logging.getLogger(__name__)
FIRST_BYTES_MAX = 64 * 1024
OTHER_BYTES_MAX = 4 * 1024 * 1024
WRITE_BUFFER_BYTES = 64 * 1024


def _result(answer: Answer | asyncio.Future[Answer]) -> Answer:
    """The answer itself; None while, or when, there is none."""
    if not isinstance(answer, asyncio.Future):
        return answer
    if not answer.done() or answer.cancelled() or answer.exception() is not None:
        return None
    return answer.result()


class Connection(asyncio.BufferedProtocol):
    """See the module."""

    def __init__(self, broker: Broker, connections: Connections) -> None:
        self._broker = broker
        self._connections = connections
        self._transport: asyncio.Transport | None = None
        self._peer = ""
        self._host = ""
        self._frames = Frames(connections.shared, self._bytes_allowed, connections.unproven)
        self._proven = False
        self._pending: deque[tuple[Request, Answer | asyncio.Future[Answer]]] = deque()
        self._serial = False
        self._reading = True
        self._writable = True
        self._handling = False
        self._turn_due = False
        self._unsent = 0
        self._bytes_out = 0
        self._in, self._out = Pace(), Pace()
        self._last_s = broker.loop.time()

    # --- transport ------------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Refuse the connection when there are too many."""
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        peer = transport.get_extra_info("peername")
        self._host = f"/{peer[0]}" if peer else ""
        self._peer = f"{peer[0]}:{peer[1]}" if peer else "an unknown address"
        most = self._broker.settings.connections_max
        if len(self._connections.open) >= most:
            self.end(Kind.REFUSED, f"refused: connections_max of {most} are open")
            return
        transport.set_write_buffer_limits(high=WRITE_BUFFER_BYTES)
        find_dead_peers(transport.get_extra_info("socket"))
        self._connections.open.add(self)

    def connection_lost(self, error: Exception | None) -> None:
        """Give up what is under way for this client, and give back what it holds."""
        if error is not None:
            _LOG.debug("connection from %s broke: %s", self._peer, error)
        self._transport = None
        self._connections.open.discard(self)
        pending, self._pending = self._pending, deque()
        for _, answer in pending:
            if isinstance(answer, asyncio.Future) and not answer.done():
                answer.cancel()
            elif isinstance(found := _result(answer), Large):
                self._connections.unsent.give(found.bytes)
        self._connections.forget(self._woken)
        self._frames.drop()
        self._count_unsent(0)

    def pause_writing(self) -> None:
        """The client does not read its answers."""
        self._writable = False
        if self._transport is not None:
            self._count_unsent(self._transport.get_write_buffer_size())

    def resume_writing(self) -> None:
        """The client reads again."""
        self._writable = True
        self._count_unsent(0)
        self._flush()
        self._handle_frames()

    def get_buffer(self, sizehint: int) -> memoryview:  # noqa: ARG002 - given by asyncio, our frames know better
        """Where the next bytes go."""
        return self._frames.space()

    def buffer_updated(self, nbytes: int) -> None:
        """Bytes have come."""
        self._frames.received(nbytes)
        self._handle_frames()
        self._frames.keep()

    def eof_received(self) -> None:
        """The client is gone, and with it who would read an answer."""
        self.close()

    def close(self) -> None:
        """End the connection without sending what is left."""
        if self._transport is not None:
            self._transport.abort()

    def end(self, kind: Kind | None, reason: str) -> None:
        """Close it for a reason; `kind` None for one that nobody is to blame for."""
        if kind is None:
            self._connections.idle_closed += 1
            _LOG.debug("connection from %s %s", self._peer, reason)
        else:
            self._connections.complain(kind, f"connection from {self._peer} {reason}", self._broker.loop.time())
        self.close()

    # --- slowness -------------------------------------------------------------------------------------------------

    @property
    def holds_room(self) -> bool:
        """Whether it holds room that others may wait for."""
        return self._unsent > 0 or self._frames.held > 0

    def overdue(self, now_s: float, stall_s: float, idle_s: float) -> tuple[Kind | None, str] | None:
        """Why to close it now, with the kind of complaint; None to leave it open. Times in seconds of the loop."""
        transport = self._transport
        if transport is None:
            return None
        unread = transport.get_write_buffer_size()
        self._count_unsent(min(self._unsent, unread))
        if not unread:
            self._out.rest()
        elif self._out.is_late(now_s, stall_s, task=0, moved=self._bytes_out - unread):
            return Kind.STALLED, f"closed: it left {unread} bytes of its answers unread for {stall_s:.1f} s"
        frames = self._frames
        if not (frames.is_part and self._reading):
            self._in.rest()
        elif self._in.is_late(now_s, stall_s, task=frames.taken, moved=frames.bytes_in):
            return Kind.STALLED, f"closed: it sent only a part of a request in {stall_s:.1f} s"
        if not self._proven and frames.is_empty and now_s - self._last_s >= stall_s:
            return Kind.STALLED, f"closed: it sent no request in {stall_s:.1f} s"
        if not self._pending and not unread and frames.is_empty and now_s - self._last_s >= idle_s:
            return None, f"closed: no request in {idle_s:.0f} s"
        return None

    # --- frames ---------------------------------------------------------------------------------------------------

    def _bytes_allowed(self, key: int) -> int:
        most = min(self._broker.settings.request_bytes_max, self._frames.room.bytes_max)
        if key == PRODUCE_KEY:
            return most
        return min(most, OTHER_BYTES_MAX if self._proven else FIRST_BYTES_MAX)

    def _handle_frames(self) -> None:
        if self._handling or self._turn_due or self._transport is None:
            return
        self._handling = True
        try:
            while not self._transport.is_closing():
                key = self._frames.next_key()
                if key is None or not self._admits(key):
                    break
                self._handle(self._frames.take())
                if key != PRODUCE_KEY:
                    self._woken()
                    break
        except UnsupportedRequestError as error:
            self.end(Kind.UNSUPPORTED, f"closed: {error}")
        except DecodeError as error:
            self.end(Kind.MALFORMED, f"closed: {error}")
        finally:
            self._handling = False
        self._frames.keep()
        self._steer_reading()

    def _woken(self) -> None:
        """Go on when others had their turn."""
        if not self._turn_due:
            self._turn_due = True
            self._broker.loop.call_soon(self._next_turn)

    def _next_turn(self) -> None:
        self._turn_due = False
        self._handle_frames()

    def _admits(self, key: int) -> bool:
        """Whether a request of this kind may be handled now."""
        if key != PRODUCE_KEY and not self._connections.unsent.left:
            self._connections.unsent.waiters[self._woken] = None
            return False
        if not self._pending:
            return self._writable
        few = len(self._pending) < self._broker.settings.in_flight_max
        return key == PRODUCE_KEY and not self._serial and few and self._writable

    def _steer_reading(self) -> None:
        """Stop reading while there is no room for more bytes."""
        if self._transport is None or self._transport.is_closing():
            return
        if self._frames.waits_for_room:
            self._frames.room.waiters[self._woken] = None
        wanted = not self._frames.is_full
        if wanted and not self._reading:
            self._reading = True
            self._transport.resume_reading()
        elif not wanted and self._reading:
            self._reading = False
            self._transport.pause_reading()

    # --- requests -------------------------------------------------------------------------------------------------

    def _handle(self, frame: memoryview) -> None:
        self._connections.requests += 1
        self._last_s = self._broker.loop.time()
        try:
            request = decode_request(frame, self._host)
            self._prove()
            answer = HANDLERS[request.key](self._broker, request)
        except UnsupportedRequestError as error:
            if error.key != API_VERSIONS_KEY:
                raise
            # An unknown version of ApiVersions is answered in version 0, so that the client can ask again (KIP-511).
            self._prove()
            request = Request(error.key, 0, error.correlation_id, "", self._host, None)
            answer = api_versions(self._broker, None, Code.UNSUPPORTED_VERSION)
        except DecodeError:
            raise
        except Exception as error:  # noqa: BLE001 - what one client asks for must not end in what others are served by
            self._failed(error)
            return
        if answer is None:
            return
        if isawaitable(answer):
            answer = self._follow(answer)
        self._serial = request.key != PRODUCE_KEY
        self._pending.append((request, answer))
        self._flush()

    def _prove(self) -> None:
        """A request that the log knows has come: more is believed from here on."""
        if not self._proven:
            self._proven = True
            self._frames.room = self._connections.incoming

    def _follow(self, answer: Awaitable[Answer]) -> asyncio.Future[Answer]:
        future = asyncio.ensure_future(answer, loop=self._broker.loop)
        if not future.done():
            future.add_done_callback(self._answered)
        return future

    def _answered(self, future: asyncio.Future[Answer]) -> None:
        if future.cancelled():
            return
        error = future.exception()
        if error is not None:
            self._failed(error)
            return
        self._flush()
        self._handle_frames()

    def _failed(self, error: BaseException) -> None:
        """No answer can be given; where that is a mistake of the log, its place is told."""
        if not isinstance(error, (ProtocolError, sqlite3.Error)):
            _LOG.debug("a request from %s failed", self._peer, exc_info=error)
            where = traceback.extract_tb(error.__traceback__)[-1]
            self.end(Kind.FAILED, f"closed: {error!r} in {Path(where.filename).name}:{where.lineno}")
        else:
            self.end(Kind.FAILED, f"closed: {error}")

    def _flush(self) -> None:
        """Write the answers whose turn it is."""
        while self._pending and self._transport is not None and self._writable:
            request, answer = self._pending[0]
            answer = _result(answer)
            if answer is None:
                return
            self._pending.popleft()
            if isinstance(answer, Large):
                self._connections.unsent.give(answer.bytes)
                answer = answer.response
            data = encode_response(request, answer)
            self._bytes_out += len(data)
            self._last_s = self._broker.loop.time()
            self._transport.write(memoryview(data))

    def _count_unsent(self, size: int) -> None:
        """So much is written for the client and not taken by it."""
        before, self._unsent = self._unsent, size
        if size > before:
            self._connections.unsent.hold(size - before)
        else:
            self._connections.unsent.give(before - size)
