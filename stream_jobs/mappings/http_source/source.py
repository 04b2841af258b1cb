"""Decode the admitted HTTP requests in the mapping process's main loop, and report when their rows are durable.

In line protocol, each line is a message of its own, so a bad line costs no other, and a request may have any number.

A client waits for its answer, so its rows are flushed at once. Rows that arrive during that flush share the next one.

Limits: one step decodes about STEP_BYTES, so that a large request does not hold up the MQTT sessions.
"""

from __future__ import annotations

import importlib.util
from collections.abc import Callable, Iterator, Sequence

from edgewater.errors import DecodeError, SettingsError
from edgewater.install_advice import advise_install
from edgewater.limits import KIB
from edgewater.status.ingest import HttpPortEntry, MappingEntry
from edgewater.system.clock import Clock
from stream_jobs.mappings.collector import BatchCollector
from stream_jobs.mappings.decode import DecodedItem
from stream_jobs.mappings.formats.line_protocol import describe_line, split_lines
from stream_jobs.mappings.log_writer import EncodedRecord, MappingLogWriter
from stream_jobs.mappings.message_handler import MappingMessageHandler
from stream_jobs.mappings.settings import MappingSettings

from .access import HttpAccess
from .app import HttpApp
from .counters import RequestCounters
from .writes import Write, WriteQueue

__all__ = ["HttpSource"]

STEP_BYTES = 64 * KIB
_REASONS_MAX = 5
"""The number of bad lines that a response names."""


class HttpSource:
    """The HTTP port of all mappings that have a token. Only the main loop calls its methods."""

    def __init__(
        self,
        handlers: Sequence[MappingMessageHandler],
        settings: MappingSettings,
        clock: Clock,
        alert: Callable[[str], None],
        collector: BatchCollector,
        log_writer: MappingLogWriter,
    ) -> None:
        """Open the port. Raise SettingsError if the settings are invalid, and StopError if the port is in use."""
        if importlib.util.find_spec("uvicorn") is None:
            raise SettingsError(f"a mapping with http_token needs uvicorn: {advise_install('console')}")
        from .server import HttpServer

        self.handlers = {handler.mapping.name: handler for handler in handlers}
        self._flush_interval_s = settings.flush_interval_s
        self._collector = collector
        self._log_writer = log_writer
        self._counters = RequestCounters(clock, alert)
        self.queue = WriteQueue(
            settings.in_flight_bytes_max + settings.http_body_bytes_max,
            settings.log_timeout_s,
            clock,
            lambda: log_writer.ready,
            log_writer.wake,
        )
        access = HttpAccess(settings, [handler.mapping for handler in handlers])
        app = HttpApp(settings, access, self.queue, self._counters)
        self.server = HttpServer(app, settings.http_host, settings.http_port, access.tls)
        self._lines: Iterator[tuple[int, bytes]] | None = None
        """The lines that remain of the first admitted write, if it was started."""
        self._unflushed: list[Write] = []
        self._flushed: list[Write] = []
        self._flushed_at_s = 0.0

    def decode_step(self) -> None:
        """Decode the next part of the admitted writes, and queue their rows and dead letters."""
        admitted = self.queue.admitted
        budget = STEP_BYTES
        while admitted and budget > 0:
            write = admitted[0]
            handler = self.handlers[write.mapping]
            if handler.mapping.format == "influx":
                budget -= self._decode_lines(handler, write, budget)
            else:
                self._decode_message(handler, write)
                budget -= len(write.body)
            if self._lines is None:
                handler.counts.messages += 1
                write.pending.left -= 1
                self._unflushed.append(admitted.popleft())
            self.queue.note_progress()

    def _decode_message(self, handler: MappingMessageHandler, write: Write) -> None:
        try:
            items = handler.decoder.decode(write.topic, write.body, write.received_us)
        except DecodeError as error:
            self._reject(handler, write, write.body, str(error))
        else:
            handler.counts.ignored += not items
            self._collect(handler, write, items)

    def _decode_lines(self, handler: MappingMessageHandler, write: Write, bytes_max: int) -> int:
        """Decode lines until they have `bytes_max`, and return their size."""
        if self._lines is None:
            self._lines = split_lines(write.body)
        items: list[DecodedItem] = []
        size = 0
        for number, line in self._lines:
            try:
                items += handler.decoder.lines.decode_line(write.topic, line, write.precision, write.received_us)
            except DecodeError as error:
                self._reject(handler, write, line, f"{describe_line(number, write.precision)}{error}")
            size += len(line)
            if size >= bytes_max:
                break
        else:
            self._lines = None
        self._collect(handler, write, items)
        return size

    def _collect(self, handler: MappingMessageHandler, write: Write, items: list[DecodedItem]) -> None:
        handler.count_items(write.topic, write.body, items, write.received_us)
        for item in items:
            write.has_times_of_receipt |= item.time_received
            self._collector.add(handler.mapping, item, write.pending)

    def _reject(self, handler: MappingMessageHandler, write: Write, payload: bytes, reason: str) -> None:
        write.rejected += 1
        if len(write.reasons) < _REASONS_MAX:
            write.reasons.append(reason)
        dead_letter = handler.reject(write.topic, payload, reason, write.received_us)
        if dead_letter is not None:
            write.pending.left += 1
            self._log_writer.put(EncodedRecord("", write.topic, dead_letter, write.pending))

    def is_flush_due(self, now_s: float) -> bool:
        return bool(self._unflushed) and (not self._flushed or now_s >= self._flushed_at_s + self._flush_interval_s)

    def on_flush(self, now_s: float) -> None:
        """Record that all rows were flushed, which an MQTT session may have caused."""
        self._flushed += self._unflushed
        self._unflushed = []
        self._flushed_at_s = now_s

    def acknowledge(self) -> None:
        """Let the clients whose rows are durable have their answers."""
        durable = [write for write in self._flushed if write.pending.left <= 0]
        if durable:
            self._flushed = [write for write in self._flushed if write.pending.left > 0]
            self.server.call_soon(self.queue.finish, durable)
        for handler in self.handlers.values():
            handler.report_activity()

    def get_status(self) -> HttpPortEntry:
        """Return the port's entry for the status file, with the requests that have selected no mapping."""
        return {
            "url": self.server.url,
            "buffered_bytes": self.queue.bytes,
            "refused": self._counters.refusals[""],
            "last_refusal": self._counters.last_refusals.get("", ""),
        }

    def get_mapping_status(self, name: str) -> MappingEntry:
        """Return a mapping's entry for the status file."""
        handler = self.handlers[name]
        writes = [*self.queue.admitted.copy(), *self._unflushed, *self._flushed]
        return handler.counts.to_entry(name) | {
            "topic": handler.mapping.topic,
            "http": self.server.url,
            "redelivered": self._counters.retries[name],
            "unacknowledged": sum(write.mapping == name for write in writes),
            "refused": self._counters.refusals[name],
            "last_refusal": self._counters.last_refusals.get(name, ""),
        }
