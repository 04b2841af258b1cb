"""The bridge process: append what devices send over MQTT to the message log, and acknowledge what is durable.

A single thread runs an event loop. It reads from MQTT only while the log is connected, every partition is restored and
the in-flight window has capacity; otherwise the brokers get backpressure. kafka-python sends in its own thread, and
wakes the loop through a pipe when results arrive. While many devices are sending, it works in rounds (`rounds.py`).

Guarantees: a batch is acknowledged to its device once the log has acknowledged it and deduplication has accepted it.
`kill -9` loses nothing, because devices keep unacknowledged batches and duplicates are harmless. After SIGTERM the
bridge waits for appends in flight, writes checkpoints, and exits within `stop_timeout_s`.

Limits: the window bounds the bytes and records in flight. One iteration reads at most MESSAGES_PER_ITERATION messages
from each broker. After PAUSE_AFTER_S of backpressure the bridge disconnects from the brokers, so that they stop
queueing messages for it.
"""

import logging
import select
import time
from collections.abc import Callable

from edgewater.protocol.acknowledgements import (
    INVITATION,
    Acknowledgement,
    encode,
    make_acknowledgement,
)
from edgewater.protocol.mqtt_url import parse_broker_urls
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import ack_topic
from edgewater.status.base import ServiceState
from edgewater.status.dead_letter_watch import DeadLetterWatch
from edgewater.status.ingest import BridgeStatus
from edgewater.status.status_file import StatusFile
from edgewater.system.clock import Clock, SystemClock
from edgewater.system.crash_points import crash_point
from edgewater.text.plurals import count_of
from stream_jobs.cluster.hosts import qualify_name
from stream_jobs.ingest.mqtt_client.broker_log import BrokerLog
from stream_jobs.ingest.mqtt_client.host_brokers import BrokerTarget, list_brokers
from stream_jobs.ingest.mqtt_client.pinging_connection import PingingConnection, ReadReceiver
from stream_jobs.ingest.mqtt_client.topic_filters import FILTER_LIMIT_ADVICE
from stream_jobs.presence.tracker import PresenceTracker
from stream_jobs.shared_status.presence_files import PresenceFiles

from .acknowledgements import AcknowledgementQueue
from .broker_pool import BrokerPool
from .counters import BridgeCounters
from .device_hellos import HelloQueue
from .hello_requests import HelloRequests
from .in_flight import InFlightWindow
from .log_writer import BridgeLogWriter
from .message_handler import BridgeMessageHandler
from .rounds import FLOOD_PAUSE_S, FLOOD_SESSIONS, READ_PAUSE_S, RoundSchedule
from .settings import BridgeSettings
from .shard_assignment import ShardAssignment

_log = logging.getLogger(__name__)

MESSAGES_PER_ITERATION = 512
PAUSE_AFTER_S = 20.0
_STATUS_INTERVAL_S = 0.5
_DEVICES_INTERVAL_S = 2.0
"""A bridge to which nothing happens also writes its status, and checks the log, only this often."""
_TICK_INTERVAL_S = 0.1


