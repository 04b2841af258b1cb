"""A seeded simulation of energy meters whose real consumption is known, and which report it as real devices do."""

import math
import random
from collections import Counter
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pyarrow as pa

ZONE = "Europe/Berlin"
STEP = timedelta(minutes=15)
SPRING = datetime(2026, 3, 22, tzinfo=ZoneInfo(ZONE))
AUTUMN = datetime(2026, 10, 18, tzinfo=ZoneInfo(ZONE))
"""Both are a week before the clocks change."""
SCHEMA = pa.schema(
    {
        "device": pa.string(),
        "name": pa.string(),
        "ts": pa.timestamp("us", "UTC"),
        "value": pa.float64(),
        "text": pa.string(),
        "epoch": pa.int64(),
        "seq": pa.int64(),
        "row": pa.int32(),
    }
)
_GLITCH_CHANCE = 0.006


@dataclass(frozen=True)
class Meter:
    """`load` is sun, house, wallbox or standby (a wallbox that also meters itself). `every` counts STEPs."""

    load: str = "house"
    faults: tuple[str, ...] = ()
    level: float = 12_000.0
    every: int = 1
    resets_daily: bool = False
    modulus: float = math.inf


@dataclass
class History:
    """The rows that a meter has sent, and the kWh that were really used in the STEP from each time."""

    rows: list[dict] = field(default_factory=list)
    used: dict[datetime, float] = field(default_factory=dict)

    def sum_by(self, key):
        """Add up the real use by `key` of the local time."""
        sums = Counter()
        for at, kwh in self.used.items():
            sums[key(at.astimezone(ZoneInfo(ZONE)))] += kwh
        return sums


def _simulate_use(load, start, days, chance):
    at = start.astimezone(UTC)
    while at < start + timedelta(days):
        local = at.astimezone(start.tzinfo)
        hour = local.hour + local.minute / 60
        if hour == 0:
            weather = chance.uniform(0.1, 1)
            plugged_at = chance.uniform(0, 19)
            charging_hours = chance.uniform(0.5, 4)

        charged = 2.75 * max(0, min(1, 4 * (hour - plugged_at), 4 * (plugged_at + charging_hours - hour)))
        loads = {
            "sun": max(0, math.sin((hour - 6) / 12 * math.pi)) * weather,
            "house": 0.03 + chance.expovariate(5),
            "wallbox": charged,
            "standby": charged + 0.001,
        }
        yield at, round(loads[load], 3)
        at += STEP


def _distort(meter, level, used, day, chance):
    """Return the values that the meter sends at one time, in order."""
    faults = meter.faults
    if "outage" in faults and 2.4 < day < 6.6:
        return []
    if "nights of zeros" in faults and not used:
        return [0.0]
    if "long dip" in faults and 8.3 < day < 8.8:
        return [0.1]
    if "long spike" in faults and 9.5 < day < 9.53:
        return [level + 65_535]
    if "slow return" in faults and 4.5 <= day < 4.6:
        return [round(level * (day - 4.5) * 10, 3)]  # The meters of a sum come back one by one.
    if "missing part" in faults and 2.2 < day < 3.7:
        return [round(level - meter.level / 8, 3)]
    if "averaged zeros" in faults and day > 1 and day % 0.875 < 0.03:
        return [round(level * chance.randrange(15) / 15, 3)]  # A logger averages 15 samples, some of which are 0.
    if "steps back" in faults and chance.random() < 0.1:
        return [round(level - used - 0.01, 3)]

    glitches = {
        "zeros": [0.0],
        "stale totals": [round(level * 0.91, 3)],
        "spikes": [level + 65_535],
        "unavailable": ["unavailable"],
        "equal times": [level + 500, level],
    }
    for fault, values in glitches.items():
        if fault in faults and chance.random() < _GLITCH_CHANCE:
            return values
    return [level]


def simulate_meter(meter, device, seed, start=AUTUMN, days=14):
    """Return the history from the local midnight `start`. The first and the last reading are right."""
    chance = random.Random(f"{seed} {device}")
    history = History(used=dict(_simulate_use(meter.load, start, days, chance)))

    def send(at, value):
        column = "text" if isinstance(value, str) else "value"
        order = {"epoch": 1, "seq": len(history.rows), "row": 0}
        history.rows.append({"device": device, "name": "energy", "ts": at, column: value, **order})

    level = meter.level
    send(start.astimezone(UTC), level)
    for number, (at, used) in enumerate(history.used.items(), 1):
        now = at + STEP
        level = round(math.fmod(level + used, meter.modulus), 3)
        if number == len(history.used):
            send(now, level)
        elif number % meter.every == 0:
            for value in _distort(meter, level, used, number / 96, chance):
                if "on change" not in meter.faults or value != history.rows[-1].get("value"):
                    send(now, value)

        is_midnight = now.astimezone(start.tzinfo).time() == start.time()
        if (meter.resets_daily and is_midnight) or ("restart" in meter.faults and number == 10.5 * 96):
            level = 0.0
    return history


def to_table(histories):
    return pa.Table.from_pylist([row for history in histories for row in history.rows], SCHEMA)
