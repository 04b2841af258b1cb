"""Generate the readings of a fleet whose devices each send ten readings at an interval, and check a lake against them.

Messages are numbered from 0 in the order of their times, and everything in a message follows from its number. The
interval is a minute by default, so that `readings_1m` has as many rows as `readings`.
"""

import math
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

import numpy as np
import numpy.typing as npt
import pyarrow as pa

import lake
from lake.commits import open_commits
from lake.tables.aggregate import partials_from
from lake.user_transactions.minute_switch import MinuteSwitch

NAMES = ("battery", "co2", "current", "flow", "humidity", "level", "power", "pressure", "temperature", "voltage")
_START_MS = 1_767_225_600_000
_MINUTE_MS = 60_000
_DAY_MS = 86_400_000
_EPOCH = 813_000_000_000_000_001
_MESSAGES_AT_ONCE = 100_000
_TIMESTAMP = pa.timestamp("us", tz="UTC")
_SUMS = """SELECT device, {count}::BIGINT, sum(round({value} * 10))::BIGINT FROM {table}
    WHERE device BETWEEN '{first}' AND '{last}' GROUP BY device ORDER BY device"""
_MERGED_MESSAGES_MAX = 1_000_000
"""Merging the minutes and hours of all messages of a long run would take longer than the run."""

Integers = npt.NDArray[np.int64]


def _scramble(numbers: Integers) -> Integers:
    """Return a number that looks random for each number."""
    mixed = numbers.astype(np.uint64) * np.uint64(0x9E37_79B9_7F4A_7C15)
    mixed = (mixed ^ (mixed >> np.uint64(31))) * np.uint64(0xBF58_476D_1CE4_E5B9)
    return (mixed >> np.uint64(33)).astype(np.int64)


@dataclass(frozen=True)
class SlowFleet:
    """The devices take turns to send, evenly spread over each interval."""

    devices: int
    interval_ms: int = _MINUTE_MS
    start_ms: int = _START_MS

    @cached_property
    def device_names(self) -> list[str]:
        return [f"device-{number:07}" for number in range(self.devices)]

    @cached_property
    def _device_array(self) -> pa.Array:
        return pa.array(self.device_names)

    def compute_times_ms(self, messages: Integers) -> Integers:
        """Return the Unix time of each message."""
        return self.start_ms + messages * self.interval_ms // self.devices + _scramble(messages) % 200

    def compute_values(self, messages: Integers) -> npt.NDArray[np.float64]:
        """Return a row of values for each message. They have one decimal, and follow the time of day with noise."""
        places = np.arange(len(NAMES))
        daily_wave = np.sin(self.compute_times_ms(messages) * (math.tau / _DAY_MS) + messages % self.devices)
        noise = _scramble(messages[:, None] * len(NAMES) + places) % 20 / 10
        return np.round((20 + 5 * daily_wave[:, None]) * (places + 1) + noise, 1)

    def _build_rows(self, messages: Integers) -> pa.Table:
        """Return the rows that a worker would write to `readings` for these messages."""
        turn, device = np.divmod(np.repeat(messages, len(NAMES)), self.devices)
        sent_ms = self.compute_times_ms(messages)
        received_ms = sent_ms + 2 + _scramble(sent_ms) % 500
        place = np.tile(np.arange(len(NAMES), dtype=np.int32), len(messages))
        return pa.table(
            {
                "ts": pa.array(np.repeat(sent_ms * 1000, len(NAMES)), _TIMESTAMP),
                "name": pa.DictionaryArray.from_arrays(place, NAMES),
                "value": self.compute_values(messages).ravel(),
                "device": self._device_array.take(device).dictionary_encode(),
                "epoch": _EPOCH + device,
                "seq": turn + 1,
                "row": place,
                "function": pa.DictionaryArray.from_arrays(np.zeros_like(place), ["sensors"]),
                "received_at": pa.array(np.repeat(received_ms * 1000, len(NAMES)), _TIMESTAMP),
            }
        )

    def build_appends(self, messages: Integers, *, has_minutes: bool) -> dict[str, pa.Table]:
        """Return a worker's transaction for these messages. Without `has_minutes`, `readings_1m` is a view."""
        rows = self._build_rows(messages)
        return {"readings": rows, "readings_1m": partials_from(rows)} if has_minutes else {"readings": rows}

    def write_history(self, directory: Path, messages: int, *, has_minutes: bool) -> None:
        """Fill a new lake with the first `messages` messages, in one file for each table, and maintain it."""
        with open_commits(directory, create=True) as commits:
            if not has_minutes and not commits.snapshot().minutes_are_view:
                MinuteSwitch(commits).switch(to_view=True)
            commits.write(self.build_appends(np.arange(messages), has_minutes=has_minutes))
            lake.Lake(commits).maintain()

    def check(self, directory: Path, messages: int) -> None:
        """Exit unless readings, minutes and hours have each device's count and sum of the first `messages` messages.

        In a large lake, the merged minutes and hours are checked only for the first devices, and the partial minutes
        for all.
        """
        counts = np.zeros(self.devices, np.int64)
        tenths = np.zeros(self.devices, np.int64)
        for first in range(0, messages, _MESSAGES_AT_ONCE):
            numbers = np.arange(first, min(first + _MESSAGES_AT_ONCE, messages))
            np.add.at(counts, numbers % self.devices, len(NAMES))
            np.add.at(tenths, numbers % self.devices, np.rint(self.compute_values(numbers) * 10).sum(1).astype(int))

        senders = min(self.devices, messages)
        merged = min(senders, math.ceil(self.devices * _MERGED_MESSAGES_MAX / messages))
        checks = {"readings": senders, "readings_1m_partials": senders, "readings_1m": merged, "readings_1h": merged}
        with lake.open(directory) as opened:
            for table, devices in checks.items():
                names = self.device_names[:devices]
                count, value = ("count(*)", "value") if table == "readings" else ('sum("count")', '"sum"')
                sql = _SUMS.format(count=count, value=value, table=table, first=names[0], last=names[-1])
                stored = [column.to_pylist() for column in opened.query(sql).arrow().columns]
                if stored != [names, counts[:devices].tolist(), tenths[:devices].tolist()]:
                    raise SystemExit(f"WRONG: {table} in {directory.name} differs from the readings that were sent")
