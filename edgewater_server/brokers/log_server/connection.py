"""One client connection: read request frames, dispatch them, and write the responses in request order.

As in Apache Kafka, a connection's requests are handled one at a time. Produce requests are the exception: they are
pipelined without waiting for their syncs, so that one group commit covers many. After any other request, the connection
yields to the event loop. Malformed input closes this connection only.

Guarantees: a response is written only after its request has been fully handled. If the connection breaks, appended
batches stay in the log; an idempotent producer retries and receives the original offset.

Limits:
- A frame is read only if its length is within request_bytes_max. Requests other than Produce are also limited to
  OTHER_BYTES_MAX, and to FIRST_BYTES_MAX until the client has sent a valid request.
- At most in_flight_max produce requests, or one other request, are in flight.
- No request is handled while the client is not reading its responses.
- Only produce requests are handled while the shared budget for unsent responses is used up.

`connection_pool.py` has the shared budgets and the timeouts for slow clients.
"""

import asyncio
import logging
import sqlite3
import traceback
from collections import deque
from collections.abc import Awaitable
from inspect import isawaitable
from pathlib import Path

from edgewater.errors import DecodeError
from edgewater.system.network.listen_addresses import enable_tcp_keepalive
from edgewater_server.brokers.log_server.handlers.metadata import api_versions

from .client_violations import ViolationKind
from .codec import API_VERSIONS_KEY, PRODUCE_KEY, KafkaRequest, UnsupportedRequestError, decode_request, encode_response
from .connection_pool import ConnectionPool
from .error_codes import ErrorCode, ProtocolError
from .handlers import HANDLERS, BrokerContext, BudgetedResponse, HandlerResult
from .request_frames import FrameReader
from .stalled_peers import StallDetector

_LOG = logging.getLogger(__name__)
FIRST_BYTES_MAX = 64 * 1024
OTHER_BYTES_MAX = 4 * 1024 * 1024
WRITE_BUFFER_BYTES = 64 * 1024


def _get_ready_response(response: HandlerResult | asyncio.Future[HandlerResult]) -> HandlerResult:
    """Return the response, or None if its future is pending, was cancelled or failed."""
    if not isinstance(response, asyncio.Future):
        return response
    if not response.done() or response.cancelled() or response.exception() is not None:
        return None
    return response.result()