class BridgeService:
    """The bridge's event loop. `run()` blocks until `stop()` is called."""

    def __init__(
        self,
        settings: BridgeSettings,
        clock: Clock | None = None,
        *,
        bridge_log: Callable[
            [BridgeSettings, InFlightWindow, BridgeCounters, Clock], BridgeLogWriter
        ] = BridgeLogWriter,
        mqtt: Callable[[BridgeSettings, ReadReceiver], BrokerPool] | None = None,
        serving: Callable[[BridgeSettings, Callable[[], None]], ShardAssignment] = ShardAssignment,
    ) -> None:
        """Set up the bridge without connecting. Raise SettingsError if the settings are invalid."""
        self._settings = settings
        self._clock = clock or SystemClock()
        self._counters = BridgeCounters(self._clock)

        self._window = InFlightWindow(settings.in_flight_bytes_max, settings.in_flight_records_max)
        self._bridge_log = bridge_log(settings, self._window, self._counters, self._clock)
        self._assignment = serving(settings, self._window.wake)
        self._bridge_log.serves = lambda shard: shard in self._assignment.shards
        self._bridge_log.on_progress = self._on_restore_progress
        self._bridge_log.on_partition_advanced = self._assignment.links.record_progress

        self._acknowledgements = AcknowledgementQueue(settings.devices_max, settings.repeat_interval_s)
        self._hellos = HelloQueue(self._bridge_log, self._acknowledgements, self._counters)
        self._hello_requests = HelloRequests()
        self._rounds = RoundSchedule()
        self._devices = PresenceTracker(settings.devices_max)
        self.receive = BridgeMessageHandler(
            self._bridge_log,
            self._window,
            self._acknowledgements,
            self._hellos,
            self._devices,
            self._counters,
            self._clock,
            shards=lambda: self._assignment.shards,
            source=lambda: self._mqtt.source,
        ).receive
        """Handles the (topic, payload) pairs of one read, and returns whether there is capacity for more."""
        self._mqtt = (mqtt or _create_broker_pool)(settings, self.receive)
        self._status = StatusFile(settings.run_dir or None, settings.name)
        self._dead_letter_watch = DeadLetterWatch()
        self._device_files = PresenceFiles(
            settings.run_dir, settings.name, self._devices, self._clock.time_us(), lambda: self._assignment.shards
        )

        self._stopping = self._ready = self._has_io_since_tick = self._has_io_since_status = False
        self._flush_at_s = self._status_at_s = self._tick_at_s = self._devices_at_s = 0.0
        self._last_accepting_at_s = self._clock.monotonic_s()

    def stop(self) -> None:
        """Ask the loop to stop. Safe to call from a signal handler."""
        self._stopping = True
        self._window.wake()

    def run(self) -> None:
        """Run until `stop()` is called, then shut down cleanly. Raise StopError if an operator has to intervene."""
        try:
            while not self._stopping:
                self._run_once()
            self._shut_down()
            self._device_files.write_last(self._clock.time_us())
        finally:
            self._assignment.close()
            self._mqtt.close()
            self._bridge_log.close()
            self._write_status("stopped")

    @property
    def ready(self) -> bool:
        """Whether a broker and the log are connected and the shard assignment has been received."""
        return self._mqtt.connected and self._bridge_log.ready and self._assignment.is_assigned

    # One iteration of the loop

    def _run_once(self) -> None:
        now_s = self._clock.monotonic_s()
        if now_s >= self._tick_at_s:
            self._tick_at_s = now_s + _TICK_INTERVAL_S
            self._has_io_since_tick = False
            self._tick(now_s)

        accepting = self._bridge_log.ready and self._window.has_capacity
        if accepting:
            self._last_accepting_at_s = now_s
        received_before = self._counters.received
        self._poll_sockets(accepting, now_s)

        # Polling may have slept, so read the clock again.
        now_s = self._clock.monotonic_s()
        in_rounds = self._rounds.update(now_s, self._window.bytes) and self._settings.linger_s > 0
        self._bridge_log.set_backlogged(self._mqtt.unread or in_rounds)
        self._process_results()
        if now_s >= self._flush_at_s and self._acknowledgements.pending_count:
            self._flush()
            self._flush_at_s = now_s + self._settings.flush_interval_s
        self._write_due_files(now_s)

        if self._counters.received > received_before and not self._mqtt.may_have_more:
            self._gather_next_read(in_rounds)

    def _gather_next_read(self, in_rounds: bool) -> None:
        """Let messages accumulate while many devices are sending. Otherwise the next one is read at once."""
        if in_rounds:
            time.sleep(READ_PAUSE_S)
        elif self._settings.linger_s > 0 and self._bridge_log.has_senders(FLOOD_SESSIONS):
            time.sleep(FLOOD_PAUSE_S)

    def _on_restore_progress(self) -> None:
        self._assignment.links.record_progress()
        self._write_due_files(self._clock.monotonic_s())

    def _write_due_files(self, now_s: float) -> None:
        ready = self.ready
        if now_s >= self._status_at_s or ready != self._ready:
            self._status_at_s = now_s + _STATUS_INTERVAL_S
            self._ready = ready
            self._has_io_since_status = self._has_io_since_tick
            self._write_status("running")
        if now_s >= self._devices_at_s:
            self._devices_at_s = now_s + _DEVICES_INTERVAL_S
            self._device_files.write(self._clock.time_us())

    def _tick(self, now_s: float) -> None:
        self._bridge_log.tick(now_s)
        self._assignment.links.tick(self._mqtt.links, self._mqtt.measure_failures())
        self._apply_assignment()
        self._bridge_log.write_due_checkpoints(now_s)
        self._tick_mqtt(now_s)
        if self._bridge_log.progress:
            self._tick_at_s = now_s  # The next slice follows without a pause.

    def _apply_assignment(self) -> None:
        """Apply changes to the shard assignment. Raise StopError if another bridge uses the same name."""
        if self._bridge_log.ready:
            self._assignment.follow_table(self._bridge_log.table, is_moving=self._bridge_log.moving_shard_count > 0)

        gained, lost = self._assignment.poll_changes()
        if gained or lost:
            _log.info(
                "serving %s: %d assigned, %d revoked",
                count_of(len(self._assignment.shards), "shard"),
                len(gained),
                len(lost),
            )
            self._bridge_log.catch_up(gained)
            self._mqtt.subscribe(self._assignment.shards)
            self._hellos.remove_shards(lost)
            self._hello_requests.remove_shards(lost)
            self._hello_requests.add_shards(gained)

        # A broker keeps nothing for a bridge that is away, so the devices have to send it again.
        if connected := self._mqtt.take_connected_shards():
            self._hello_requests.add_shards(connected & self._assignment.shards)

        if self._bridge_log.ready and self._mqtt.connected:
            self._counters.invitations += self._hello_requests.send(self._devices_in_shard, self._request_hello)

    def _devices_in_shard(self, shard: int) -> set[str]:
        state = self._bridge_log.get_partition_state(self._bridge_log.partition_for_shard(shard))
        return set() if state is None else {device for device, _ in state.dedup.epochs_of(shard)}

    def _request_hello(self, device: str) -> bool:
        message = encode(make_acknowledgement(INVITATION, (), self._clock.time_us()))
        return self._mqtt.publish_to_all(shard_of(device), ack_topic(device), message)

    def _process_results(self) -> None:
        """Apply the append results that have arrived, and answer pending hellos."""
        results = self._window.take_results()
        if results:
            self._bridge_log.apply_results(results)
        self._collect_progress()
        if self._hellos and self._bridge_log.ready:
            self._hellos.answer_pending()

    def _poll_sockets(self, accepting: bool, now_s: float) -> None:
        """Wait for I/O or for the next timer, then read from and write to the brokers."""
        due_s = self._tick_at_s
        if self._acknowledgements.pending_count:
            due_s = min(due_s, self._flush_at_s)
        if self._is_at_rest():
            # A tick would have nothing to do, so sleep until a file is due. Any I/O ends the sleep.
            due_s = self._status_at_s if self._has_io_since_status else self._devices_at_s

        poll = select.poll()
        poll.register(self._window.fileno(), select.POLLIN)
        self._mqtt.register(poll, reading=accepting)
        # Messages that are already buffered would not wake up `poll`, so it must not wait.
        unread = accepting and self._mqtt.unread
        timeout_ms = 0 if unread else max(0.0, due_s - now_s) * 1000
        ready = dict(poll.poll(timeout_ms))

        self._has_io_since_tick |= bool(unread or ready)
        self._has_io_since_status |= self._has_io_since_tick
        if unread or ready.keys() - {self._window.fileno()}:
            self._mqtt.exchange(ready, MESSAGES_PER_ITERATION, lambda: accepting and self._window.has_capacity)

    def _is_at_rest(self) -> bool:
        """Return True if everything is connected, and no work is left that a tick would continue."""
        if self._has_io_since_tick or not (self._ready and self.ready and self._mqtt.state == "connected"):
            return False
        queued = self._window.records or self._acknowledgements.pending_count or self._hellos or self._hello_requests
        return not (queued or self._bridge_log.moving_shard_count)

    def _tick_mqtt(self, now_s: float) -> None:
        if not self._mqtt.connected and not (self._bridge_log.ready and self._assignment.is_assigned):
            return  # Connect only once the log is ready and the shards to subscribe to are known.
        if now_s - self._last_accepting_at_s > PAUSE_AFTER_S:
            self._mqtt.pause()
        else:
            self._mqtt.tick(now_s, connect=self._bridge_log.ready)

    # Acknowledgements

    def _collect_progress(self) -> None:
        for partition in range(self._bridge_log.partition_count):
            state = self._bridge_log.get_partition_state(partition)
            if state is not None and state.progressed:
                for device, epoch in state.progressed:
                    self._acknowledgements.schedule(device, epoch)
                state.progressed.clear()

    def _flush(self) -> None:
        crash_point("bridge.watermark.before")
        self._counters.acknowledgements += self._acknowledgements.flush(
            self._get_acknowledged_seq, self._clock.time_us(), self._send_acknowledgement
        )
        self._mqtt.send_collected()
        crash_point("bridge.watermark.after")

    def _get_acknowledged_seq(self, device: str, epoch: int) -> int | None:
        shard = shard_of(device)
        bridge = self._bridge_log.get_partition_state(self._bridge_log.partition_for_shard(shard))
        if shard not in self._assignment.shards or bridge is None or not bridge.dedup.owns(device):
            return None
        return bridge.acknowledged_seq(device, epoch)

    def _send_acknowledgement(self, device: str, source: int, message: Acknowledgement) -> bool:
        for epoch, seq in message.acknowledgements:
            self._rounds.record_acknowledgement(device, epoch, seq)
        return self._mqtt.collect(source, ack_topic(device), encode(message))

    # Shutdown

    def _shut_down(self) -> None:
        """Wait for the appends in flight, send the last acknowledgements, and write checkpoints."""
        deadline_s = time.monotonic() + self._settings.stop_timeout_s
        self._drain(deadline_s)
        self._collect_progress()
        if self._mqtt.connected and self._acknowledgements.pending_count:
            self._flush()
        if self._bridge_log.ready:
            self._bridge_log.write_due_checkpoints(time.monotonic(), all_changed=True)
            self._drain(deadline_s)
        _log.info("stopped with %s in flight", count_of(self._window.records, "append"))

    def _drain(self, deadline_s: float) -> None:
        while self._window.records and time.monotonic() < deadline_s:
            select.select([self._window.fileno()], [], [], max(0.0, deadline_s - time.monotonic()))
            self._bridge_log.apply_results(self._window.take_results())

    def _write_status(self, state: ServiceState) -> None:
        status = BridgeStatus(
            state=state,
            ready=self.ready,
            progress=self._bridge_log.progress,
            mqtt=self._mqtt.state,
            mqtt_connects=self._mqtt.connects,
            brokers=self._mqtt.status_fields(),
            brokers_quiet_s=round(self._mqtt.quiet_s, 3),
            log=self._bridge_log.state,
            log_error=self._bridge_log.error,
            unreported_topic_settings=self._bridge_log.unreported_settings,
            in_flight_bytes=self._window.bytes,
            in_flight_records=self._window.records,
            devices=self._acknowledgements.device_count,
            devices_heard=len(self._devices),
            partitions=self._bridge_log.status(),
            **self._assignment.status_fields(),
            table=self._bridge_log.table_number,
            moving=self._bridge_log.moving_shard_count,
            **self._counters.status_fields(),
        )
        warnings = self._dead_letter_watch.update({"the bridge": status.dead_letters}, time.monotonic())
        status.notices = [*status.notices, *warnings]
        self._status.write(status)


def _create_broker_pool(settings: BridgeSettings, receiver: ReadReceiver) -> BrokerPool:
    def connect(target: BrokerTarget, receive: ReadReceiver, log: BrokerLog) -> PingingConnection:
        is_embedded = target.url == settings.embedded_mqtt
        connection = PingingConnection(
            target.url,
            f"edgewater-{qualify_name(settings.name)}",
            receive,
            version="3.1.1" if is_embedded or target.host else settings.mqtt_version,
            identity=target.identity,
            subscribe_filters_max=settings.mqtt_subscribe_filters_max,
            limit_advice=FILTER_LIMIT_ADVICE,
            log=log,
        )
        # No cable leads to the embedded broker, and pings would wake an idle machine. In a cluster, all bridges must
        # notice that it hangs, or the others would yield to this one.
        connection.is_pinging = not is_embedded or bool(target.host)
        if target.is_on_other_host:
            connection.set_other_host(target.host)
        return connection

    targets = list_brokers(parse_broker_urls(settings.mqtt), settings.identity, "bridge", settings.embedded_mqtt)
    return BrokerPool(targets, receiver, connect, settings.mqtt_connection_filters_max)
