"""Decode the admitted HTTP requests in the mapping process's main loop, and report when their rows are durable.

In line protocol, each line is a message of its own, so a bad line costs no other, and a request may have any number.

A client waits for its answer, so its rows are flushed at once. Rows that arrive during that flush share the next one.

Limits: a mapping's turn ends after about TURN_BYTES or TURN_S, so that a large request does not hold up the others.
"""

import functools
import importlib.util
import logging
import math
import select
from collections import defaultdict
from collections.abc import Iterator, Sequence

from edgewater.errors import DecodeError, SettingsError
from edgewater.install_advice import advise_install
from edgewater.limits import KIB
from edgewater.status.ingest import MappingEntry, MappingStatus
from stream_jobs.ingest.mappings.decoders.batches import find_decoder_problem
from stream_jobs.ingest.mappings.decoding.decode import DecodedItem
from stream_jobs.ingest.mappings.decoding.line_decoder import DecodedLines
from stream_jobs.ingest.mappings.definition.rules import Mapping
from stream_jobs.ingest.mappings.formats.line_protocol import split_lines
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler
from stream_jobs.ingest.mappings.source import MappingSource, Role, SourceContext, SourceInput, SourceThread, Turn
from stream_jobs.ingest.mappings.writing.append_queue import EncodedRecord

from .access import HttpAccess
from .app import BODY_TIMEOUT_S, HttpApp
from .counters import RequestCounters
from .decoded_writes import DecodedWrites
from .last_writes import NumberedLine
from .listen_host import choose_listen_host
from .point_file import PointFile
from .query_values import is_query_ignored, merge_query_values, reads_query_values
from .relay import ConnectionRelay
from .retries import RetryMemory
from .rewrites import Rewrites
from .writes import Write, WriteQueue

_log = logging.getLogger(__name__)

TURN_BYTES = 64 * KIB
TURN_S = 0.01
"""Lines whose series are all new take many times longer than others."""
_CHUNKS_PER_TURN = 4
TOKEN_RELOAD_INTERVAL_S = 1.0
_REPLACED_MARGIN_S = 600.0
"""How much longer than a body may take a replaced handler is kept, in case the HTTP thread is held up."""
_REASONS_MAX = 5
"""The number of bad lines that a response names."""
_LIBRARY_EXTRAS = {"uvicorn": "console", "httptools": "stream"}


