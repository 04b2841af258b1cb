"""The mapping process: takes messages of third-party devices from MQTT and appends their rows to the log.

One thread does everything in a loop, with an MQTT session for each mapping and broker. A message is decoded at once;
its rows wait `flush_interval_s` for others, are appended as a batch, and when the log has them the message is
acknowledged.

**Delivery**: at least once. A message is acknowledged to its broker when the log has its rows (acks=all). `kill -9`
loses nothing that the broker's session holds; what was not acknowledged comes again and is written twice. A broker that
keeps no sessions (the embedded one) loses what is published while this process is away; so does any for messages of QoS
0. SIGTERM ends within `stop_timeout_s`: rows are flushed, acknowledged, epochs closed. **Bounds**:
`in_flight_bytes_max` not durable yet; then backpressure on the brokers, which after PAUSE_AFTER_S are left until there
is room. MESSAGES_A_TURN messages between two looks at everything else. Dead letters as the bridge's.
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
"""So many messages waiting, and none coming for QUIET_S: the broker's limit of unacknowledged messages is reached."""
QUIET_S = 0.01
_FLOOD_MESSAGES = 200
_GATHER_S = 0.004
"""With so many messages waiting, the next are left to gather: waking for each costs us and the broker more than it."""
_STATUS_INTERVAL_S = 0.5
_DEVICES_INTERVAL_S = 2.0
_TICK_INTERVAL_S = 0.1


class _Session:
    """One mapping at one broker."""

    def __init__(
        self,
        intake: Intake,
        url: str,
        settings: MappingSettings,
        take: Callable[[_Session, Arrival], bool],
    ) -> None:
        self.intake = intake
        self.mapping = mapping = intake.mapping
        self.counts = intake.counts
        self.acknowledgements = Acknowledgements()
        self.refused = False
        self.connection = PersistentConnection(
            url,
            f"edgewater-mapping-{mapping.name}",
            [mapping.topic],
            lambda arrival: take(self, arrival),
            self.acknowledgements.connected,
            version=settings.mqtt_version,
            identity=settings.identity,
        )

    def acknowledge(self) -> None:
        """Acknowledge what is done, in order."""
        if not self.connection.connected:
            return
        ready = list(self.acknowledgements.ready())
        if ready:
            self.connection.acknowledge(ready)
            crash_point("mapping.puback.after")


