"""Generate the history of a small plant, whose every reading follows from its device and its time.

    history = History(build_production_lines(2), days=400, end_s=int(time.time()))
    history.write(project / "edgewater-data" / "lake")

The files are those that a worker's commits would have left after compaction. Only their row counts go through the
compaction plan, so each row is written once. The transaction log and the Delta logs therefore stay short; see
`commit_history.py` for those of an old lake.

One file's rows are in memory at a time, which takes about 1 KB a row.
"""

import math
import zlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import numpy as np
import numpy.typing as npt
import pyarrow as pa

import lake
from lake.compaction.compaction_plan import FileStats, MergeLimits, choose_files_to_merge
from lake.maintenance.file_replacement import MaintenancePolicy
from lake.tables.aggregate import partials_from
from lake.user_transactions.new_lake import open_worker_lake

DAY_S = 86_400
COMMIT_INTERVAL_S = 300
"""This is the default of `commit_delay_max_s`, after which a worker with little traffic commits."""

_BYTES_PER_ROW = 16
_EPOCH = 813_000_000_000_000_001
_INSTALLED_S = 1_600_000_000
_STATES = np.array(["RUN", "BREAK", "RUN", "FAULT"])
_TIMESTAMP = pa.timestamp("us", tz="UTC")

Times = npt.NDArray[np.float64]
Period = tuple[int, int]
"""A start and an end in Unix seconds. The end is not included."""


@dataclass(frozen=True, slots=True)
class Sensor:
    """One series. `measure` returns its numbers or texts at the given Unix seconds.

    The history lacks the rows from `offline_from_s` on, so that a benchmark can deliver them late.
    """

    device: str
    name: str
    interval_s: int
    measure: Callable[[Times], npt.NDArray[np.generic]]
    is_text: bool = False
    offline_from_s: float = math.inf

    def list_messages(self, period: Period) -> npt.NDArray[np.int64]:
        """Return the numbers of the messages in the period. Message n is sent within a second after n intervals."""
        start_s, end_s = period
        last_s = min(end_s, self.offline_from_s)
        return np.arange(math.ceil(start_s / self.interval_s), math.ceil(last_s / self.interval_s))

    def build_rows(self, period: Period, row: int = 0) -> pa.Table:
        """Return the rows that a mapping would have stored. `row` is the reading's place in its message."""
        seq = self.list_messages(period)
        noise = _scramble(seq + zlib.crc32(self.device.encode()))
        sent_ms = seq * self.interval_s * 1000 + noise % 200
        received_ms = sent_ms + 2 + noise // 200 % 500

        return pa.table(
            {
                "ts": pa.array(sent_ms * 1000, _TIMESTAMP),
                "name": pa.repeat(self.name, len(seq)),
                "value": self.measure(sent_ms / 1000),
                "device": pa.repeat(self.device, len(seq)),
                "epoch": np.full(len(seq), _EPOCH),
                "seq": seq,
                "row": np.full(len(seq), row, np.int32),
                "function": pa.repeat("mapping-sensors", len(seq)),
                "received_at": pa.array(received_ms * 1000, _TIMESTAMP),
            }
        )


def _scramble(numbers: npt.NDArray[np.int64]) -> npt.NDArray[np.int64]:
    """Return a number that looks random for each number, so that no value depends on how history is cut into files."""
    mixed = numbers.astype(np.uint64) * np.uint64(0x9E37_79B9_7F4A_7C15)
    mixed = (mixed ^ (mixed >> np.uint64(31))) * np.uint64(0xBF58_476D_1CE4_E5B9)
    return (mixed >> np.uint64(33)).astype(np.int64)


def compute_kwh(meter: int, at_s: Times) -> Times:
    """Return a meter's total. Its power follows the time of day, and is always positive."""
    mean_kw = 2 + meter % 5
    daily_wave_s = 8000 * np.sin(at_s * math.tau / DAY_S + meter)
    return np.round((at_s - _INSTALLED_S + daily_wave_s) * mean_kw / 3600, 3)


def _compute_temperature(room: int, at_s: Times) -> Times:
    noise = _scramble(at_s.astype(np.int64) + room) % 5 / 10
    return np.round(20 + 5 * np.sin(at_s * math.tau / DAY_S + room) + noise, 1)


def _count_cycles(cycle_s: int, at_s: Times) -> Times:
    return (at_s - _INSTALLED_S) // cycle_s


def _compute_pump_state(at_s: Times) -> Times:
    return at_s // 1800 % 2