class HttpSource(MappingSource):
    """The HTTP port of all mappings that have a token. It closes when the last of them is removed."""

    def __init__(self, context: SourceContext, mappings: Sequence[Mapping]) -> None:
        """Open the port. Raise SettingsError if the settings are invalid, and StopError if the port is in use."""
        for library, extra in _LIBRARY_EXTRAS.items():
            if importlib.util.find_spec(library) is None:
                raise SettingsError(f"a mapping with http_token needs {library}: {advise_install(extra)}")
        from .server import HttpServer

        super().__init__(context)
        settings, clock, log_writer = context.settings, context.clock, context.log_writer
        self._replaced: dict[MappingMessageHandler, float] = {}
        """The handlers of edited and removed mappings, with the time by which all their requests have arrived."""

        self._counters = RequestCounters(clock, context.alert)
        self.queue = WriteQueue(
            [mapping.name for mapping in mappings],
            settings.in_flight_bytes_max + settings.http_body_bytes_max,
            settings.log_timeout_s,
            clock,
            lambda: log_writer.ready,
            log_writer.wake,
        )

        self._access = HttpAccess(settings, mappings)
        self._app = HttpApp(settings, self._access, self.queue, self._counters)
        relay = ConnectionRelay(settings.http_relay_host, self._access)
        host = choose_listen_host(settings.http_host)
        self.server = HttpServer(self._app, host, settings.http_port, self._access.tls, relay)
        self.relay_address = self.server.relay_address

        self._retries = defaultdict[str, RetryMemory](lambda: RetryMemory(clock))
        self._point_file = PointFile(context) if settings.run_dir else None
        self._rewrites = Rewrites(context)
        self._decoded = defaultdict[str, DecodedWrites](lambda: DecodedWrites(log_writer.wake))
        self._remaining_lines: dict[Write, Iterator[NumberedLine]] = {}
        self._has_drained = False
        """Whether the service stops in order. After an error, the points may have lines whose rows are lost."""
        self._reload_at_s = 0.0
        self._unflushed: list[Write] = []
        self._flushed: list[Write] = []
        self._flushed_at_s = 0.0

    def prepare(self, mappings: Sequence[Mapping]) -> None:
        for mapping in mappings:
            self.queue.add_mapping(mapping.name)
        self._access.set_mappings(mappings)

    def set_handlers(self, handlers: dict[str, MappingMessageHandler], earlier_names: dict[str, str]) -> None:
        """Decode new requests with these handlers. A request that has begun keeps the version that admitted it."""
        arrived_by_s = self._context.clock.monotonic_s() + BODY_TIMEOUT_S + _REPLACED_MARGIN_S
        for handler in self.handlers.values():
            if handler not in handlers.values():
                self._replaced[handler] = arrived_by_s

        self.handlers = handlers
        self._counters.set_mappings(handlers, earlier_names)
        earlier_retries = self._retries.copy()
        for name in handlers:  # A renamed mapping has the same senders.
            self._retries[name] = earlier_retries.get(earlier_names.get(name, "")) or RetryMemory(self._context.clock)

    def set_roles(self, roles: dict[str, Role]) -> None:
        self._app.roles = {name: roles[name] for name in self.handlers}
        for name, handler in self.handlers.items():
            if roles[name] is not Role.OWNER:  # Another service may change the points meanwhile.
                self._retries[name].forget_points()
            elif self._point_file is not None and (points := self._point_file.take_points(handler.mapping)):
                self._retries[name].restore_points(handler.mapping, points)

    def is_draining(self) -> bool:
        return not self.handlers

    def list_threads(self) -> Sequence[SourceThread]:
        return [self.server]

    def describe_input(self, mapping: Mapping) -> SourceInput:
        return SourceInput(tokens=self._access.get_tokens(mapping))

    def set_relay(self, owner: tuple[str, int] | None, partner_hosts: frozenset[str]) -> None:
        self.server.relay.set_route(owner, partner_hosts)

    def _get_handler(self, write: Write) -> MappingMessageHandler:
        handler = self.handlers.get(write.mapping)
        if handler is not None and handler.mapping is write.version:
            return handler
        return next(handler for handler in self._replaced if handler.mapping is write.version)

    def _choose_handler(self, write: Write) -> MappingMessageHandler:
        """Return the write's own version, unless its decoder cannot be loaded. The edit may be the correction."""
        handler = self._get_handler(write)
        current = self.handlers.get(write.mapping)
        if current is None or current is handler or not find_decoder_problem(handler.mapping.decoders):
            return handler
        write.version = current.mapping
        return current

    def tick(self, now_s: float, drain_deadline_s: float) -> None:
        self.server.start()
        self._reload_tokens(now_s)
        if self.handlers:
            return

        # The queue is closed one tick before the port, so that no write is admitted in between.
        is_drained = not (self.queue.has_admitted or self._unflushed or self._flushed)
        if self.queue.is_closed and (is_drained or now_s >= drain_deadline_s):
            self.close()
        self.stop()

    def _reload_tokens(self, now_s: float) -> None:
        """Reload the tokens and forget old attempts, if that is due."""
        if now_s < self._reload_at_s:
            return
        self._reload_at_s = now_s + TOKEN_RELOAD_INTERVAL_S
        for retries in self._retries.values():
            retries.forget_oldest()
        for handler, arrived_by_s in [*self._replaced.items()]:
            if now_s > arrived_by_s and not self.queue.admitted[handler.mapping.name]:
                del self._replaced[handler]

        earlier_problems = self.list_problems()
        self._access.reload_tokens()
        for problem in self.list_problems():
            if problem not in earlier_problems:
                _log.error("%s", problem)

    def list_problems(self) -> list[str]:
        """Return the reasons why mappings refuse all requests."""
        return [*self._access.problems.values(), *filter(None, [self.server.relay.problem])]

    def is_steady(self) -> bool:
        return False

    def register(self, poll: select.poll, now_s: float) -> bool:  # noqa: ARG002 - its own thread has the sockets
        has_work = any(
            admitted and not self._decoded[name].is_waiting(admitted[0])
            for name, admitted in self.queue.admitted.items()
        )
        return (has_work and self._context.has_capacity()) or now_s >= self.get_flush_due_s()

    def list_turns(self) -> list[Turn]:
        return [functools.partial(self._serve_turn, name) for name in self.queue.admitted]

    def _serve_turn(self, name: str, _events: dict[int, int]) -> None:
        if self._context.has_capacity():
            self._decode_admitted(name)

    def _decode_admitted(self, name: str) -> None:
        """Decode the next part of a mapping's admitted writes, and queue their rows and dead letters."""
        while self.queue.succeeded:
            succeeded = self.queue.succeeded.popleft()
            self._retries[succeeded.mapping].forget(succeeded)

        admitted = self.queue.admitted[name]
        if admitted and self._point_file is not None and self._point_file.poll_deletions():
            for retries in self._retries.values():
                retries.forget_points()

        budget = TURN_BYTES
        deadline_s = self._context.clock.monotonic_s() + TURN_S
        while admitted and budget > 0:
            write = admitted[0]
            handler = self._choose_handler(write)
            if handler.mapping.decoders:
                batch = self._decoded[name].find_batch(admitted, handler, may_wait=name in self.handlers)
                if batch is None:
                    if not self._flushed:  # Otherwise the other mappings would answer that the log has stalled.
                        self.queue.note_progress()
                    return
                with batch.apply():
                    budget -= self._start_write(handler, write)
            elif write not in self._remaining_lines:
                budget -= self._start_write(handler, write)
            if write in self._remaining_lines:
                budget -= self._decode_next_lines(handler, write)
            if write not in self._remaining_lines:
                self._complete(handler, admitted.popleft())

            self.queue.note_progress()
            if self._context.clock.monotonic_s() > deadline_s:
                return

    def _start_write(self, handler: MappingMessageHandler, write: Write) -> int:
        """Decode the write except for its lines, and return the number of bytes that this took."""
        self._retries[write.mapping].recognize(write, handler.mapping)
        # The duplicate of a rejected attempt is decoded only for its answer, since the mapping may have been corrected.
        if write.is_duplicate and not write.repeats_rejection:
            return 0

        if handler.mapping.format != "influx":
            self._decode_webhook(handler, write)
            return write.size

        if write.query:
            self._decode_query(handler, write)
        self._remaining_lines[write] = split_lines(write.body)
        return len(write.query)

    def _complete(self, handler: MappingMessageHandler, write: Write) -> None:
        handler.counts.messages += 1
        handler.counts.redelivered += write.is_retry
        self._retries[write.mapping].remember(write)
        write.pending.seal()
        self._unflushed.append(write)

    def _decode_webhook(self, handler: MappingMessageHandler, write: Write) -> None:
        """Decode the body, with the values of the query string as further fields if that is possible."""
        if not write.query:
            self._decode_message(handler, write, write.body)
        elif reads_query_values(handler.mapping) and (merged := merge_query_values(write.body, write.query)):
            self._decode_message(handler, write, merged)
        else:
            if write.body:
                self._decode_message(handler, write, write.body)
            self._decode_query(handler, write)

    def _decode_message(self, handler: MappingMessageHandler, write: Write, payload: bytes) -> None:
        try:
            items = handler.decoder.decode(write.topic, payload, write.received_us)
        except DecodeError as error:
            self._reject(handler, write, payload, str(error))
        else:
            handler.counts.ignored += not (items or write.is_duplicate)
            self._collect_message(handler, write, payload, items)

    def _collect_message(
        self, handler: MappingMessageHandler, write: Write, payload: bytes, items: list[DecodedItem]
    ) -> None:
        if write.is_duplicate:
            return

        self._collect(handler, write, items)
        if items:
            self._keep(write, handler.keep_left_out(write.topic, payload, items[0], write.received_us))

    def _decode_query(self, handler: MappingMessageHandler, write: Write) -> None:
        """Store the values of the query string as a message of their own, or keep them as a dead letter."""
        if is_query_ignored(write.query, handler.mapping):
            return

        reason = "only a mapping of JSON without a preset reads it; list the parameters in `ignore` to skip them"
        if reads_query_values(handler.mapping):
            try:
                items = handler.decoder.decode(write.topic, write.query, write.received_us)
                self._collect_message(handler, write, write.query, items)
                return
            except DecodeError as error:
                reason = str(error)

        reason = f"the query string is not stored: {reason}"
        if not write.body:  # Otherwise the body decides the answer, or its sender might repeat it.
            _note_rejection(write, reason)
        if not write.is_duplicate:
            self._keep(write, handler.reject(write.topic, write.query, reason, write.received_us))

    def _decode_next_lines(self, handler: MappingMessageHandler, write: Write) -> int:
        """Decode the next chunk of lines, and return its size."""
        lines = []
        size = 0
        size_max = TURN_BYTES // _CHUNKS_PER_TURN
        for numbered_line in self._remaining_lines[write]:
            lines.append(numbered_line)
            size += len(numbered_line[1])
            if size >= size_max:
                break
        else:
            del self._remaining_lines[write]

        new_lines, repeated_lines, overwritten = self._retries[write.mapping].split_repeated(write, lines)
        if repeated_lines:
            self._skip_lines(handler, write, repeated_lines)
        if overwritten and not handler.mapping.rules[0].columns:
            self._await_earlier_writes(write)
            self._store_lines(handler, write, self._rewrites.decode_changes(handler, write, new_lines, overwritten))
        elif new_lines:
            decoded = handler.decoder.lines.decode_lines(write.topic, new_lines, write.received_us, write.precision)
            self._store_lines(handler, write, decoded)
        return size

    def _store_lines(self, handler: MappingMessageHandler, write: Write, decoded: DecodedLines) -> None:
        for bad in decoded.rejected:
            self._reject(handler, write, bad.payload, bad.reason, len(bad.lines))
        for line, item, place in decoded.incomplete:
            self._keep(write, handler.keep_left_out(write.topic, line, item, write.received_us, place))
        self._collect(handler, write, decoded.items)

    def _skip_lines(self, handler: MappingMessageHandler, write: Write, lines: list[NumberedLine]) -> None:
        """Name the bad lines among repeated ones in the answer. Earlier writes have their rows and dead letters."""
        self._await_earlier_writes(write)
        decoded = handler.decoder.lines.decode_lines(write.topic, lines, write.received_us, write.precision)
        for bad in decoded.rejected:
            _note_rejection(write, bad.reason, len(bad.lines))
        handler.note_repeated(decoded.items)

    def _await_earlier_writes(self, write: Write) -> None:
        in_flight = (*self._flushed, *self._unflushed)
        write.awaited.update(earlier for earlier in in_flight if earlier.version is write.version)

    def _collect(self, handler: MappingMessageHandler, write: Write, items: list[DecodedItem]) -> None:
        handler.count_items(write.topic, write.body, items, write.received_us)
        self._context.collector.add_all(handler.mapping, items, write.pending)
        for end in handler.end_values(write.topic, write.body, items, write.received_us):
            self._context.collector.add(handler.mapping, end, write.pending)

    def _reject(
        self, handler: MappingMessageHandler, write: Write, payload: bytes, reason: str, count: int = 1
    ) -> None:
        _note_rejection(write, reason, count)
        if not write.is_duplicate:
            self._keep(write, handler.reject(write.topic, payload, reason, write.received_us))

    def _keep(self, write: Write, dead_letter: bytes | None) -> None:
        if dead_letter is not None:
            self._context.queue_dead_letter(EncodedRecord("", write.topic, dead_letter, write.pending))

    def get_flush_due_s(self) -> float:
        if not self._unflushed:
            return math.inf
        is_flush_in_flight = bool(self._flushed)
        interval_s = self._context.settings.ordinary_flush_interval_s
        return self._flushed_at_s + interval_s if is_flush_in_flight else -math.inf

    def on_flush(self, now_s: float) -> None:
        self._rewrites.save()
        self._flushed += self._unflushed
        self._unflushed = []
        self._flushed_at_s = now_s

    def on_durable(self) -> None:
        self.queue.note_progress()

    def acknowledge(self) -> None:
        for write in self._flushed:  # An attempt comes before its retries.
            if write.pending.left <= 0 and all(attempt.is_durable for attempt in write.awaited):
                write.is_durable = True
                write.awaited.clear()

        durable = [write for write in self._flushed if write.is_durable]
        if durable:
            self._flushed = [write for write in self._flushed if not write.is_durable]
            self.server.call_soon(self.queue.finish, durable)
        for handler in self.handlers.values():
            handler.report_activity()
        for handler in self._replaced:
            handler.report_late_activity()

    def stop(self) -> None:
        self.queue.is_closed = True

    def decode_accepted(self) -> bool:
        has_work = False
        for name, admitted in self.queue.admitted.items():
            if admitted and not find_decoder_problem(self._choose_handler(admitted[0]).mapping.decoders):
                self._decode_admitted(name)
                has_work = True
        return has_work

    def send_acknowledgements(self) -> None:
        self._has_drained = True

    def close(self) -> None:
        self.server.stop()
        self._rewrites.close()
        self.is_closed = True
        if self._point_file is None or not self._has_drained:
            return

        for write in (*self._remaining_lines, *self._unflushed, *self._flushed):
            if write.version is not None and write.version.format == "influx":
                points = self._retries[write.mapping].get_points(write.version)
                points.forget_lines((write.topic, write.precision), split_lines(write.body))
        mappings = [handler.mapping for handler in self.handlers.values()]
        self._point_file.save([(mapping, self._retries[mapping.name].get_points(mapping)) for mapping in mappings])

    def add_to_status(self, status: MappingStatus) -> None:
        counts = self._counters.get_counts("")
        status.http = {
            "url": self.server.url,
            "buffered_bytes": self.queue.buffered_bytes,
            "refused": counts.refused,
            "last_refusal": counts.last_refusal,
        }

    def add_to_entry(self, entry: MappingEntry) -> None:
        name = entry["mapping"]
        writes = [*self.queue.admitted[name].copy(), *self._unflushed, *self._flushed]
        entry["http"] = self.server.url
        entry["unacknowledged"] = sum(write.mapping == name for write in writes)

        counts = self._counters.get_counts(name)
        # `status` shows these two as accepted. The handler's own also include the requests that got 400 or 503.
        entry["messages"] = counts.accepted
        entry["last_message_at"] = counts.last_accepted_at_s
        entry["refused"] = counts.refused
        entry["last_refusal"] = counts.last_refusal
        if name in self._access.problems:
            entry["outage"] = "its token file is not valid"


def _note_rejection(write: Write, reason: str, count: int = 1) -> None:
    write.rejected += count
    if len(write.reasons) < _REASONS_MAX:
        write.reasons.append(reason)
