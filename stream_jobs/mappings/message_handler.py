"""What messages of one mapping become, wherever they come from; what went wrong is counted and said.

**Delivery**: each message gives items, a dead letter, or nothing and a count.
**Bounds**: RATE_MAX dead letters a second of all mappings together; an alarm a minute for each kind of trouble.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from edgewater.errors import DecodeError, quoted
from edgewater.protocol.dead_letter_records import RATE_MAX, Rate, encode_dead_letter
from edgewater.system.clock import Clock

from .decode import Alike, Decoder, Item
from .rules import Mapping

__all__ = ["Counts", "DeadLetters", "Intake"]

_ALARM_INTERVAL_S = 60.0


@dataclass
class Counts:
    """Since the start, of one mapping."""

    messages: int = 0
    rows: int = 0
    ignored: int = 0
    """Messages in which nothing is mapped."""
    dead_letters: int = 0
    dead_letters_dropped: int = 0
    """Messages that cannot be read beyond RATE_MAX a second, of which nothing is kept."""
    values_left_out: int = 0
    """Values that can be no readings, in messages whose other values were taken."""
    redelivered: int = 0
    """Messages sent again by the broker and recognised."""
    times_of_receipt: int = 0
    """Rows whose payload has no readable time."""
    last_message_at: float | None = None


class DeadLetters:
    """Those of all mappings."""

    def __init__(self, clock: Clock, alarm: Callable[[str], None]) -> None:
        self._clock = clock
        self._alarm = alarm
        self._rate = Rate()
        self._alarm_at_s = 0.0

    def record(self, mapping: str, topic: str, payload: bytes, why: str, time_us: int) -> bytes | None:
        """The log's record of a message that cannot be read; None: there are too many."""
        now_s = self._clock.monotonic_s()
        if self._rate.take(now_s):
            return encode_dead_letter(payload, topic=topic, reason=f"mapping {mapping}: {why}", time_us=time_us)
        if now_s >= self._alarm_at_s:
            self._alarm_at_s = now_s + _ALARM_INTERVAL_S
            self._alarm(
                f"more than {RATE_MAX} messages a second cannot be read, the rest is counted and dropped; the last "
                f"came on {quoted(topic)}: {why}"
            )
        return None


class Intake:
    """Of one mapping."""

    def __init__(
        self,
        mapping: Mapping,
        payload_bytes_max: int,
        clock: Clock,
        alarm: Callable[[str], None],
        dead_letters: DeadLetters,
        heard: Callable[[dict[str, int]], None],
    ) -> None:
        """`heard` is told the devices that messages had something of, with their rows."""
        self.mapping = mapping
        self.counts = Counts()
        self._decoder = Decoder(mapping, payload_bytes_max)
        self._clock = clock
        self._alarm = alarm
        self._dead_letters = dead_letters
        self._heard = heard
        self._untold: dict[str, int] = {}
        self._told_messages = 0
        self._left_out_alarm_at_s = 0.0

    def take(self, topic: str, payload: bytes, received_us: int) -> tuple[list[Item], bytes | None]:
        """The items of a message, and the record that the log gets of it as a dead letter. `tell` after some."""
        counts = self.counts
        counts.messages += 1
        try:
            items = self._decoder.decode(topic, payload, received_us)
        except DecodeError as error:
            letter = self._dead_letters.record(self.mapping.name, topic, payload, str(error), received_us)
            counts.dead_letters += letter is not None
            counts.dead_letters_dropped += letter is None
            return [], letter
        if not items:
            counts.ignored += 1
        for item in items:
            rows = item.rows
            counts.rows += rows
            self._untold[item.device] = self._untold.get(item.device, 0) + rows
            if item.time_received:
                counts.times_of_receipt += rows
            if item.left_out:
                self._say_left_out(topic, item.left_out)
        if self._decoder.met:
            self._say_who_met()
        return items, None

    def take_alike(
        self,
        topics: Sequence[str],
        payloads: Sequence[bytes],
        received_us: Sequence[int],
        add: Callable[[Alike], bool],
    ) -> bool:
        """Whether these messages were alike, and `add` has taken them at once; else each is left to `take`."""
        alike = self._decoder.decode_alike(topics, payloads, received_us)
        if alike is None or not add(alike):
            return False
        rows = len(alike.readings)
        self.counts.messages += len(topics)
        self.counts.rows += rows * len(topics)
        self.counts.times_of_receipt += rows * alike.times_received
        for device in alike.devices:
            self._untold[device] = self._untold.get(device, 0) + rows
        self._say_who_met()
        return True

    def tell(self) -> None:
        """Note when and from whom the messages came that were taken since the last call."""
        if self.counts.messages != self._told_messages:
            self._told_messages = self.counts.messages
            self.counts.last_message_at = self._clock.time_us() / 1e6
            self._heard(self._untold)
            self._untold = {}

    def _say_left_out(self, topic: str, reasons: tuple[str, ...]) -> None:
        """Values that can be no readings: counted, and the last one said once a minute."""
        self.counts.values_left_out += len(reasons)
        now_s = self._clock.monotonic_s()
        if now_s >= self._left_out_alarm_at_s:
            self._left_out_alarm_at_s = now_s + _ALARM_INTERVAL_S
            self._alarm(f"mapping {self.mapping.name}: a value on {quoted(topic)} is left out: {reasons[0]}")

    def _say_who_met(self) -> None:
        for device, (one, other) in self._decoder.met.items():
            self._alarm(
                f"mapping {self.mapping.name}: {quoted(one)} and {quoted(other)} are both the device {device}; tell "
                "them apart with the mapping's `device`"
            )
        self._decoder.met.clear()
