"""What the site's devices measured, and the answers that follow from it. This module does not import the product.

All numbers are multiples of a quarter, so their sums are exact in any order.
"""

import bisect
import random
from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator
from datetime import UTC, date, datetime, time, timedelta
from itertools import groupby, pairwise
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

ZONE = ZoneInfo("Europe/Berlin")
DAY = timedelta(days=1)
HOUR = timedelta(hours=1)
BATCH_PERIOD = 12 * HOUR
"""Devices send what they have collected this often, which keeps the number of messages small."""

GATEWAY, BOILER, PRESS, ROOM = "gw-1", "boiler-1", "press-1", "room-1"
METERS = ("gw-1~meter-1", "gw-1~meter-2")
INVERTER = "gw-1~inverter"
"""It sends its lifetime total and its daily counter, both in Wh, with the glitches of real inverters."""
YIELDS = {"yield_total": "never", "yield_today": "daily"}
"""The inverter's readings, and when each restarts."""
REPLACEMENT_AGE = 20
"""In the night that began the day so many days ago, the inverter was replaced, and its total fell."""
IMPORTED = ("cellar", "tank")
"""The cellar's file was imported in the first days, and the tank's a few days ago."""
TOO_HOT = 90.0
TOO_COLD = 10.0
"""The room has been colder than this for its last three readings, so that alarm is open."""
OUTAGE_AGES = (130, 12)
"""So many days ago the gateway lost its link for OUTAGE, and then delivered its backlog."""
OUTAGE = 3 * DAY
HOT_AGES = (360, 180, 33, 11, 0)
"""The boiler was too hot for a few hours in the day that ended so many days ago."""

_STATES = ("RUN", "RUN", "RUN", "FAULT", "BREAK")
_DAYLIGHT = (time(6), time(20))
_GLITCH_TIME = time(11)
_GLITCHES = ((0,), (), (0.5, 0, 0), (), (200,), ())
"""For the days in turn, the factors by which the inverter's first readings after _GLITCH_TIME are wrong."""
_EPOCH = datetime.fromtimestamp(0, UTC)


class Reading(NamedTuple):
    device: str
    name: str
    ts: datetime
    value: Any
    received_at: datetime


class Summary(NamedTuple):
    count: int
    sum: float
    min: float
    max: float


def start_of(day: date) -> datetime:
    """Return the midnight at which `day` begins at the site, in UTC."""
    return datetime.combine(day, time(), ZONE).astimezone(UTC)


def day_of(moment: datetime) -> date:
    return moment.astimezone(ZONE).date()


def round_down(moment: datetime, period: timedelta) -> datetime:
    return moment - (moment - _EPOCH) % period


def summarize(readings: Iterable[Reading], key: Callable[[Reading], Hashable]) -> dict[Any, Summary]:
    """Group numeric readings by `key`."""
    groups = defaultdict(list)
    for reading in readings:
        groups[key(reading)].append(reading.value)
    return {group: Summary(len(values), sum(values), min(values), max(values)) for group, values in groups.items()}


