"""Handle the MQTT messages that a bridge receives: append batches, queue hellos and record health reports.

A message that cannot be decoded, or that names a different device than its topic, becomes a dead letter as long as its
sender is within its quota.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from functools import lru_cache

from edgewater import limits
from edgewater.errors import DecodeError, quoted
from edgewater.protocol.acknowledgements import INVITATION, HeldEpoch, Hello, decode_hello, make_hello
from edgewater.protocol.dead_letter_records import Rate, encode_dead_letter, partition_for
from edgewater.protocol.health_reports import decode_report
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import LOG_BATCHES, device_of
from edgewater.protocol.wire import SHARED, Kind, message_header
from edgewater.system.clock import Clock
from stream_jobs.presence.tracker import Devices

from .acknowledgements import Answers
from .counters import Tally
from .dead_letter_quotas import KEPT_AT_ONCE, KEPT_PER_S, Senders
from .device_hellos import Hellos
from .in_flight import Window
from .log_writer import BridgeLog
from .partition_state import Refused, Ticket

__all__ = ["Receiving", "route"]

_log = logging.getLogger(__name__)


@lru_cache(maxsize=65_536)
def route(topic: str) -> tuple[str, str, int]:
    """Return (kind, device, shard) for an MQTT topic, where kind is `batch`, `hello` or `report`.

    Raise DecodeError if it is not one of Edgewater's topics.
    """
    kind, device = device_of(topic)
    return kind, device, shard_of(device)


class Receiving:
    """Dispatches each message that is passed to `receive()` by its kind."""

    def __init__(
        self,
        bridge_log: BridgeLog,
        window: Window,
        acknowledgements: Answers,
        hellos: Hellos,
        devices: Devices,
        counters: Tally,
        clock: Clock,
        *,
        shards: Callable[[], Collection[int]],
        source: Callable[[], int],
    ) -> None:
        """`shards()` returns the shards that this bridge serves, and `source()` the current message's broker."""
        self._bridge_log = bridge_log
        self._window = window
        self._answers = acknowledgements
        self._hellos = hellos
        self._devices = devices
        self._tally = counters
        self._clock = clock
        self._shards = shards
        self._source = source
        self._dead_letter_rate = Rate()
        self._senders = Senders()

    def receive(self, topic: str, payload: bytes) -> bool:
        """Handle one message, and return whether there is capacity for more."""
        self._tally.received += 1
        if self._window.overfull:
            self._tally.refused += 1
            return False
        try:
            kind, device, shard = route(topic)
            if kind == "report":
                self._report(device, payload)
            elif shard not in self._shards():
                pass  # The message was in transit when the shard was reassigned.
            elif kind == "hello":
                self._hello(device, decode_hello(payload))
            else:
                self._batch(device, shard, payload)
        except DecodeError as error:
            self._dead_letter(topic, payload, str(error))
        return self._window.room

    def _report(self, device: str, payload: bytes) -> None:
        """Record a health report. Reports are informational, so one from a newer agent that is undecodable is just
        counted.
        """
        try:
            self._devices.report(device, self._clock.time_us(), decode_report(payload))
        except DecodeError as error:
            self._tally.reports_refused += 1
            self._devices.heard(device, self._clock.time_us())
            _log.debug("device %s: %s", device, error)
        else:
            self._tally.reports += 1

    def _hello(self, device: str, hello: Hello) -> None:
        self._tally.hellos += 1
        self._devices.heard(device, self._clock.time_us())
        self._answers.hello(device, hello.nonce, self._source())
        self._hellos.add(device, hello)

    def _batch(self, device: str, shard: int, payload: bytes) -> None:
        header = message_header(payload)
        if header.device != device:
            self._crossed(device, header.device or "(a marker)")
            raise DecodeError(f"message of device {header.device or '(a marker)'} on the topic of {device}")
        if header.body_version == SHARED:
            raise DecodeError(f"message of device {device} with rows of several devices; each sends its own")
        if len(payload) > limits.LOG_RECORD_BYTES_MAX:
            raise DecodeError(
                f"message of {len(payload)} bytes; a log record has at most {limits.LOG_RECORD_BYTES_MAX}"
            )
        partition = self._bridge_log.partition_of(shard)
        state = self._bridge_log.bridge(partition)
        if state is None:
            self._tally.refused += 1
            return
        decision = state.receive(header)
        if isinstance(decision, Ticket):
            rows = header.rows if header.kind is Kind.BATCH else 0
            self._devices.batch(device, self._clock.time_us(), rows, header.seq_last)
            self._bridge_log.append_message(partition, payload, decision)
            return
        self._devices.heard(device, self._clock.time_us())
        if decision is Refused.DUPLICATE:
            self._tally.duplicates += 1
        elif decision is Refused.GAP:
            self._tally.gaps += 1
            if header.kind is Kind.CLOSE and state.dedup.acknowledged(device, header.epoch):
                # The log lacks batches that the device has deleted after they were acknowledged. The device will not
                # list this session in a hello again, so make up a hello for it. A session that is entirely unknown here
                # went to a different log.
                session = HeldEpoch(header.epoch, header.seq_last + 1, True)
                self._hellos.add(device, make_hello(INVITATION, (session,)), header.epoch)
        else:
            self._tally.void += 1
            return
        self._answers.repeat(device, header.epoch, self._clock.monotonic_s())

    def _crossed(self, device: str, claimed_device: str) -> None:
        """Report a message on the topic of `device` that claims to be from another device. It counts for neither."""
        self._tally.crossed += 1
        if self._senders.tell(device, self._clock.monotonic_s()):
            self._tally.alarm(
                f"device {device} sent a message of {claimed_device}; it was rejected as a dead letter. "
                f"Check {device}: its settings name another device, or someone else has its certificate"
            )

    def _dead_letter(self, topic: str, payload: bytes, reason: str) -> None:
        now_s = self._clock.monotonic_s()
        # If the broker enforces ACLs, the last topic level is the sender's authenticated name.
        sender = topic.rpartition("/")[2][: limits.DEVICE_ID_CHARACTERS_MAX]
        if not (self._senders.keep(sender, now_s) and self._dead_letter_rate.take(now_s)):
            self._tally.dead_letters_dropped += 1
            if self._senders.tell(sender, now_s):
                self._tally.alarm(
                    f"unreadable payloads from {quoted(sender)} exceed the dead-letter limit ({KEPT_AT_ONCE}, then "
                    f"{KEPT_PER_S:g} per second); the rest are only counted; the last arrived on {quoted(topic)}: "
                    f"{reason}"
                )
            return
        value = encode_dead_letter(payload, topic=topic, reason=reason, time_us=self._clock.time_us())
        partition = partition_for(topic, self._bridge_log.partition_count)
        self._bridge_log.append(LOG_BATCHES, partition, None, value, None)
