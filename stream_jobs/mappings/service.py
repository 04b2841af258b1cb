"""The mapping process: receive third-party messages over MQTT and append their rows to the message log.

A single thread runs an event loop with one MQTT session per mapping and broker. Each message is decoded immediately.
Its rows are collected for `flush_interval_s` and appended as a batch. Mappings of Kafka topics run in their own
threads; see `kafka_source.py`.

Guarantees: at least once. A message is acknowledged to its broker once the log has its rows (acks=all). `kill -9` loses
nothing that the broker's session holds: unacknowledged messages are redelivered and may be written twice. Messages
published while this process is down are lost if the broker keeps no sessions (the embedded one does not), or if they
have QoS 0. After SIGTERM the process flushes and acknowledges its rows, closes its producer sessions, and exits within
`stop_timeout_s`.

Limits: at most `in_flight_bytes_max` are not yet durable. Beyond that the brokers get backpressure, and after
PAUSE_AFTER_S the process disconnects until it has capacity again. One iteration reads at most MESSAGES_PER_ITERATION
messages per session. Dead letters are rate-limited as in the bridge.
"""

from __future__ import annotations

import logging
import secrets
import select
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from edgewater.protocol.mqtt_url import broker_urls
from edgewater.system.clock import Clock, SystemClock
from edgewater.system.crash_points import crash_point
from edgewater.system.status_file import StatusFile
from edgewater.text.plurals import count_of
from stream_jobs.mqtt_client.persistent_session import Arrival, PersistentConnection
from stream_jobs.presence.files import DeviceFiles
from stream_jobs.presence.tracker import Devices

from .collector import Batch, Collector, Numbers
from .kafka_source import KafkaMapping
from .log_writer import Entry, Letter, LogWriter
from .message_handler import DeadLetters, Intake
from .pubacks import Acknowledgements
from .rules import Mapping
from .settings import MappingSettings

__all__ = ["MappingService"]

_log = logging.getLogger(__name__)

MESSAGES_A_TURN = 512
PAUSE_AFTER_S = 20.0
ALARMS_MAX = 20
BURST_MESSAGES = 10
"""Flush early if this many messages are unacknowledged and none arrives for QUIET_S.

The broker has then probably reached its limit of unacknowledged messages.
"""
QUIET_S = 0.01
_FLOOD_MESSAGES = 200
_GATHER_S = 0.004
"""The delay before each read while at least _FLOOD_MESSAGES messages are unacknowledged.

It lets messages accumulate, because waking up for each one costs this process and the broker more than the message
does.
"""
_STATUS_INTERVAL_S = 0.5
_DEVICES_INTERVAL_S = 2.0
_TICK_INTERVAL_S = 0.1


class _Session:
    """The MQTT session of one mapping at one broker."""

    def __init__(
        self,
        handler: Intake,
        url: str,
        settings: MappingSettings,
        on_message: Callable[[_Session, Arrival], bool],
    ) -> None:
        self.intake = handler
        self.mapping = mapping = handler.mapping
        self.counts = handler.counts
        self.acknowledgements = Acknowledgements()
        self.refused = False
        self.connection = PersistentConnection(
            url,
            f"edgewater-mapping-{mapping.name}",
            [mapping.topic],
            lambda message: on_message(self, message),
            self.acknowledgements.connected,
            version=settings.mqtt_version,
            identity=settings.identity,
        )

    def acknowledge(self) -> None:
        """Acknowledge the messages whose rows are durable, in order of arrival."""
        if not self.connection.connected:
            return
        packet_ids = list(self.acknowledgements.ready())
        if packet_ids:
            self.connection.acknowledge(packet_ids)
            crash_point("mapping.puback.after")


