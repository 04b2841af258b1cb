"""Check whether commits, queries and opening a lake stay fast over many small transactions with maintenance running.

    python benchmarks/lake_soak.py [--transactions 20000] [--rows 20] [--minutes 20] [--without] [--kept-s 60]
    python benchmarks/lake_soak.py --quick

One writer appends readings and aggregates while the worker's maintenance thread runs with its default time share. Every
tenth commit is followed by a commit to a young control lake, which separates machine noise from the lake's ageing.
`--without` disables maintenance. Snapshots are retained for only `--kept-s`, so that they expire during the run.

The run has ten phases, each with a new control lake and limited to a tenth of `--minutes`. Each phase prints commit p50
and p99, CPU per commit without maintenance, the control lake's figures, storage operations per commit without
deltalake's, file counts, and the times of two queries and of opening the lake. The summary compares the last phase with
the second, because the first is a warm-up.

The exit status is 1 unless the lake holds exactly what was committed.
"""

from __future__ import annotations

import argparse
import shutil
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial, wraps
from pathlib import Path
from typing import Any

import pyarrow as pa

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.support.measure import median, percentile, row
from edgewater.system.clock import SystemClock
from lake import identity
from lake.commits import open_commits
from lake.maintenance import file_deletion
from lake.maintenance.scheduler import Maintenance
from lake.stores.storage import DirectoryStorage
from lake.tables import delta
from lake.tables.aggregate import partials_from
from lake.transaction_log.log_state import LakeParameters
from stream_jobs.worker.maintenance_thread import MaintenanceThread

DEVICES = 10
START_US = 1_790_000_000_000_000
TENTHS = 10
CONTROL_EVERY = 10
UPKEEP = "upkeep"

_EXACT = (
    "SELECT count(*) AS rows, count(DISTINCT (seq, row)) AS identities, "
    "(SELECT sum(count)::BIGINT FROM readings_1m) AS counted FROM readings"
)
_ONE_DEVICE = "SELECT count(*), avg(value) FROM readings WHERE device = 'd3' AND seq <= 200"
_ALL_DEVICES = "SELECT device, sum(count)::BIGINT AS n, max(max) AS highest FROM readings_1m GROUP BY device"


@dataclass(frozen=True, slots=True)
class Tenth:
    """What was measured of a tenth of the run; times in milliseconds."""

    transactions: int
    p50: float
    p99: float
    cpu: float
    young_p50: float
    young_cpu: float
    operations: float
    live: int
    on_disk: int
    delta_log: int
    log: int
    one_device: float
    all_devices: float
    opening: float


def batch(seq: int, rows: int) -> pa.Table:
    """The readings of one transaction: `rows` seconds of one device."""
    begin = START_US + seq * rows * 1_000_000
    return pa.table(
        {
            "ts": pa.array([begin + i * 1_000_000 for i in range(rows)], pa.timestamp("us", tz="UTC")),
            "name": ["temperature"] * rows,
            "value": [20 + (seq * 7 + i) % 100 / 10 for i in range(rows)],
            "device": [f"d{seq % DEVICES}"] * rows,
            "epoch": [1] * rows,
            "seq": [seq] * rows,
            "row": pa.array(range(rows), pa.int32()),
        }
    )