class Truth:
    """The history of `days` up to `end`, with a value of each series every `interval`."""

    def __init__(self, end: datetime, days: int, interval: timedelta, seed: int) -> None:
        self.start, self.end, self.interval = end - days * DAY, end, interval
        self.today = day_of(end)
        self.tariff_day = (self.today.replace(day=1) - DAY).replace(day=15)
        """The prices rose in the middle of last month."""
        self.series: dict[tuple[str, str], list[Reading]] = defaultdict(list)
        """The readings of each device and name in the order of time, whether or not they have expired."""
        self.vibration: list[Reading] = []
        """The column `rms` of the press's own stream."""
        self.daily_yields: dict[date, float] = defaultdict(float)
        """What the inverter really produced on each day."""

        self._random = random.Random(seed)
        self._add_meters()
        self._add_boiler()
        self._add_press()
        self._add_room()
        self._add_imported("cellar", "humidity", self.start, self.start + 2 * DAY)
        self._add_imported("tank", "level", end - 9 * DAY, end - 6 * DAY)
        self._add_inverter()
        self._add_heat()
        self.series = dict(self.series)

    @property
    def devices(self) -> list[str]:
        return sorted({device for device, _ in self.series})

    def select(
        self, device: str = "", name: str = "", start: datetime | None = None, end: datetime | None = None
    ) -> list[Reading]:
        """Return the numbers and texts from `start` up to, but not at, `end`."""
        return [
            reading
            for key, readings in self.series.items()
            if device in ("", key[0]) and name in ("", key[1])
            for reading in readings
            if (start is None or start <= reading.ts) and (end is None or reading.ts < end)
        ]

    def numbers(self, **selection: Any) -> list[Reading]:
        """Return the part of `select()` that belongs in the table `readings`."""
        return [reading for reading in self.select(**selection) if not isinstance(reading.value, str)]

    def latest(self) -> dict[tuple[str, str], Reading]:
        return {key: readings[-1] for key, readings in self.series.items()}

    def increase(self, device: str, name: str, start: datetime, end: datetime) -> float:
        """Return what a counter has counted in a period, if it rises evenly between its readings."""
        return self._interpolate(device, name, end) - self._interpolate(device, name, start)

    def compute_cost(self, meter: str, start: datetime, end: datetime) -> float:
        """Return what a meter's energy has cost in a period of whole hours."""
        cost = 0.0
        for number in range((end - start) // HOUR):
            hour = start + number * HOUR
            day_price, night_price = (0.34, 0.24) if day_of(hour) >= self.tariff_day else (0.30, 0.20)
            price = day_price if 6 <= hour.astimezone(ZONE).hour < 22 else night_price
            cost += price * self.increase(meter, "energy", hour, hour + HOUR)
        return cost

    def hours_in_states(self, start: datetime, end: datetime) -> Counter[str]:
        """Return how long the press was in each state. Its last state holds."""
        readings = self.series[PRESS, "state"]
        hours: Counter[str] = Counter()
        for reading, following in pairwise([*readings, readings[-1]._replace(ts=max(end, self.end))]):
            overlap = min(following.ts, end) - max(reading.ts, start)
            if overlap > timedelta():
                hours[reading.value] += overlap / HOUR
        return hours

    def hot_periods(self) -> list[tuple[datetime, datetime]]:
        """Return when the boiler got too hot, and when it had cooled down."""
        changes = [
            after.ts
            for before, after in pairwise(self.series[BOILER, "temperature"])
            if (before.value > TOO_HOT) != (after.value > TOO_HOT)
        ]
        return list(zip(changes[::2], changes[1::2], strict=True))

    def _interpolate(self, device: str, name: str, moment: datetime) -> float:
        readings = self.series[device, name]
        index = bisect.bisect_right(readings, moment, key=lambda reading: reading.ts)
        if index in (0, len(readings)):
            return readings[max(index - 1, 0)].value
        before, after = readings[index - 1], readings[index]
        return before.value + (after.value - before.value) * ((moment - before.ts) / (after.ts - before.ts))

    def _list_times(self, offset_s: int) -> Iterator[datetime]:
        moment = round_down(self.start, self.interval) + self.interval + timedelta(seconds=offset_s)
        while moment < self.end:
            yield moment
            moment += self.interval

    def _draw(self, lowest: float, highest: float) -> float:
        return self._random.randint(int(4 * lowest), int(4 * highest)) / 4

    def _find_arrival(self, device: str, ts: datetime) -> datetime:
        if device.startswith(GATEWAY):
            for age in OUTAGE_AGES:
                lost_at = round_down(self.end - age * DAY, BATCH_PERIOD)
                if lost_at <= ts < lost_at + OUTAGE:
                    return lost_at + OUTAGE
        return min(round_down(ts, BATCH_PERIOD) + BATCH_PERIOD, self.end)

    def _add(self, device: str, name: str, ts: datetime, value: float | str) -> None:
        self.series[device, name].append(Reading(device, name, ts, value, self._find_arrival(device, ts)))

    def _add_meters(self) -> None:
        totals = dict(zip(METERS, (48_000.0, 700.0), strict=True))
        for ts in self._list_times(7):
            self._add(GATEWAY, "signal", ts, self._draw(-90, -60))
            for meter in METERS:
                totals[meter] += self._draw(1, 3)
                self._add(meter, "energy", ts, totals[meter])

    def _add_heat(self) -> None:
        """Give the first heat pump a heat meter. The other has none."""
        total = 9_000.0
        for ts in self._list_times(7):
            total += self._draw(4, 10)
            self._add(METERS[0], "heat", ts, total)

    def _add_inverter(self) -> None:
        total = 31_000_000.0
        for day, moments in groupby(self._list_times(13), day_of):
            times = list(moments)
            if day == self.today - REPLACEMENT_AGE * DAY:
                total = 2_000_000.0  # The other inverter was not new.

            # A glitch can be told from a change only with readings on both sides of it.
            is_surrounded = day_of(self.start) + DAY < day < self.today
            glitch = _GLITCHES[day.toordinal() % len(_GLITCHES)] if is_surrounded else ()
            late_times = [ts for ts in times if ts.astimezone(ZONE).time() >= _GLITCH_TIME]
            factors = dict(zip(late_times, glitch, strict=False))

            for ts in times:
                is_light = _DAYLIGHT[0] <= ts.astimezone(ZONE).time() < _DAYLIGHT[1]
                is_first = (INVERTER, "yield_total") not in self.series
                produced = self._draw(400, 900) if is_light and not is_first else 0
                total += produced
                self.daily_yields[day] += produced
                self._add(INVERTER, "yield_total", ts, total * factors.get(ts, 1))
                self._add(INVERTER, "yield_today", ts, self.daily_yields[day] * factors.get(ts, 1))

    def _add_boiler(self) -> None:
        hot_starts = [self.end - age * DAY - 20 * HOUR for age in HOT_AGES]
        hot_duration = max(2 * self.interval, HOUR)
        for ts in self._list_times(19):
            is_hot = any(start <= ts < start + hot_duration for start in hot_starts)
            self._add(BOILER, "temperature", ts, self._draw(92, 99) if is_hot else self._draw(55, 75))

    def _add_press(self) -> None:
        parts = rejects = 0.0
        state = "RUN"
        for ts in self._list_times(31):
            if state == "RUN":
                parts += self._random.randint(40, 60)
                rejects += self._random.randint(0, 2)
            if self._random.random() < 0.3:
                state = self._random.choice(_STATES)

            self._add(PRESS, "parts", ts, parts)
            self._add(PRESS, "rejects", ts, rejects)
            self._add(PRESS, "state", ts, state)
            self.vibration.append(Reading(PRESS, "rms", ts, self._draw(1, 5), self._find_arrival(PRESS, ts)))

    def _add_room(self) -> None:
        for ts in self._list_times(43):
            is_cold = ts >= self.end - 3 * self.interval
            self._add(ROOM, "temperature", ts, self._draw(4, 8) if is_cold else self._draw(18, 24))

    def _add_imported(self, device: str, name: str, start: datetime, end: datetime) -> None:
        """Add the content of a file that is imported at `end`."""
        for ts in self._list_times(0):
            if start <= ts < end:
                self.series[device, name].append(Reading(device, name, ts, self._draw(30, 70), end))