class MappingService:
    """The mapping process's event loop. `run()` blocks until `stop()` is called."""

    def __init__(
        self,
        settings: MappingSettings,
        mappings: Sequence[Mapping],
        clock: Clock | None = None,
        *,
        log_writer: Callable[..., LogWriter] = LogWriter,
    ) -> None:
        """Set up the service without connecting. Raise SettingsError if the settings are invalid."""
        self._settings = settings
        self._clock = clock or SystemClock()
        self._alarms: deque[dict[str, Any]] = deque(maxlen=ALARMS_MAX)
        self._alarm_count = 0
        dead_letters = DeadLetters(self._clock, self._alarm)
        self._devices = Devices(settings.devices_max)
        self._devices_lock = threading.Lock()
        handlers = [
            Intake(mapping, settings.payload_bytes_max, self._clock, self._alarm, dead_letters, self._heard)
            for mapping in mappings
        ]
        self._mappings = [
            [
                _Session(handler, url, settings, self._receive)
                for url in broker_urls(handler.mapping.mqtt or settings.mqtt)
            ]
            for handler in handlers
            if not handler.mapping.kafka
        ]
        self._topics = [
            KafkaMapping(handler, settings, self._clock, self._alarm) for handler in handlers if handler.mapping.kafka
        ]
        self._sessions = [session for sessions in self._mappings for session in sessions]
        self._numbers = Numbers(settings.devices_max, lambda: secrets.randbits(32))
        self._log_writer = log_writer(settings, self._numbers, self._clock, self._done, self._alarm)
        self._collector = Collector(settings.batch_rows_max, self._log_writer.sessions.of)
        self._status = StatusFile(settings.run_dir or None, settings.name)
        self._device_files = DeviceFiles(settings.run_dir, settings.name, self._devices, self._clock.time_us())
        self._durable_batches = self._durable_rows = 0
        self._stopping = False
        self._ready: bool | None = None
        self._tick_at_s = self._status_at_s = self._devices_at_s = 0.0
        self._flush_at_s: float | None = None
        self._arrived_at_s = self._room_at_s = self._clock.monotonic_s()

    def stop(self) -> None:
        """Ask the loop to stop. Safe to call from a signal handler."""
        self._stopping = True
        self._log_writer.wake()

    def run(self) -> None:
        """Run until `stop()` is called, then shut down cleanly. Raise StopError if an operator has to intervene."""
        try:
            for kafka_mapping in self._topics:
                kafka_mapping.start()
            while not self._stopping:
                self._turn()
            self._end()
        finally:
            for kafka_mapping in self._topics:
                kafka_mapping.stop()
            for session in self._sessions:
                session.connection.close()
            for kafka_mapping in self._topics:
                kafka_mapping.close()
            self._write_status("stopped")
            self._log_writer.close()

    @property
    def _log_writers(self) -> list[LogWriter]:
        """One writer for all MQTT mappings together, and one for each Kafka mapping."""
        return [
            *([self._log_writer] if self._sessions else []),
            *(kafka_mapping.log_writer for kafka_mapping in self._topics),
        ]

    @property
    def _room(self) -> bool:
        return self._collector.bytes + self._log_writer.bytes < self._settings.in_flight_bytes_max

    # One iteration of the loop

    def _turn(self) -> None:
        now_s = self._clock.monotonic_s()
        for kafka_mapping in self._topics:
            if kafka_mapping.failure is not None:
                raise kafka_mapping.failure
        if now_s >= self._tick_at_s:
            self._tick_at_s = now_s + _TICK_INTERVAL_S
            if self._sessions:
                self._log_writer.tick(now_s)
                self._tick_mqtt(now_s)
        self._wait(now_s)
        self._flush_if_due(self._clock.monotonic_s())
        self._work()
        now_s = self._clock.monotonic_s()
        if now_s >= self._status_at_s or self._is_ready() != self._ready:
            self._status_at_s = now_s + _STATUS_INTERVAL_S
            self._ready = self._is_ready()
            self._write_status("running")
        if now_s >= self._devices_at_s:
            self._devices_at_s = now_s + _DEVICES_INTERVAL_S
            with self._devices_lock:
                self._device_files.write(self._clock.time_us())

    def _work(self) -> None:
        for batch in self._collector.take(everything=False):
            self._log_writer.put(batch)
        for device, value in self._numbers.closed():
            self._log_writer.put(Letter(device, "", value, None))
        self._log_writer.send()
        self._log_writer.settle()
        for session in self._sessions:
            session.acknowledge()
            session.intake.tell()

    def _tick_mqtt(self, now_s: float) -> None:
        if self._room:
            self._room_at_s = now_s
        for session in self._sessions:
            if now_s - self._room_at_s > PAUSE_AFTER_S:
                session.connection.pause()
            else:
                session.connection.tick(now_s)
            if session.connection.subscription_refused and not session.refused:
                self._alarm(
                    f"mapping {session.mapping.name}: the broker {session.connection.name} refuses the subscription to "
                    f"{session.mapping.topic}; allow it to client edgewater-mapping-{session.mapping.name}"
                )
            session.refused = session.connection.subscription_refused

    def _wait(self, now_s: float) -> None:
        """Wait for I/O or for the next timer, then read from and write to the brokers."""
        due_s = min([self._tick_at_s, *([] if self._flush_at_s is None else [self._flush_due_s()])])
        poll = select.poll()
        poll.register(self._log_writer.fileno(), select.POLLIN)
        connections = [session.connection for session in self._sessions]
        has_capacity = self._room
        for connection in connections:
            connection.register(poll, reading=has_capacity)
        unread = has_capacity and any(connection.unread for connection in connections)
        if not unread and any(len(session.acknowledgements) >= _FLOOD_MESSAGES for session in self._sessions):
            time.sleep(_GATHER_S)
            now_s += _GATHER_S
        ready = dict(poll.poll(0 if unread else max(0.0, due_s - now_s) * 1000))
        for connection in connections:
            connection.exchange(ready, MESSAGES_A_TURN, lambda: self._room)

    # Messages

    def _receive(self, session: _Session, message: Arrival) -> bool:
        self._arrived_at_s = self._clock.monotonic_s()
        pending = session.acknowledgements.arrived(
            message.packet_id, message.qos, message.duplicate, message.topic, message.payload
        )
        if pending is None:
            session.counts.redelivered += 1
            return self._room
        items, dead_letter = session.intake.take(message.topic, message.payload, self._clock.time_us())
        if dead_letter is not None:
            pending.left += 1
            self._log_writer.put(Letter("", message.topic, dead_letter, pending))
        for item in items:
            self._collector.add(session.mapping, item, pending)
        pending.left -= 1
        if items and self._flush_at_s is None:
            self._flush_at_s = self._arrived_at_s + self._settings.flush_interval_s
        return self._room

    def _heard(self, devices: dict[str, int]) -> None:
        """Update the presence tracker. The threads of Kafka mappings call this too."""
        time_us = self._clock.time_us()
        with self._devices_lock:
            for device, rows in devices.items():
                self._devices.batch(device, time_us, rows, 0)

    def _flush_due_s(self) -> float:
        assert self._flush_at_s is not None
        unacknowledged = max(len(session.acknowledgements) for session in self._sessions)
        return (
            min(self._flush_at_s, self._arrived_at_s + QUIET_S)
            if unacknowledged >= BURST_MESSAGES
            else self._flush_at_s
        )

    def _flush_if_due(self, now_s: float) -> None:
        if self._flush_at_s is not None and now_s >= self._flush_due_s():
            self._flush()

    def _flush(self) -> None:
        self._flush_at_s = None
        for batch in self._collector.take(everything=True):
            self._log_writer.put(batch)

    def _done(self, entry: Entry) -> None:
        """Count an entry that is now durable, and release the messages that were waiting for it."""
        if isinstance(entry, Batch):
            self._durable_batches += 1
            self._durable_rows += entry.rows
            for message in entry.taken:
                message.left -= 1
        elif entry.taken is not None:
            entry.taken.left -= 1

    # Shutdown and status

    def _end(self) -> None:
        """Flush the rows, wait until they are durable, acknowledge their messages, and close the producer sessions."""
        deadline_s = time.monotonic() + self._settings.stop_timeout_s
        for kafka_mapping in self._topics:
            kafka_mapping.stop()
        self._flush()
        self._drain(deadline_s)
        for device, value in self._numbers.closed(everything=True):
            self._log_writer.put(Letter(device, "", value, None))
        self._drain(deadline_s)
        _log.info("stopped with %s in flight", count_of(self._log_writer.entries, "append"))

    def _drain(self, deadline_s: float) -> None:
        self._work()
        while self._log_writer.entries and self._log_writer.ready and time.monotonic() < deadline_s:
            select.select([self._log_writer.fileno()], [], [], min(0.1, max(0.0, deadline_s - time.monotonic())))
            self._work()
        for session in self._sessions:
            session.connection.write()

    def _alarm(self, text: str) -> None:
        _log.error("ALARM %s", text)
        self._alarm_count += 1
        self._alarms.append({"at": self._clock.time_us() / 1e6, "text": text})

    def _is_ready(self) -> bool:
        """Return True if the log is connected and every mapping is connected to a broker or to its Kafka."""
        return (
            all(writer.ready for writer in self._log_writers)
            and all(any(session.connection.connected for session in sessions) for sessions in self._mappings)
            and all(kafka_mapping.ready for kafka_mapping in self._topics)
        )

    def _write_status(self, state: str) -> None:
        kafka_mappings = self._topics
        counts = [*(sessions[0].counts for sessions in self._mappings), *(source.counts for source in kafka_mappings)]
        writers = self._log_writers
        states = {session.connection.state for session in self._sessions}
        self._status.write(
            state=state,
            ready=self._is_ready(),
            mqtt=states.pop() if len(states) == 1 else "partly connected" if states else "not used",
            waiting_for=", ".join(source.waiting_for for source in kafka_mappings if source.waiting_for),
            mqtt_connects=sum(session.connection.connects for session in self._sessions),
            log=_together([writer.state for writer in writers]),
            in_flight_bytes=self._collector.bytes + sum(writer.bytes for writer in writers),
            in_flight_records=sum(writer.entries for writer in writers),
            devices=len(self._devices),
            received=sum(counters.messages for counters in counts),
            rows=sum(counters.rows for counters in counts),
            durable_batches=self._durable_batches + sum(source.durable_batches for source in kafka_mappings),
            durable_rows=self._durable_rows + sum(source.durable_rows for source in kafka_mappings),
            dead_letters=sum(counters.dead_letters for counters in counts),
            dead_letters_dropped=sum(counters.dead_letters_dropped for counters in counts),
            moves=sum(writer.moves for writer in writers),
            brokers=self._brokers(),
            failed_appends=sum(writer.failed_appends for writer in writers),
            mappings=[
                {
                    "mapping": sessions[0].mapping.name,
                    "topic": sessions[0].mapping.topic,
                    "mqtt": _together([session.connection.state for session in sessions]),
                    "unacknowledged": sum(len(session.acknowledgements) for session in sessions),
                    **vars(sessions[0].counts),
                }
                for sessions in self._mappings
            ]
            + [source.status() for source in kafka_mappings],
            alarm_count=self._alarm_count,
            alarms=list(self._alarms),
        )

    def _brokers(self) -> list[dict[str, Any]]:
        """Return a status entry for each broker, combining the sessions of all mappings there."""
        brokers: dict[str, list[_Session]] = {}
        for session in self._sessions:
            brokers.setdefault(session.connection.name, []).append(session)
        return [
            {
                "broker": name,
                "state": _together([session.connection.state for session in at_broker]),
                "connects": sum(session.connection.connects for session in at_broker),
            }
            for name, at_broker in brokers.items()
        ]


def _together(states: list[str]) -> str:
    return states[0] if len(set(states)) == 1 else f"{states.count('connected')} of {len(states)} connected"