class Operations:
    """Counts what is asked of directories by all threads but the upkeep's."""

    def __init__(self) -> None:
        self.count = 0
        for name in ("create", "read", "list", "size", "delete", "sync", "sync_files", "open_output"):
            setattr(DirectoryStorage, name, self._counted(getattr(DirectoryStorage, name)))

    def _counted(self, method: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(method)
        def counted(*arguments: Any) -> Any:
            self.count += threading.current_thread().name != UPKEEP
            return method(*arguments)

        return counted


@dataclass(slots=True)
class Commits:
    """What commits of one lake cost, in seconds."""

    latencies: list[float] = field(default_factory=list)
    cpu_s: float = 0.0
    operations: int = 0

    def make(self, here: lake.Lake, appends: Mapping[str, pa.Table], counted: Operations) -> None:
        """One more."""
        count = counted.count
        began = time.perf_counter()
        cpu_s = _cpu_s()
        here.commit(appends)
        self.latencies.append(time.perf_counter() - began)
        self.cpu_s += _cpu_s() - cpu_s
        self.operations += counted.count - count

    def each(self, total: float) -> float:
        """A commit's part."""
        return total / max(1, len(self.latencies))


def _cpu_s() -> float:
    """Of this process without the upkeep's thread."""
    upkeep = [thread.ident for thread in threading.enumerate() if thread.name == UPKEEP]
    clocks = [time.pthread_getcpuclockid(ident) for ident in upkeep if ident is not None]
    return time.process_time() - sum(map(time.clock_gettime, clocks))


def queried_ms(here: lake.Lake, sql: str, repeats: int) -> float:
    """Median."""
    times = []
    for _ in range(repeats):
        began = time.perf_counter()
        here.query(sql)
        times.append(time.perf_counter() - began)
    return median(times) * 1000


def opened_ms(directory: Path) -> float:
    """Median of three, a snapshot included."""
    times = []
    for _ in range(3):
        began = time.perf_counter()
        lake.open(directory).snapshot()
        times.append(time.perf_counter() - began)
    return median(times) * 1000


def tenth(here: lake.Lake, directory: Path, done: int, commits: Commits, young: Commits, repeats: int) -> Tenth:
    """Measure, between two tenths."""
    folder = directory / "tables/readings"
    return Tenth(
        transactions=done,
        p50=percentile(commits.latencies, 0.5) * 1000,
        p99=percentile(commits.latencies, 0.99) * 1000,
        cpu=commits.each(commits.cpu_s) * 1000,
        young_p50=percentile(young.latencies, 0.5) * 1000,
        young_cpu=young.each(young.cpu_s) * 1000,
        operations=commits.each(commits.operations),
        live=len(here.snapshot().files("readings")),
        on_disk=len(list(folder.glob("*.parquet"))),
        delta_log=len(list((folder / "_delta_log").iterdir())),
        log=len(list((directory / "transactions").glob("*.json"))),
        one_device=queried_ms(here, _ONE_DEVICE, repeats),
        all_devices=queried_ms(here, _ALL_DEVICES, repeats),
        opening=opened_ms(directory),
    )


def appended(seq: int, rows: int) -> dict[str, pa.Table]:
    """What one transaction appends."""
    readings = batch(seq, rows)
    return {"readings": readings, "readings_1m": partials_from(readings)}


def ratios(first: Tenth, last: Tenth) -> list[str]:
    """Lines for the end: the last tenth by the second, and both by the young lake's commits at the same time."""
    names = ("p50", "p99", "cpu", "operations", "one_device", "all_devices", "opening")
    plain = ", ".join(f"{name} {getattr(last, name) / getattr(first, name):.2f}" for name in names)
    p50 = last.p50 / last.young_p50 / (first.p50 / first.young_p50)
    p99 = last.p99 / last.young_p50 / (first.p99 / first.young_p50)
    cpu = last.cpu / last.young_cpu / (first.cpu / first.young_cpu)
    return [
        f"last tenth / second: {plain}",
        f"the same by the young lake's p50 and CPU: p50 {p50:.2f}, p99 {p99:.2f}, cpu {cpu:.2f}",
    ]


def run(directory: Path, arguments: argparse.Namespace) -> list[Tenth]:
    """The soak; a row a tenth is printed as it ends."""
    size = max(1, arguments.transactions // TENTHS)
    part_s = arguments.minutes * 60 / TENTHS
    found: list[Tenth] = []
    counted = Operations()
    opened = open_commits(directory, create=True)
    with lake.Lake(opened) as here:
        upkeep = MaintenanceThread(lambda: Maintenance(opened), arguments.share, SystemClock(), print)
        if not arguments.without:
            upkeep.start()
        print(row(*Tenth.__dataclass_fields__))
        print(row(*["---"] * len(Tenth.__dataclass_fields__)))
        seq = 0
        began_s = time.monotonic()
        for number in range(1, TENTHS + 1):
            commits = Commits()
            young = Commits()
            with lake.open(directory.with_name("young"), create=True) as other:
                other.commit(appended(0, arguments.rows))
                for _ in range(size):
                    seq += 1
                    commits.make(here, appended(seq, arguments.rows), counted)
                    if seq % CONTROL_EVERY == 0 or not young.latencies:
                        young.make(other, appended(seq, arguments.rows), counted)
                    if time.monotonic() - began_s > number * part_s:
                        break
            shutil.rmtree(directory.with_name("young"))
            found.append(tenth(here, directory, seq, commits, young, 1 if arguments.quick else 5))
            print(row(*(getattr(found[-1], name) for name in Tenth.__dataclass_fields__)), flush=True)
        upkeep.close()
        if seq < size * TENTHS:
            print(f"--minutes are over: {seq:,} of {size * TENTHS:,} transactions")
        (counts,) = here.query(_EXACT).arrow().to_pylist()
        print("upkeep:", upkeep.fields())
        if set(counts.values()) != {seq * arguments.rows}:
            sys.exit(f"wrong rows: {counts}, committed were {seq * arguments.rows}")
    return found


def live_faster(kept_s: int) -> None:
    """What follows from an hour in the product follows from `kept_s` here."""
    fixed = partial(LakeParameters, snapshots_kept_s=kept_s)
    identity.LakeParameters = lambda *known: LakeParameters(*known) if known else fixed()  # type: ignore[misc, assignment]
    delta._LOG_KEPT_BEYOND_SNAPSHOTS_S = max(1, kept_s // 6)  # noqa: SLF001 - see above
    file_deletion.INTERVAL_S = kept_s / 6


def main() -> None:
    """See the module."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--transactions", type=int, default=20_000)
    parser.add_argument("--rows", type=int, default=20, help="readings a transaction")
    parser.add_argument("--minutes", type=float, default=20)
    parser.add_argument("--share", type=float, default=0.2, help="of the time for upkeep")
    parser.add_argument("--kept-s", type=int, default=60, help="how long snapshots are kept")
    parser.add_argument("--without", action="store_true", help="no upkeep")
    parser.add_argument("--quick", action="store_true")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.transactions = 40
        arguments.kept_s = 1
        arguments.share = 1.0
    live_faster(arguments.kept_s)
    with tempfile.TemporaryDirectory(prefix="edgewater-soak-") as directory:
        found = run(Path(directory) / "lake", arguments)
    if len(found) > 2:
        print("\n".join(ratios(found[1], found[-1])))
    print("each row committed is there once, and the aggregates agree")


if __name__ == "__main__":
    main()
