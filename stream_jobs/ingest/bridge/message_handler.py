"""Handle the MQTT messages that a bridge receives: append batches, queue hellos and record health reports.

A message that cannot be decoded, or that names a different device than its topic, becomes a dead letter as long as its
sender is within its quota. An import uses a device's name, but is no sign that the device is online.

The only bodies that are decoded here are those of a gateway's children, for presence. They are appended even if that
fails.
"""

import logging
from collections.abc import Callable, Collection, Iterable
from functools import lru_cache

from edgewater import limits
from edgewater.errors import DecodeError, quote_value
from edgewater.limits import CHILDREN_MAX
from edgewater.protocol.acknowledgements import (
    INVITATION,
    VISITOR_NONCE_PREFIX,
    Hello,
    SpooledEpoch,
    decode_hello,
    make_hello,
)
from edgewater.protocol.child_batches import count_child_rows
from edgewater.protocol.dead_letter_records import TokenBucket, encode_dead_letter, partition_for
from edgewater.protocol.health_reports import decode_report
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.streams import IMPORTED
from edgewater.protocol.topics import LOG_BATCHES, split_device_topic
from edgewater.protocol.wire import CHILDREN_VERSION, MULTI_DEVICE_VERSION, Kind, parse_message_header
from edgewater.system.clock import Clock
from stream_jobs.dead_letter_quotas import DEAD_LETTER_BURST, DEAD_LETTERS_PER_S, DeadLetterQuotas
from stream_jobs.presence.tracker import PresenceTracker
from stream_jobs.service_alerts import DataLoss

from .acknowledgements import AcknowledgementQueue
from .counters import BridgeCounters
from .device_hellos import HelloQueue
from .in_flight import InFlightWindow
from .log_writer import BridgeLogWriter
from .partition_state import AppendTicket, RejectReason

_log = logging.getLogger(__name__)

_BATCH = Kind.BATCH  # Looking up the member of an enum is too slow to do for every message.


@lru_cache(maxsize=65_536)
def parse_device_topic(topic: str) -> tuple[str, str, int]:
    """Return (kind, device, shard) for an MQTT topic, where kind is `record_batch`, `hello` or `report`.

    Raise DecodeError if it is not one of Edgewater's topics.
    """
    kind, device = split_device_topic(topic)
    return kind, device, shard_of(device)


