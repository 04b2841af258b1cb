"""A seeded simulation of counters of "today's use", with the faults that real inverters and water meters show."""

import random
from dataclasses import dataclass
from datetime import UTC, timedelta
from zoneinfo import ZoneInfo

from tests.support.data.simulated_meters import AUTUMN, STEP, ZONE, History, Meter, simulate_meter

STEPS_A_DAY = 96
_DIPS = ([0], [0.07], [0.93], [0.8, 0.4], [0.3, 0.3], [0.9, 0, 0, 0.85], [0.85, 0, 0.5, 0.53], [0.27, 0, 0, 0, 0.33])
"""The shares of the right value that a logger reports, if it averages the readings with zeros for the missing ones."""
_RESET_STEPS = ([0.13], [0.6], [0.93], [0.93, 0.07])
_SPIKE = 65_535


@dataclass(frozen=True)
class DailyMeter:
    """The counter restarts just after `reset_hour` in its `zone`. `load` and `every` are those of a `Meter`."""

    load: str = "house"
    faults: tuple[str, ...] = ()
    reset_hour: float = 0
    zone: str = ZONE
    every: int = 1
    modulus: float = float("inf")


def _count(meter, used):
    """Return the time and the right value of each reading, and the positions of the first ones after a reset."""
    readings, resets = [(min(used), 0.0)], []
    level = 0.0
    for number, (at, kwh) in enumerate(used.items(), 1):
        level = round((level + kwh) % meter.modulus, 3)
        if number % meter.every == 0:
            readings.append((at + STEP, level))

        local = (at + STEP).astimezone(ZoneInfo(meter.zone))
        hour = local.hour + local.minute / 60
        is_reset = hour == meter.reset_hour and not local.fold
        if is_reset and number < len(used):
            resets.append(len(readings))
        if is_reset or ("reboots" in meter.faults and hour == 12 and local.day % 3 == 0):
            level = 0.0
    return readings, resets


def _add_faults(faults, values, reset, chance):
    """Distort the `values` of the day that begins at the position `reset`."""

    def replace(first, wrong_values):
        values[first : first + len(wrong_values)] = wrong_values

    yesterday = values[reset - 1]
    morning, afternoon = reset + chance.randrange(32, 46), reset + chance.randrange(56, 76)
    if "resets in steps" in faults:
        replace(reset, [round(yesterday * share, 3) for share in chance.choice(_RESET_STEPS)])
    if "yesterday at dawn" in faults:
        replace(reset + 22, [yesterday])
    if "dips" in faults:
        shares = chance.choice(_DIPS)
        replace(afternoon, [round(value * share, 3) for value, share in zip(values[afternoon:], shares, strict=False)])
    if "hours of zeros" in faults:
        replace(morning, [0.0] * chance.randrange(17, 30))
    if "spikes" in faults:
        replace(morning, [value + _SPIKE for value in values[morning : morning + chance.choice([1, 1, 2, 8])]])
    if "steps back" in faults:
        replace(afternoon + 8, [max(0, round(values[afternoon + 7] - 0.1, 3))])


def simulate_daily_meter(meter, device, seed, start=AUTUMN, days=14):
    """Return the history from the local midnight `start`. The first day has no faults."""
    chance = random.Random(f"{seed} {device} faults")
    load = "house" if meter.load == "baths" else meter.load
    used = simulate_meter(Meter(load), device, seed, start, days).used
    if meter.load == "baths":
        for day in range(2, days, 3):
            midnight = (start + timedelta(day)).astimezone(UTC)
            used[midnight + STEP] += chance.choice([0, 10])
            used[midnight + 2 * STEP] += 30

    readings, resets = _count(meter, used)
    values = [value for _, value in readings]
    for reset in resets:
        if reset + STEPS_A_DAY - 4 < len(values):
            _add_faults(meter.faults, values, reset, chance)

    history = History(used=used)
    for (at, _), value in zip(readings, values, strict=True):
        if (
            "on change" not in meter.faults
            or at in (readings[0][0], readings[-1][0])
            or value != history.rows[-1]["value"]
        ):
            order = {"epoch": 1, "seq": len(history.rows), "row": 0}
            history.rows.append({"device": device, "name": "energy", "ts": at, "value": value, **order})
    return history