class MappingService:
    """`run` until `stop`."""

    def __init__(
        self,
        settings: MappingSettings,
        mappings: Sequence[Mapping],
        clock: Clock | None = None,
        *,
        log_writer: Callable[..., LogWriter] = LogWriter,
    ) -> None:
        """Nothing is connected yet; SettingsError for settings that cannot be."""
        self._settings = settings
        self._clock = clock or SystemClock()
        self._alarms: deque[dict[str, Any]] = deque(maxlen=ALARMS_MAX)
        self._alarm_count = 0
        letters = DeadLetters(self._clock, self._alarm)
        self._devices = Devices(settings.devices_max)
        self._devices_lock = threading.Lock()
        intakes = [
            Intake(one, settings.payload_bytes_max, self._clock, self._alarm, letters, self._heard) for one in mappings
        ]
        self._mappings = [
            [
                _Session(intake, url, settings, self._receive)
                for url in broker_urls(intake.mapping.mqtt or settings.mqtt)
            ]
            for intake in intakes
            if not intake.mapping.kafka
        ]
        self._topics = [
            KafkaMapping(intake, settings, self._clock, self._alarm) for intake in intakes if intake.mapping.kafka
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
        """End soon; may be called from a signal handler."""
        self._stopping = True
        self._log_writer.wake()

    def run(self) -> None:
        """Work until `stop`, then end cleanly. Raises StopError where a person has to act."""
        try:
            for topic in self._topics:
                topic.start()
            while not self._stopping:
                self._turn()
            self._end()
        finally:
            for topic in self._topics:
                topic.stop()
            for session in self._sessions:
                session.connection.close()
            for topic in self._topics:
                topic.close()
            self._write_status("stopped")
            self._log_writer.close()

    @property
    def _log_writers(self) -> list[LogWriter]:
        """One for all that comes over MQTT, and one for each topic of Kafka."""
        return [*([self._log_writer] if self._sessions else []), *(topic.log_writer for topic in self._topics)]

    @property
    def _room(self) -> bool:
        return self._collector.bytes + self._log_writer.bytes < self._settings.in_flight_bytes_max

    # One turn of the loop

    def _turn(self) -> None:
        now_s = self._clock.monotonic_s()
        for topic in self._topics:
            if topic.failure is not None:
                raise topic.failure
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
            self._status_at_s, self._ready = now_s + _STATUS_INTERVAL_S, self._is_ready()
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
        """Wait for something to do, at most until the next thing is due, and exchange bytes with the broker."""
        due_s = min([self._tick_at_s, *([] if self._flush_at_s is None else [self._flush_due_s()])])
        poll = select.poll()
        poll.register(self._log_writer.fileno(), select.POLLIN)
        connections, room = [session.connection for session in self._sessions], self._room
        for connection in connections:
            connection.register(poll, reading=room)
        unread = room and any(connection.unread for connection in connections)
        if not unread and any(len(session.acknowledgements) >= _FLOOD_MESSAGES for session in self._sessions):
            time.sleep(_GATHER_S)
            now_s += _GATHER_S
        ready = dict(poll.poll(0 if unread else max(0.0, due_s - now_s) * 1000))
        for connection in connections:
            connection.exchange(ready, MESSAGES_A_TURN, lambda: self._room)

    # Messages

    def _receive(self, session: _Session, arrival: Arrival) -> bool:
        self._arrived_at_s = self._clock.monotonic_s()
        taken = session.acknowledgements.arrived(
            arrival.packet_id, arrival.qos, arrival.duplicate, arrival.topic, arrival.payload
        )
        if taken is None:
            session.counts.redelivered += 1
            return self._room
        items, letter = session.intake.take(arrival.topic, arrival.payload, self._clock.time_us())
        if letter is not None:
            taken.left += 1
            self._log_writer.put(Letter("", arrival.topic, letter, taken))
        for item in items:
            self._collector.add(session.mapping, item, taken)
        taken.left -= 1
        if items and self._flush_at_s is None:
            self._flush_at_s = self._arrived_at_s + self._settings.flush_interval_s
        return self._room

    def _heard(self, devices: dict[str, int]) -> None:
        """Called by the threads of Kafka's topics, too."""
        time_us = self._clock.time_us()
        with self._devices_lock:
            for device, rows in devices.items():
                self._devices.batch(device, time_us, rows, 0)

    def _flush_due_s(self) -> float:
        assert self._flush_at_s is not None
        waiting = max(len(session.acknowledgements) for session in self._sessions)
        return min(self._flush_at_s, self._arrived_at_s + QUIET_S) if waiting >= BURST_MESSAGES else self._flush_at_s

    def _flush_if_due(self, now_s: float) -> None:
        if self._flush_at_s is not None and now_s >= self._flush_due_s():
            self._flush()

    def _flush(self) -> None:
        self._flush_at_s = None
        for batch in self._collector.take(everything=True):
            self._log_writer.put(batch)

    def _done(self, entry: Entry) -> None:
        """The log has it."""
        if isinstance(entry, Batch):
            self._durable_batches += 1
            self._durable_rows += entry.rows
            for taken in entry.taken:
                taken.left -= 1
        elif entry.taken is not None:
            entry.taken.left -= 1

    # The end, and what others see

    def _end(self) -> None:
        """Take no more, wait for what is under way, acknowledge it, close the epochs."""
        until_s = time.monotonic() + self._settings.stop_timeout_s
        for topic in self._topics:
            topic.stop()
        self._flush()
        self._drain(until_s)
        for device, value in self._numbers.closed(everything=True):
            self._log_writer.put(Letter(device, "", value, None))
        self._drain(until_s)
        _log.info("ended with %d appends under way", self._log_writer.entries)

    def _drain(self, until_s: float) -> None:
        self._work()
        while self._log_writer.entries and self._log_writer.ready and time.monotonic() < until_s:
            select.select([self._log_writer.fileno()], [], [], min(0.1, max(0.0, until_s - time.monotonic())))
            self._work()
        for session in self._sessions:
            session.connection.write()

    def _alarm(self, text: str) -> None:
        _log.error("ALARM %s", text)
        self._alarm_count += 1
        self._alarms.append({"at": self._clock.time_us() / 1e6, "text": text})

    def _is_ready(self) -> bool:
        """Whether each mapping hears at least one broker or its Kafka, and the log takes what it hears."""
        return (
            all(writer.ready for writer in self._log_writers)
            and all(any(session.connection.connected for session in sessions) for sessions in self._mappings)
            and all(topic.ready for topic in self._topics)
        )

    def _write_status(self, state: str) -> None:
        topics = self._topics
        counts = [*(sessions[0].counts for sessions in self._mappings), *(topic.counts for topic in topics)]
        writers = self._log_writers
        states = {session.connection.state for session in self._sessions}
        self._status.write(
            state=state,
            ready=self._is_ready(),
            mqtt=states.pop() if len(states) == 1 else "partly connected" if states else "not used",
            waiting_for=", ".join(topic.waiting_for for topic in topics if topic.waiting_for),
            mqtt_connects=sum(session.connection.connects for session in self._sessions),
            log=_together([writer.state for writer in writers]),
            in_flight_bytes=self._collector.bytes + sum(writer.bytes for writer in writers),
            in_flight_records=sum(writer.entries for writer in writers),
            devices=len(self._devices),
            received=sum(one.messages for one in counts),
            rows=sum(one.rows for one in counts),
            durable_batches=self._durable_batches + sum(topic.durable_batches for topic in topics),
            durable_rows=self._durable_rows + sum(topic.durable_rows for topic in topics),
            dead_letters=sum(one.dead_letters for one in counts),
            dead_letters_dropped=sum(one.dead_letters_dropped for one in counts),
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
            + [topic.status() for topic in topics],
            alarm_count=self._alarm_count,
            alarms=list(self._alarms),
        )

    def _brokers(self) -> list[dict[str, Any]]:
        """Each broker with the state of all mappings' sessions there."""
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