class BridgeMessageHandler:
    """Dispatches the messages that are passed to `receive()` by their kind."""

    def __init__(
        self,
        bridge_log: BridgeLogWriter,
        window: InFlightWindow,
        acknowledgements: AcknowledgementQueue,
        hellos: HelloQueue,
        devices: PresenceTracker,
        counters: BridgeCounters,
        clock: Clock,
        *,
        shards: Callable[[], Collection[int]],
        source: Callable[[], int],
    ) -> None:
        """`shards()` returns the shards that this bridge serves, and `source()` the current message's broker."""
        self._bridge_log = bridge_log
        self._window = window
        self._acknowledgements = acknowledgements
        self._hellos = hellos
        self._devices = devices
        self._has_evicted = False
        self._counters = counters
        self._clock = clock
        self._shards = shards
        self._source = source
        self._dead_letter_rate = TokenBucket()
        self._quotas = DeadLetterQuotas()

    def receive(self, messages: Iterable[tuple[str, bytes]]) -> bool:
        """Handle the (topic, payload) pairs of one read, and return whether there is capacity for more.

        The message that fills the in-flight window is the last one taken from `messages`. Those that are to be appended
        become one run for each partition.
        """
        window = self._window
        is_overfull = window.overfull
        shards = self._shards()
        time_us = self._clock.time_us()
        try:
            for topic, payload in messages:
                self._counters.received += 1
                if is_overfull:
                    self._counters.refused += 1
                    break

                try:
                    kind, device, shard = parse_device_topic(topic)
                    if kind == "report":
                        self._handle_report(device, payload, time_us)
                    elif shard not in shards:
                        pass  # The message was in transit when the shard was reassigned.
                    elif kind == "hello":
                        self._handle_hello(device, decode_hello(payload), time_us)
                    else:
                        self._handle_batch(device, shard, payload, time_us)
                except DecodeError as error:
                    self._append_dead_letter(topic, payload, str(error))
                if not window.has_capacity:
                    break
        finally:
            # The queued messages count as in flight, so they must be appended even if the connection has just failed.
            self._bridge_log.start_runs()
        return window.has_capacity

    def _handle_report(self, device: str, payload: bytes, time_us: int) -> None:
        """Record a health report. An undecodable one, as from a newer agent, is only counted, since it has no rows."""
        try:
            self._devices.record_report(device, time_us, decode_report(payload))
        except DecodeError as error:
            self._counters.reports_refused += 1
            self._devices.record_message(device, time_us)
            _log.debug("device %s: %s", device, error)
        else:
            self._counters.reports += 1

    def _handle_hello(self, device: str, hello: Hello, time_us: int) -> None:
        self._counters.hellos += 1
        if not hello.nonce.startswith(VISITOR_NONCE_PREFIX):
            self._devices.record_message(device, time_us)

        evicted_another = self._acknowledgements.record_hello(device, hello.nonce, self._source())
        if evicted_another and not self._has_evicted:
            self._has_evicted = True
            self._counters.alert(
                f"this bridge has had more than {self._acknowledgements.device_count:,} devices, so some will be "
                "acknowledged late and their silence may go unnoticed; raise [bridge] devices_max or add bridges"
            )

        self._hellos.add(device, hello)

    def _handle_batch(self, device: str, shard: int, payload: bytes, time_us: int) -> None:
        header = parse_message_header(payload)
        if header.device != device:
            claimed_device = header.device or "(a marker)"
            self._report_device_mismatch(device, claimed_device)
            raise DecodeError(f"message of device {claimed_device} on the topic of {device}")
        if header.body_version == MULTI_DEVICE_VERSION:
            raise DecodeError(f"message of device {device} with rows of several devices; each sends its own")
        if len(payload) > limits.LOG_RECORD_BYTES_MAX:
            raise DecodeError(
                f"message of {len(payload)} bytes; a log record has at most {limits.LOG_RECORD_BYTES_MAX}"
            )

        partition = self._bridge_log.partition_for_shard(shard)
        state = self._bridge_log.get_partition_state(partition)
        if state is None:
            # The partition is being restored. The device gets no acknowledgement, so it sends the batch again.
            self._counters.refused += 1
            return

        decision = state.receive(header)
        is_live = header.function != IMPORTED
        if isinstance(decision, AppendTicket):
            rows = header.rows if header.kind is _BATCH else 0
            if rows and is_live and header.body_version == CHILDREN_VERSION:
                # The batch shows that the gateway is online, but the rows count for its children.
                self._devices.record_batch(device, time_us, 0, header.seq_last)
                self._track_children(device, payload, time_us)
            elif is_live:
                self._devices.record_batch(device, time_us, rows, header.seq_last)
            elif rows and header.body_version != CHILDREN_VERSION:
                # A child's history is no sign of life, nor its gateway's.
                self._devices.record_indirect_rows(device, time_us, rows)
            self._bridge_log.queue_message(partition, payload, decision)
            return

        if is_live:
            self._devices.record_message(device, time_us)
        if decision is RejectReason.DUPLICATE:
            self._counters.duplicates += 1
        elif decision is RejectReason.GAP:
            self._counters.gaps += 1
            if header.kind is Kind.CLOSE and state.dedup.acknowledged(device, header.epoch):
                # The log lacks batches that the device has deleted after they were acknowledged. The device will not
                # list this session in a hello again, so make up a hello for it. A session that is entirely unknown here
                # went to a different log.
                session = SpooledEpoch(header.epoch, header.seq_last + 1, True, header.from_file)
                self._hellos.add(device, make_hello(INVITATION, (session,)), header.epoch)
        else:
            self._counters.void += 1
            return

        # After a duplicate or a gap, the acknowledged seq tells the device where to continue.
        self._acknowledgements.schedule_repeat(device, header.epoch, self._clock.monotonic_s())

    def _track_children(self, gateway: str, payload: bytes, time_us: int) -> None:
        problem = ""
        try:
            rows_by_child = count_child_rows(payload)
        except DecodeError as error:
            problem = f"its batch cannot be read ({error}); see `edgewater dead-letters list`"
        else:
            if rows_by_child.pop("", 0):
                problem = "their names are invalid; see `edgewater dead-letters list`"
            if not self._devices.record_children(gateway, time_us, rows_by_child):
                problem = f"it has more than {CHILDREN_MAX:,}. Their rows are stored; retire those that are gone"

        if problem and self._quotas.allow_alert(gateway, self._clock.monotonic_s()):
            self._counters.alert(f"some children of device {gateway} are not watched for silence: {problem}")

    def _report_device_mismatch(self, device: str, claimed_device: str) -> None:
        """Report a message on the topic of `device` that claims to be from another device. It counts for neither."""
        self._counters.crossed += 1
        if self._quotas.allow_alert(device, self._clock.monotonic_s()):
            self._counters.alert(
                f"device {device} sent a message of {claimed_device}; it was rejected as a dead letter. "
                f"Check {device}: its settings name another device, or someone else has its certificate"
            )

    def _append_dead_letter(self, topic: str, payload: bytes, reason: str) -> None:
        now_s = self._clock.monotonic_s()
        # If the broker enforces ACLs, the last topic level is the sender's authenticated name.
        sender = topic.rpartition("/")[2][: limits.DEVICE_ID_CHARACTERS_MAX]
        if not (self._quotas.allow_dead_letter(sender, now_s) and self._dead_letter_rate.try_acquire(now_s)):
            self._counters.dead_letters_dropped += 1
            if self._quotas.allow_alert(sender, now_s):
                text = (
                    f"unreadable payloads from {quote_value(sender)} exceed the dead-letter limit "
                    f"({DEAD_LETTER_BURST}, then "
                    f"{DEAD_LETTERS_PER_S:g} per second); the rest are only counted; "
                    f"the last arrived on {quote_value(topic)}: "
                    f"{reason}"
                )
                self._counters.alert(DataLoss(text, "dead letters"))
            return

        value = encode_dead_letter(payload, topic=topic, reason=reason, time_us=self._clock.time_us())
        partition = partition_for(topic, self._bridge_log.partition_count)
        self._bridge_log.append(LOG_BATCHES, partition, value)
