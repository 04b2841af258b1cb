"""Give a lake the transaction log and the Delta logs of many days, and measure what they cost.

The plant's settings allow about 6,600 commits a day: 288 of the worker, 288 of each of two steps, and 1,440 of
each of four stored tables. That is 2.4 million a year, which would take hours to repeat. So this is simulated, with
real commits and a manual clock:

- The worker commits one room's readings every `stride_s`, which ages the Delta logs. Maintenance follows every 60th.
- Three stored tables commit their progress each minute, but only in the last days. The transaction log remembers
  commits for `staging_expires_after` records, so earlier ones would leave nothing but higher numbers.

The Delta logs are cleaned by the times of their files, so those are set to the manual clock too.
"""

import json
import os
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from benchmarks.support.history import DAY_S, History, build_production_lines
from benchmarks.support.measure import run_measured
from benchmarks.support.plant_commands import count_readings, repeat_command
from benchmarks.support.plant_site import Measurements, check, run_command
from benchmarks.support.site_project import Project
from edgewater.system.clock import ManualClock
from lake.commits import Commits, open_commits
from lake.maintenance.scheduler import Maintenance
from lake.tables.aggregate import partials_from
from lake.tables.staging import PositionUpdate
from tests.support.data.data_files import DATA_FILES

_STORED_TABLES = ("first", "second", "third")
_REFRESH_INTERVAL_S = 60
_COMMITS_BETWEEN_MAINTENANCE = 60
_STATE = bytes(400)
"""A job's state and a table's progress have about this size."""
_ROOM = [sensor for sensor in build_production_lines(1) if sensor.device == "room-00"]
_REPETITIONS = 100
_OPEN = f"""
import lake
for _ in range({_REPETITIONS}):
    with lake.open("edgewater-data") as opened:
        rows = opened.snapshot().rows("readings")
print(rows)
"""
_COMMIT = f"""
import datetime, lake
with lake.open("edgewater-data") as opened:
    for _ in range({_REPETITIONS}):
        with opened.transaction() as change:
            row = dict(ts=datetime.datetime.now(datetime.UTC), device="room-00", name="temperature", value=20.0)
            change.append("readings", [row])
"""


@dataclass(frozen=True, slots=True)
class CommitHistory:
    """The commits of `days` days, in the last `busy_days` of which the stored tables commit too."""

    days: int
    stride_s: int
    busy_days: float

    def count_readings(self) -> int:
        """Return the number of rows that the worker commits."""
        return History(_ROOM, self.days, 0).count_rows()

    def write(self, directory: Path) -> None:
        """Create the lake in `directory`. Its last commit is made at about the time of this call."""
        history = History(_ROOM, self.days, int(time.time()))
        clock = ManualClock(history.start_s * 1_000_000)
        busy_from_s = history.end_s - self.busy_days * DAY_S

        with open_commits(directory, create=True, clock=clock) as commits:
            maintenance = Maintenance(commits)
            for number, start_s in enumerate(range(history.start_s, history.end_s, self.stride_s), start=1):
                end_s = min(start_s + self.stride_s, history.end_s)
                for now_s in range(start_s, end_s, _REFRESH_INTERVAL_S):
                    for table in _STORED_TABLES if now_s >= busy_from_s else ():
                        commits.write({}, [_advance_position(commits, f"{table}/progress")])
                    clock.advance(_REFRESH_INTERVAL_S)

                rows = history.build_rows([(start_s, end_s)])
                tables = {"readings": rows, "readings_1m": partials_from(rows)}
                commits.write(tables, [_advance_position(commits, "worker/progress")])
                _backdate_delta_logs(directory, clock.time_us() * 1000)
                if number % _COMMITS_BETWEEN_MAINTENANCE == 0 or end_s == history.end_s:
                    while maintenance.step():
                        pass


def _advance_position(commits: Commits, job: str) -> PositionUpdate:
    position = commits.read_position(job, 0)
    return PositionUpdate(
        job=job,
        partition=0,
        origin_transaction=position.transaction,
        offset=position.offset + 1,
        topic_id="",
        last_record_crc=None,
        state=_STATE,
    )


def _backdate_delta_logs(directory: Path, now_ns: int) -> None:
    for path in directory.glob("tables/*/_delta_log/*"):
        if path.stat().st_mtime_ns > now_ns:
            os.utime(path, ns=(now_ns, now_ns))


def describe_logs(directory: Path) -> str:
    """Return how many records and versions a lake has had, and what is on its disk."""
    with open_commits(directory) as commits:
        records = commits.coordinator.read_state(lambda log_state: log_state.number)
        versions = sum(commits.snapshot().versions.values())

    sizes = []
    for name, pattern in {
        "transaction log": "transactions/**/*.json",
        "Delta logs": "tables/*/_delta_log/*",
        "data": f"tables/*/{DATA_FILES}",
    }.items():
        files = list(directory.glob(pattern))
        sizes.append(f"{name} {len(files):,} files, {sum(path.stat().st_size for path in files) / 1e6:.2f} MB")
    return f"{records:,} records and {versions:,} Delta versions so far; " + "; ".join(sizes)


def measure_logs(project: Project, readings: int) -> Measurements:
    """Measure the actions that read or write the logs, in a project whose lake has that many readings."""
    environment = {**os.environ, "PYTHONPATH": str(project.source)}
    (rows,), cost = run_measured([sys.executable, "-P", "-c", _OPEN], project.folder, environment)
    check("opening", int(rows), readings)
    yield f"old logs: opening the lake {_REPETITIONS} times", cost

    (line,), cost = repeat_command(project, "query", "--format", "json", "SELECT count(value) AS n FROM readings")
    check("the query", json.loads(line)["n"], readings)
    yield "old logs: a query", cost

    _, cost = run_measured([sys.executable, "-P", "-c", _COMMIT], project.folder, environment)
    yield f"old logs: {_REPETITIONS} commits", cost

    _, cost = run_command(project, "lake", "maintain", "--once")
    yield "old logs: maintenance", cost

    (project.data / "run").mkdir()  # A backup is refused without this trace of `edgewater up`.
    _, cost = run_command(project, "backup", "backups")
    (backup,) = project.folder.glob("backups/*/lake")
    check("the backup", count_readings(backup), readings + _REPETITIONS)
    yield "old logs: a backup", cost
