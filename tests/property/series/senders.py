"""Simulated senders, which know what they have measured and when. Nothing here imports the rules that read them.

A story has rounds. The first and the last ones are minutes apart. Between them lie hours, in which the senders with a
buffer are offline. Each sender's value rises with every sample, and passes 1,000 on the way.
"""

import enum
import random
from collections.abc import Callable
from datetime import UTC, datetime
from typing import NamedTuple
from zoneinfo import ZoneInfo

ZONE = ZoneInfo("Europe/Berlin")
LIVE_INTERVAL_S = 360
OUTAGE_ROUNDS = range(5, 8)
RECONNECTION_ROUND = OUTAGE_ROUNDS.stop
ROUND_COUNT = RECONNECTION_ROUND + 4
_HOUR_S = 3600
_DAY_S = 86_400


class Locale(enum.Enum):
    """How the senders write 1480.25. The value is the key that their mapping needs."""

    NUMBER = "# a number without quotes"
    CENTS = "# 1,480.25"
    ENGLISH = 'decimal = "."'
    GERMAN = 'decimal = ","'

    def format(self, value: float) -> float | str:
        match self:
            case Locale.NUMBER:
                return value
            case Locale.CENTS:
                return f"{value:,.2f}"
            case Locale.ENGLISH:
                return f"{value:,.0f} ppm"
            case Locale.GERMAN:
                return f"{value:,.0f}".replace(",", ".")


class Sample(NamedTuple):
    time_s: int
    value: float
    stamp: int | str
    """What the sender writes into the field `ts`."""


class Message(NamedTuple):
    device: str
    samples: list[Sample]


def format_with_offset(time_s: int) -> str:
    return datetime.fromtimestamp(time_s, ZONE).isoformat()


def format_local(time_s: int) -> str:
    return datetime.fromtimestamp(time_s, ZONE).replace(tzinfo=None).isoformat()


def format_local_as_utc(time_s: int) -> str:
    return format_local(time_s) + "Z"


class Sender:
    """Sends each sample at once. `stamp` turns the true time into the field `ts`."""

    def __init__(self, device: str, stamp: Callable[[int], int | str], rng: random.Random) -> None:
        self.device = device
        self.samples: list[Sample] = []
        self._stamp = stamp
        self._rng = rng

    def measure(self, time_s: int) -> Sample:
        last_value = self.samples[-1].value if self.samples else 700.0
        self.samples.append(Sample(time_s, last_value + self._rng.randrange(30, 70), self._stamp(time_s)))
        return self.samples[-1]

    def send(self, _round: int, now_s: int) -> list[Message]:
        return [Message(self.device, [self.measure(now_s)])]


class BufferingSender(Sender):
    """Keeps the samples of the outage, and then sends one message for each."""

    _buffer: tuple[Sample, ...] = ()

    def send(self, round_number: int, now_s: int) -> list[Message]:
        if round_number in OUTAGE_ROUNDS:
            self._buffer += tuple(self.measure(now_s - age_s) for age_s in (2700, 1800, 900, 0))
            return []

        samples = [*self._buffer, self.measure(now_s)]
        self._buffer = ()
        if self._rng.random() < 0.5:
            samples.reverse()
        return [Message(self.device, [sample]) for sample in samples]


class Logger(Sender):
    """Was installed weeks before its network, and begins with those weeks. Some send them in one message."""

    def __init__(self, device: str, stamp: Callable[[int], int | str], rng: random.Random, *, is_bulk: bool) -> None:
        super().__init__(device, stamp, rng)
        self._is_bulk = is_bulk

    def send(self, round_number: int, now_s: int) -> list[Message]:
        ages_s = range(20 * _DAY_S, -1, -2 * _DAY_S) if round_number == 0 else [0]
        samples = [self.measure(now_s - age_s) for age_s in ages_s]
        if self._is_bulk:
            return [Message(self.device, samples)]
        return [Message(self.device, [sample]) for sample in samples]


class Forecaster(Sender):
    """Sends the next hours in one message."""

    def send(self, _round: int, now_s: int) -> list[Message]:
        return [Message(self.device, [self.measure(now_s + hours * _HOUR_S) for hours in range(7)])]


class SlowMeter(Sender):
    """Always reports what it has measured a day before."""

    def send(self, _round: int, now_s: int) -> list[Message]:
        return [Message(self.device, [self.measure(now_s - _DAY_S)])]


class Poller(Sender):
    """Sends all of its samples again in each round."""

    def send(self, _round: int, now_s: int) -> list[Message]:
        self.measure(now_s)
        return [Message(self.device, [*self.samples])]


def list_round_times(rng: random.Random) -> list[int]:
    """Return the time of each round, in winter or in summer."""
    start = datetime(2026, rng.choice([2, 7]), rng.randrange(1, 20), rng.randrange(24), tzinfo=UTC)
    times_s = [int(start.timestamp())]
    for number in range(1, ROUND_COUNT):
        is_slow = number in OUTAGE_ROUNDS or number == RECONNECTION_ROUND
        times_s.append(times_s[-1] + (rng.randrange(_HOUR_S + 60, 2 * _HOUR_S) if is_slow else LIVE_INTERVAL_S))
    return times_s


def create_senders(times_s: list[int], rng: random.Random) -> dict[str, Sender]:
    start_s = times_s[0]
    stopped_s = start_s - rng.randrange(_HOUR_S, 30 * _DAY_S)
    visits_s = [start_s - rng.randrange(_HOUR_S, _DAY_S), times_s[OUTAGE_ROUNDS.start] - 600, times_s[-3]]
    boot_s = start_s - (start_s - rng.randrange(3 * _DAY_S)) // 1000  # Its `millis()` now reads as a recent Unix time.

    def format_last_visit(time_s: int) -> str:
        return format_with_offset(max(visit_s for visit_s in visits_s if visit_s <= time_s))

    senders = [
        BufferingSender("buffer-text", format_with_offset, rng),
        BufferingSender("buffer-seconds", int, rng),
        BufferingSender("buffer-milliseconds", lambda time_s: time_s * 1000, rng),
        BufferingSender("buffer-local", format_local, rng),
        Logger("logger-text", format_with_offset, rng, is_bulk=False),
        Logger("logger-bulk", int, rng, is_bulk=True),
        Forecaster("forecast-text", format_with_offset, rng),
        Forecaster("forecast-seconds", int, rng),
        SlowMeter("slow-meter", format_with_offset, rng),
        Poller("poller", int, rng),
        Sender("uptime", lambda time_s: (time_s - boot_s) * 1000, rng),
        Sender("stopped-clock", lambda _: format_with_offset(stopped_s), rng),
        Sender("last-seen", format_last_visit, rng),
        Sender("local-marked-z", format_local_as_utc, rng),
    ]
    return {sender.device: sender for sender in senders}