class KafkaConnection(asyncio.BufferedProtocol):
    """The asyncio protocol that serves one Kafka client."""

    def __init__(self, broker: BrokerContext, connections: ConnectionPool) -> None:
        self._broker = broker
        self._connections = connections
        self._transport: asyncio.Transport | None = None
        self._peer = ""
        self._host = ""
        self._frames = FrameReader(connections.shared, self._get_max_frame_bytes, connections.unvalidated)
        self._validated = False
        self._pending: deque[tuple[KafkaRequest, HandlerResult | asyncio.Future[HandlerResult]]] = deque()
        self._serial = False
        self._reading = True
        self._writable = True
        self._handling = False
        self._resume_scheduled = False
        self._unsent_bytes = 0
        self._bytes_out = 0
        self._read_stall = StallDetector()
        self._write_stall = StallDetector()
        self._last_activity_s = broker.loop.time()

    # --- transport ------------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the connection, or reject it if connections_max are already open."""
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        peer = transport.get_extra_info("peername")
        self._host = f"/{peer[0]}" if peer else ""
        self._peer = f"{peer[0]}:{peer[1]}" if peer else "an unknown address"
        limit = self._broker.settings.connections_max
        if len(self._connections.open) >= limit:
            self.disconnect(ViolationKind.REFUSED, f"refused: connections_max of {limit} are open")
            return
        transport.set_write_buffer_limits(high=WRITE_BUFFER_BYTES)
        enable_tcp_keepalive(transport.get_extra_info("socket"))
        self._connections.open.add(self)

    def connection_lost(self, error: Exception | None) -> None:
        """Cancel the pending requests, and release this connection's share of the memory budgets."""
        if error is not None:
            _LOG.debug("connection from %s broke: %s", self._peer, error)
        self._transport = None
        self._connections.open.discard(self)
        pending, self._pending = self._pending, deque()
        for _, response in pending:
            if isinstance(response, asyncio.Future) and not response.done():
                response.cancel()
            elif isinstance(ready := _get_ready_response(response), BudgetedResponse):
                self._connections.unsent.release(ready.bytes)
        self._connections.remove_waiter(self._schedule_resume)
        self._frames.discard()
        self._set_unsent_bytes(0)

    def pause_writing(self) -> None:
        """Stop handling requests, because the client is not reading its responses."""
        self._writable = False
        if self._transport is not None:
            self._set_unsent_bytes(self._transport.get_write_buffer_size())

    def resume_writing(self) -> None:
        """Write the pending responses and resume handling requests."""
        self._writable = True
        self._set_unsent_bytes(0)
        self._flush()
        self._handle_frames()

    def get_buffer(self, sizehint: int) -> memoryview:  # noqa: ARG002 - required by asyncio's signature
        return self._frames.get_buffer()

    def buffer_updated(self, nbytes: int) -> None:
        self._frames.on_received(nbytes)
        self._handle_frames()
        self._frames.copy_leftover()

    def eof_received(self) -> None:
        """Close the connection, because the client will not read any more responses."""
        self.close()

    def close(self) -> None:
        """Abort the connection and discard unsent data."""
        if self._transport is not None:
            self._transport.abort()

    def disconnect(self, kind: ViolationKind | None, reason: str) -> None:
        """Close the connection and log `reason`. `kind` is the violation to count, or None for an idle timeout."""
        if kind is None:
            self._connections.idle_closed += 1
            _LOG.debug("connection from %s %s", self._peer, reason)
        else:
            self._connections.report_violation(kind, f"connection from {self._peer} {reason}", self._broker.loop.time())
        self.close()

    # --- slow clients ---------------------------------------------------------------------------------------------

    @property
    def holds_budget(self) -> bool:
        """Whether this connection uses part of a shared memory budget."""
        return self._unsent_bytes > 0 or self._frames.budget_bytes > 0

    def check_timeouts(self, now_s: float, stall_s: float, idle_s: float) -> tuple[ViolationKind | None, str] | None:
        """Return the violation kind and the reason if the connection has timed out, otherwise None.

        The kind is None for an idle timeout. `now_s` is the event loop's time.
        """
        transport = self._transport
        if transport is None:
            return None
        unread = transport.get_write_buffer_size()
        self._set_unsent_bytes(min(self._unsent_bytes, unread))
        if not unread:
            self._write_stall.reset()
        elif self._write_stall.is_stalled(now_s, stall_s, task=0, moved=self._bytes_out - unread):
            return ViolationKind.STALLED, f"closed: it left {unread} bytes of responses unread for {stall_s:.1f} s"
        frames = self._frames
        if not (frames.has_partial_frame and self._reading):
            self._read_stall.reset()
        elif self._read_stall.is_stalled(now_s, stall_s, task=frames.frame_count, moved=frames.bytes_in):
            return ViolationKind.STALLED, f"closed: it sent only a part of a request in {stall_s:.1f} s"
        if not self._validated and frames.is_empty and now_s - self._last_activity_s >= stall_s:
            return ViolationKind.STALLED, f"closed: it sent no request in {stall_s:.1f} s"
        if not self._pending and not unread and frames.is_empty and now_s - self._last_activity_s >= idle_s:
            return None, f"closed: no request in {idle_s:.0f} s"
        return None

    # --- frames ---------------------------------------------------------------------------------------------------

    def _get_max_frame_bytes(self, key: int) -> int:
        limit = min(self._broker.settings.request_bytes_max, self._frames.budget.bytes_max)
        if key == PRODUCE_KEY:
            return limit
        return min(limit, OTHER_BYTES_MAX if self._validated else FIRST_BYTES_MAX)

    def _handle_frames(self) -> None:
        if self._handling or self._resume_scheduled or self._transport is None:
            return

        self._handling = True
        try:
            while not self._transport.is_closing():
                key = self._frames.next_key()
                if key is None or not self._can_handle(key):
                    break
                self._handle_request(self._frames.pop_frame())
                if key != PRODUCE_KEY and not self._frames.is_empty:
                    self._schedule_resume()
                    break
        except UnsupportedRequestError as error:
            self.disconnect(ViolationKind.UNSUPPORTED, f"closed: {error}")
        except DecodeError as error:
            self.disconnect(ViolationKind.MALFORMED, f"closed: {error}")
        finally:
            self._handling = False

        self._frames.copy_leftover()
        self._update_flow_control()

    def _schedule_resume(self) -> None:
        """Continue handling frames after other connections have had a turn."""
        if not self._resume_scheduled:
            self._resume_scheduled = True
            self._broker.loop.call_soon(self._resume)

    def _resume(self) -> None:
        self._resume_scheduled = False
        self._handle_frames()

    def _can_handle(self, key: int) -> bool:
        """Return True if a request with this API key may be handled now."""
        if key != PRODUCE_KEY and not self._connections.unsent.available:
            self._connections.unsent.waiters[self._schedule_resume] = None
            return False
        if not self._pending:
            return self._writable
        below_limit = len(self._pending) < self._broker.settings.in_flight_max
        return key == PRODUCE_KEY and not self._serial and below_limit and self._writable

    def _update_flow_control(self) -> None:
        """Pause reading while the frame buffer is full, and resume when it has space."""
        if self._transport is None or self._transport.is_closing():
            return
        if self._frames.waits_for_budget:
            self._frames.budget.waiters[self._schedule_resume] = None
        should_read = not self._frames.is_full
        if should_read and not self._reading:
            self._reading = True
            self._transport.resume_reading()
        elif not should_read and self._reading:
            self._reading = False
            self._transport.pause_reading()

    # --- requests -------------------------------------------------------------------------------------------------

    def _handle_request(self, frame: memoryview) -> None:
        self._connections.requests += 1
        self._last_activity_s = self._broker.loop.time()

        try:
            request = decode_request(frame, self._host)
            self._mark_validated()
            response = HANDLERS[request.key](self._broker, request)
        except UnsupportedRequestError as error:
            if error.key != API_VERSIONS_KEY:
                raise
            # An unknown version of ApiVersions is answered in version 0, so that the client can ask again (KIP-511).
            self._mark_validated()
            request = KafkaRequest(error.key, 0, error.correlation_id, "", self._host, None)
            response = api_versions(self._broker, None, ErrorCode.UNSUPPORTED_VERSION)
        except DecodeError:
            raise
        except Exception as error:  # noqa: BLE001 - one client's request must not take the server down
            self._on_request_failed(error)
            return

        if response is None:
            return
        if isawaitable(response):
            response = self._schedule_response(response)

        self._serial = request.key != PRODUCE_KEY
        self._pending.append((request, response))
        self._flush()

    def _mark_validated(self) -> None:
        """Apply the regular size limits and memory budget, now that the client has sent a valid request."""
        if not self._validated:
            self._validated = True
            self._frames.budget = self._connections.incoming

    def _schedule_response(self, response: Awaitable[HandlerResult]) -> asyncio.Future[HandlerResult]:
        future = asyncio.ensure_future(response, loop=self._broker.loop)
        if not future.done():
            future.add_done_callback(self._on_response_ready)
        return future

    def _on_response_ready(self, future: asyncio.Future[HandlerResult]) -> None:
        if future.cancelled():
            return
        error = future.exception()
        if error is not None:
            self._on_request_failed(error)
            return
        self._flush()
        self._handle_frames()

    def _on_request_failed(self, error: BaseException) -> None:
        """Close the connection after a handler failed. For an unexpected exception, also log its file and line."""
        if not isinstance(error, (ProtocolError, sqlite3.Error)):
            _LOG.debug("a request from %s failed", self._peer, exc_info=error)
            where = traceback.extract_tb(error.__traceback__)[-1]
            self.disconnect(ViolationKind.FAILED, f"closed: {error!r} in {Path(where.filename).name}:{where.lineno}")
        else:
            self.disconnect(ViolationKind.FAILED, f"closed: {error}")

    def _flush(self) -> None:
        """Write the responses that are ready, in request order."""
        while self._pending and self._transport is not None and self._writable:
            request, response = self._pending[0]
            response = _get_ready_response(response)
            if response is None:
                return
            self._pending.popleft()
            if isinstance(response, BudgetedResponse):
                self._connections.unsent.release(response.bytes)
                response = response.response
            data = encode_response(request, response)
            self._bytes_out += len(data)
            self._last_activity_s = self._broker.loop.time()
            self._transport.write(memoryview(data))

    def _set_unsent_bytes(self, size: int) -> None:
        """Record that `size` bytes are buffered for this client, and adjust the shared budget."""
        before, self._unsent_bytes = self._unsent_bytes, size
        if size > before:
            self._connections.unsent.force_acquire(size - before)
        else:
            self._connections.unsent.release(before - size)
