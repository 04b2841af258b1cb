"""Generate the lake of a large fleet for benchmarks, using the lake's own writer.

Every device has one reading per INTERVAL_S over the same period. OLD of them also have two readings per minute for the
previous year. Large transactions give a few files sorted by device, as after compaction. ROWS_AT_ONCE readings and
their aggregates are in memory at a time.
"""

import math
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pyarrow as pa

import lake
from lake.tables.aggregate import partials_from

START_S = 1_790_000_040
"""When the fleet began to send: a whole minute."""
INTERVAL_S = 10
OLD = 5
OLD_NAMES = ("humidity", "temperature")
ROWS_AT_ONCE = 4_000_000
_DAY_S = 86_400
_EPOCH = 813_000_000_000_000_001


@dataclass(frozen=True, slots=True)
class Fleet:
    """So many `devices`, each with so many readings (`each`) every INTERVAL_S, and the first OLD with `days` before."""

    devices: int
    each: int
    days: int = 365

    @property
    def readings(self) -> int:
        """Of all devices."""
        return self.devices * self.each + OLD * len(OLD_NAMES) * self.days * 1440

    @staticmethod
    def name(number: int) -> str:
        """Of a device; the old ones are 0 to OLD - 1."""
        return f"device-{number:05}"


def make_fleet(directory: Path, fleet: Fleet) -> None:
    """Write it into the lake in `directory`, which is made."""
    with lake.open(directory, create=True) as here:
        for rows in _rows(fleet):
            here.commit({"readings": rows, "readings_1m": partials_from(rows)})


def _rows(fleet: Fleet) -> Iterator[pa.Table]:
    days = max(1, min(fleet.days, ROWS_AT_ONCE // (OLD * len(OLD_NAMES) * 1440)))
    for first in range(0, fleet.days, days):
        count = min(days, fleet.days - first) * 1440
        for name in OLD_NAMES:
            yield _readings(fleet, range(OLD), START_S - (fleet.days - first) * _DAY_S, 60, count, name)
    # Whole minutes, so that each has one partial row.
    minute = 60 // INTERVAL_S
    slots = max(minute, ROWS_AT_ONCE // fleet.devices // minute * minute)
    for first in range(0, fleet.each, slots):
        count = min(slots, fleet.each - first)
        start_s = START_S + first * INTERVAL_S
        yield _readings(fleet, range(fleet.devices), start_s, INTERVAL_S, count, OLD_NAMES[-1])


def _readings(fleet: Fleet, devices: range, start_s: int, interval_s: int, each: int, name: str) -> pa.Table:
    count = len(devices) * each
    device, slot = np.divmod(np.arange(count), each)
    seconds = start_s + slot * interval_s
    random = np.random.default_rng(start_s)
    wave = np.sin(seconds * (2 * math.pi / _DAY_S) + device)
    return pa.table(
        {
            "ts": pa.array(seconds * 1_000_000, pa.timestamp("us", tz="UTC")),
            "name": pa.DictionaryArray.from_arrays(pa.array(np.zeros(count, np.int32)), [name]),
            "value": np.round(20 + 5 * wave + random.normal(0, 0.3, count), 1),
            "device": pa.DictionaryArray.from_arrays(
                pa.array(device.astype(np.int32)), [fleet.name(number) for number in devices]
            ),
            "epoch": np.full(count, _EPOCH + interval_s),
            "seq": seconds // 600,
            "row": (seconds % 600).astype(np.int32),
        }
    )
