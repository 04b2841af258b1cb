"""Generate the reference lake: 50 devices that each send 5 readings a minute, or 131 million readings a year.

    python benchmarks/support/reference_lake.py FOLDER [--days 365] [--days-per-file 10] [--no-minutes]
        [--arrival-order]

The rows look like those of a mapping: times in milliseconds with some jitter, values with one decimal that follow the
time of day, and a time of receipt. They end at the last midnight (UTC), and are written with the lake's own API.

One file's rows are in memory at a time, which takes about 50 MB for each day.
"""

import argparse
import math
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np
import numpy.typing as npt
import pyarrow as pa

import lake
from lake.tables.aggregate import partials_from

DEVICES = tuple(f"d{number:02}" for number in range(50))
NAMES = ("battery", "humidity", "power", "pressure", "temperature")
_MINUTES_PER_DAY = 1440
SERIES = len(DEVICES) * len(NAMES)
READINGS_PER_DAY = SERIES * _MINUTES_PER_DAY

_MINUTE_MS = 60_000
_DAY_MS = _MINUTES_PER_DAY * _MINUTE_MS
_DEVICE_SPACING_MS = 1100
"""The devices send one after another within each minute."""
_FIRST_EPOCH = 813_000_000_000_000_001
_TIMESTAMP = pa.timestamp("us", tz="UTC")

_Integers = npt.NDArray[np.int64]


def _today() -> int:
    return int(time.time()) * 1000 // _DAY_MS


@dataclass(frozen=True, slots=True)
class ReferenceLake:
    """The shape of a reference lake. Equal shapes have equal rows.

    Attributes:
        days: The number of days with readings.
        days_per_file: The number of days in each transaction, and so in each file.
        has_minutes: Whether `readings_1m` is written too.
        is_sorted: Whether files are sorted by device and time, as after compaction, or by time, as workers write them.
        end_day: The day after the last reading, counted from 1970.
        interval_ms: The time between a device's messages. A "day" is always 1,440 of them.
    """

    days: int = 365
    days_per_file: int = 10
    has_minutes: bool = True
    is_sorted: bool = True
    end_day: int = field(default_factory=_today)
    interval_ms: int = _MINUTE_MS

    def write(self, directory: Path) -> None:
        """Write the rows to the lake in `directory`, which is created if necessary."""
        with lake.open(directory, create=True) as here:
            for day in range(0, self.days, self.days_per_file):
                rows = self.readings(day, min(self.days_per_file, self.days - day))
                minutes = {"readings_1m": partials_from(rows)} if self.has_minutes else {}
                here.commit({"readings": rows, **minutes})

    def readings(self, first_day: int, days: int) -> pa.Table:
        """Return the readings of `days` days. The lake's first day is 0."""
        minutes = days * _MINUTES_PER_DAY
        message = np.arange(len(DEVICES) * minutes)
        if self.is_sorted:
            device, minute = np.divmod(message, minutes)
        else:
            minute, device = np.divmod(message, len(DEVICES))
        minute += first_day * _MINUTES_PER_DAY
        random = np.random.default_rng(first_day)
        sent_ms = self.end_day * _DAY_MS + (minute - self.days * _MINUTES_PER_DAY) * self.interval_ms
        sent_ms += device * _DEVICE_SPACING_MS * self.interval_ms // _MINUTE_MS
        sent_ms += random.integers(0, 200, len(message))
        received_ms = sent_ms + random.integers(2, 500, len(message))
        row = np.tile(np.arange(len(NAMES), dtype=np.int32), len(message))
        return pa.table(
            {
                "ts": pa.array(_for_each_reading(sent_ms * 1000), _TIMESTAMP),
                "name": pa.DictionaryArray.from_arrays(row, NAMES),
                "value": _simulate_values(device, sent_ms, random),
                "device": pa.DictionaryArray.from_arrays(_for_each_reading(device).astype(np.int32), DEVICES),
                "epoch": _for_each_reading(_FIRST_EPOCH + device),
                "seq": _for_each_reading(minute + 1),
                "row": row,
                "function": pa.DictionaryArray.from_arrays(np.zeros_like(row), ["mapping-plant"]),
                "received_at": pa.array(_for_each_reading(received_ms * 1000), _TIMESTAMP),
            }
        )


def _for_each_reading(per_message: _Integers) -> _Integers:
    return np.repeat(per_message, len(NAMES))


def _simulate_values(device: _Integers, sent_ms: _Integers, random: np.random.Generator) -> npt.NDArray[np.float64]:
    """Return the values of all messages, each in the order of `NAMES`."""
    daily_wave = np.sin(sent_ms * (2 * math.pi / _DAY_MS) + device)

    def measure(mean: float, amplitude: float, noise: float) -> npt.NDArray[np.float64]:
        return np.round(mean + amplitude * daily_wave + random.normal(0, noise, len(device)), 1)

    values = {
        "battery": 100.0 - (sent_ms // _DAY_MS + device * 7) % 90,
        "humidity": measure(50, 10, 0.5),
        "power": measure(300, 200, 5),
        "pressure": measure(1013, 5, 0.1),
        "temperature": measure(20, 5, 0.1),
    }
    return np.stack([values[name] for name in NAMES], axis=1).ravel()


def main() -> int:
    """Write the lake that the command line describes."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--days", type=int, default=365)
    parser.add_argument("--days-per-file", type=int, default=10)
    parser.add_argument("--no-minutes", action="store_true", help="do not write readings_1m")
    parser.add_argument("--arrival-order", action="store_true", help="sort files by time, as workers write them")
    arguments = parser.parse_args()
    shape = ReferenceLake(
        arguments.days, arguments.days_per_file, not arguments.no_minutes, not arguments.arrival_order
    )
    shape.write(arguments.folder)
    print(f"{shape.days * READINGS_PER_DAY:,} readings in {arguments.folder}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