def _compute_press_state(at_s: Times) -> npt.NDArray[np.str_]:
    return _STATES[at_s.astype(np.int64) // 1800 % len(_STATES)]


def build_production_lines(lines: int) -> list[Sensor]:
    """Return ten series for each line, which send 5,856 readings a day.

    A line has three meters (`energy` each minute), three rooms (`temperature` every 5 minutes), a press (`parts` and
    `rejects` every 5 minutes, and the text `state` every half hour), and a pump (`running` every half hour).
    """
    sensors = []
    for number in range(3 * lines):
        sensors.append(Sensor(f"meter-{number:02}", "energy", 60, partial(compute_kwh, number)))
        sensors.append(Sensor(f"room-{number:02}", "temperature", 300, partial(_compute_temperature, number)))

    for number in range(lines):
        press = f"press-{number:02}"
        sensors.append(Sensor(press, "parts", 300, partial(_count_cycles, 31)))
        sensors.append(Sensor(press, "rejects", 300, partial(_count_cycles, 997)))
        sensors.append(Sensor(press, "state", 1800, _compute_press_state, is_text=True))
        sensors.append(Sensor(f"pump-{number:02}", "running", 1800, _compute_pump_state))
    return sensors


def plan_files(commits: int, rows_per_commit: int) -> list[list[range]]:
    """Return the commits that each file holds after compaction, counted from 0. The newest file comes last."""
    policy = MaintenancePolicy()
    limits = MergeLimits(policy.file_bytes, policy.file_rows)
    contents: dict[FileStats, list[range]] = {}

    def add_file(name: int, runs: list[range]) -> None:
        rows = sum(len(run) for run in runs) * rows_per_commit
        low_us = runs[0].start * COMMIT_INTERVAL_S * 1_000_000
        high_us = runs[-1].stop * COMMIT_INTERVAL_S * 1_000_000 - 1
        contents[FileStats(f"{name:09}", rows * _BYTES_PER_ROW, rows, low_us, high_us)] = runs

    for commit in range(commits):
        add_file(commit, [range(commit, commit + 1)])
        while inputs := choose_files_to_merge(contents, limits):
            add_file(commit, _join_runs([run for file in inputs for run in contents.pop(file)]))
    return list(contents.values())


def _join_runs(runs: list[range]) -> list[range]:
    joined: list[range] = []
    for run in sorted(runs, key=lambda run: run.start):
        if joined and joined[-1].stop == run.start:
            joined[-1] = range(joined[-1].start, run.stop)
        else:
            joined.append(run)
    return joined


@dataclass(frozen=True, slots=True)
class History:
    """The readings of `sensors` in the `days` before `end_s`, in Unix seconds.

    Without `has_minutes`, the lake is created as a worker does, so `readings_1m` is a view.
    """

    sensors: Sequence[Sensor]
    days: int
    end_s: int
    has_minutes: bool = True

    @property
    def start_s(self) -> int:
        """The time of the first reading, at the earliest."""
        return self.end_s - self.days * DAY_S

    def count_rows(self, period: Period | None = None, *, is_text: bool = False) -> int:
        """Return the number of rows of `readings`, or of `readings_text`, in a period or in all."""
        start_s, end_s = period or (self.start_s, self.end_s)
        stored = max(start_s, self.start_s), min(end_s, self.end_s)
        return sum(len(sensor.list_messages(stored)) for sensor in self.sensors if sensor.is_text == is_text)

    def build_rows(self, periods: Sequence[Period], *, is_text: bool = False) -> pa.Table:
        """Return the numbers or the texts of the periods, sorted by device and time as compaction sorts them."""
        parts = []
        names_by_device: dict[str, list[str]] = {}
        for sensor in self.sensors:
            earlier_names = names_by_device.setdefault(sensor.device, [])
            if sensor.is_text == is_text:
                parts += [sensor.build_rows(period, len(earlier_names)) for period in periods]
            earlier_names.append(sensor.name)
        return pa.concat_tables(parts).sort_by([("device", "ascending"), ("ts", "ascending")])

    def write(self, directory: Path) -> None:
        """Append the rows to the lake in `directory`, which is created if necessary."""
        commits = self.days * DAY_S // COMMIT_INTERVAL_S
        has_texts = any(sensor.is_text for sensor in self.sensors)
        if not self.has_minutes:
            open_worker_lake(directory).close()

        with lake.open(directory, create=True) as opened:
            for runs in plan_files(commits, math.ceil(self.count_rows() / commits)):
                periods = [(self._find_commit_time(run.start), self._find_commit_time(run.stop)) for run in runs]
                numbers = self.build_rows(periods)
                tables = {"readings": numbers}
                if self.has_minutes:
                    tables["readings_1m"] = partials_from(numbers)
                if has_texts:
                    tables["readings_text"] = self.build_rows(periods, is_text=True)
                opened.commit(tables)

    def _find_commit_time(self, commit: int) -> int:
        return self.start_s + commit * COMMIT_INTERVAL_S
