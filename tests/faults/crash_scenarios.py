"""Kill the processes of one pipeline at each crash point in turn, and check the lake after each kill.

There are few devices with few rows, so that the lake stays small over the whole run.
"""

import contextlib
import os
import sqlite3
from collections import Counter
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path

import lake
from edgewater_server.operations.demo.verify import Row, message_rows
from tests.faults.chain import Chain
from tests.support.faults.chaos_checker import SnapshotWatch, spool_epochs
from tests.support.faults.chaos_points import CrashPoint
from tests.support.faults.chaos_runs import RunWatch
from tests.support.processes import Product
from tests.support.services.servers import EmbeddedLog, EmbeddedMqtt, Services
from tests.support.wait import DEADLINE_S, until

DEVICES = ["dev-0", "dev-1", "dev-2"]

COVERED_BY = {
    "agent.adopt.": "tests/e2e/agent/test_stand_in.py",
    "agent.clock.": "tests/e2e/agent/test_unset_clock.py",
    "agent.mend.": "tests/faults/power/test_spool_points.py",
    "agent.skip.": "tests/faults/power/test_spool_points.py",
    "alarms.call.": "tests/e2e/alarms/test_alarm_calls.py",
    "bridge.move.": "tests/e2e/bridge/test_shards.py",
    "bridge.replace.": "tests/faults/test_bridge_points.py",
    "import.": "tests/e2e/imports/test_import.py",
    "mqtt.": "tests/faults/test_sensors.py",
    "lake.abort.": "tests/faults/test_lake_maintenance_crashes.py",
    "lake.apply.after_columns": "tests/faults/test_lake_crashes.py",
    "lake.apply.before_columns": "tests/faults/test_lake_crashes.py",
    "lake.checkpoint.": "tests/faults/test_lake_crashes.py",
    "lake.clean.": "tests/faults/test_lake_crashes.py",
    "lake.create.": "tests/faults/test_lake_crashes.py",
    "lake.delta_checkpoint.": "tests/faults/test_lake_crashes.py",
    "lake.expire.": "tests/faults/test_lake_maintenance_crashes.py",
    "lake.guard.": "tests/faults/test_lake_guard_crashes.py",
    "lake.lease.": "tests/faults/test_lake_crashes.py",
    "lake.prepare.after_rest": "tests/e2e/lake/test_lake_transfers.py",
    "lake.probe.": "tests/faults/test_store_points.py",
    "lake.summary.": "tests/faults/test_lake_summary_crashes.py",
    "lake.vacuum.": "tests/faults/test_lake_maintenance_crashes.py",
    "log.compaction.": "tests/e2e/log/test_log_compaction.py",
    "log.start.": "tests/faults/test_log_points.py",
    "log.topic.": "tests/faults/test_log_points.py",
    "mapping.": "tests/e2e/mappings/test_mapping.py",
    "mapping_outbox.": "tests/faults/test_sensors.py",
    "replay.": "tests/e2e/imports/test_replay.py",
    "shards.": "tests/faults/test_bridge_points.py",
}
"""Prefixes of the crash points that this pipeline does not reach, and the test file that covers each.

That file must contain the full name of each point.
"""

AT_START = (
    "agent.close",
    "agent.forget.",
    "agent.hello.",
    "agent.recent.after_replace",
    "agent.recent.before_replace",
    "agent.spool.",
    "bridge.hello.",
    "bridge.read_back.",
    "bridge.take_up.",
    "log.recover.",
    "log.sync.before_names",
    "worker.take_up.",
)
"""Crash points that are reached only, or soonest, at startup or when a device connects to a bridge."""
TORN = ("log.recover.before_cut", "log.recover.cut")
"""Crash points that are reached only if a segment ends in a torn record, as after power loss."""

_PASS_S = 4.0
_START_S = 2 * DEADLINE_S
_LAND_S = 3 * DEADLINE_S

OPTIONS = {
    "agent": ("--flush-interval-s", "0.1"),
    "bridge": ("--checkpoint-interval-s", "0.2", "--checkpoint-records", "20", "--session-timeout-s", "1",
               "--partitions", "2"),
    "worker": (
        "--session-timeout-s", "2", "--commit-interval-s", "0.1", "--commit-delay-max-s", "0",
        "--maintenance-share", "0.4", "--log-retention-s", "0",
    ),
}  # fmt: skip
LOG_OPTIONS = ("--segment-bytes", "16384", "--maintenance-interval-ms", "200")


def covered_by(point: str) -> str:
    """Return the test file that covers `point`, or an empty string if this pipeline does."""
    return next((path for prefix, path in COVERED_BY.items() if point.startswith(prefix)), "")


def owner_of(point: CrashPoint) -> str:
    """Return the name of the process that reaches `point`."""
    file = point.files[0]
    if file.startswith(("lake/", "stream_jobs/worker/")):
        return "worker"
    if file.startswith("edge_agent/"):
        return DEVICES[0]
    if file.startswith(("stream_jobs/ingest/bridge/", "stream_jobs/checkpoints/")):
        return "bridge"
    assert file.startswith("edgewater_server/brokers/log_server/"), f"no process of this chain runs {point.name}"
    return "log"


class CrashPointHarness:
    """The pipeline, and a record of which rows have already been checked."""

    def __init__(self, chain: Chain) -> None:
        self.chain = chain
        self.tested: list[str] = []
        """The crash points that have passed."""
        self.compared = 0
        """The number of rows that matched the ledgers."""
        self.watch = SnapshotWatch()
        """Checks snapshots throughout, including while the killed process is down."""
        self._violations: list[str] = []
        self._lake = lake.open(chain.lake)
        self._runs = RunWatch()
        self._checked: dict[tuple[str, int], int] = {}

    def product(self, name: str) -> Product:
        """Return the process with this name."""
        if name == "log":
            assert isinstance(self.chain.services.log, EmbeddedLog)
            return self.chain.services.log.process
        return {**self.chain.products, **self.chain.agents}[name]

    def die_at(self, point: CrashPoint) -> None:
        """Arm the crash point, wait until its process has killed itself there, and restart that process."""
        name = owner_of(point)
        product = self.product(name)
        file = self.chain.crash_file(name)
        _write(file, point.name)
        at_start = point.name.startswith(AT_START) or point.name in TORN
        if at_start and name in self.chain.agents:
            # The agent's startup points need an epoch from the previous run, and an epoch begins with its first rows.
            # An agent that has just started may reach the point without a restart.
            until(lambda: not product.alive or _has_rows(product), _START_S, f"rows of {name}")
            has_died = not product.alive
        else:
            has_died = not at_start and self._wait_for_exit(product, _PASS_S)
        if not has_died:
            product.kill()
            if point.name in TORN:
                self._tear_tails()
            product.start()
            if not self._wait_for_exit(product, _START_S):
                raise AssertionError(
                    f"{name} did not reach {point.name}; extend the chain, or name in COVERED_BY "
                    f"the test that kills there\n{product.tail()}"
                )
        assert product.returncode == -9, f"{name} ended with {product.returncode} at {point.name}:\n{product.tail()}"
        file.unlink()
        if name == "log":
            self.chain.services.log.start()
        else:
            product.start()

    def _wait_for_exit(self, product: Product, timeout_s: float) -> bool:
        with contextlib.suppress(AssertionError):
            until(lambda: self._poll_for_exit(product), timeout_s, "the kill")
        return not product.alive

    def _poll_for_exit(self, armed: Product) -> bool:
        if armed is not self.chain.products["worker"]:
            self.chain.revive()
        self.check_snapshot()
        return not armed.alive

    def _tear_tails(self) -> None:
        """Append a partial record to each partition's last segment, as power loss would. The others are synced."""
        for folder in (self.chain.directory / "log").glob("*-*/"):
            with max(folder.glob("*.log")).open("ab") as file:
                file.write(b"\x00" * 20 + b"torn")

    def check(self) -> None:
        """Assert that all rows accepted so far land and match the ledgers, and that every snapshot is consistent."""
        spools = dict(zip(self.chain.devices, self.chain.spools(), strict=True))

        def find_unchecked_seqs() -> dict[tuple[str, int], int]:
            return {
                (device, epoch): last
                for device, path in spools.items()
                for epoch, (_, last) in spool_epochs(path).items()
                if last > self._checked.get((device, epoch), 0)
            }

        # A kill and a start may both be over before the spool's next commit.
        marks = until(find_unchecked_seqs, _LAND_S, "the devices to accept more")
        until(lambda: self._has_lake_reached(marks), _LAND_S, f"what was accepted to land: {marks}", poll_s=0.1)
        new = {key: range(self._checked.get(key, 0) + 1, last + 1) for key, last in marks.items()}
        accepted: Counter[Row] = Counter()
        for path in spools.values():
            accepted.update(_read_ledger_rows(path, new))
        in_lake = self._read_lake_rows(min(row[4] for row in accepted))
        landed = Counter(row for row in in_lake if row[2] in new.get(row[:2], ()))
        missing, extra = accepted - landed, landed - accepted
        assert landed == accepted, (
            f"{missing.total()} rows are missing, {extra.total()} are doubled or foreign, such as "
            f"{next(iter([*missing, *extra]))}"
        )
        # A batch that was accepted and never stored is in no ledger either.
        holes = self._runs.holes((device, name, float(value or 0)) for device, *_, name, value in landed)
        assert not holes, holes
        self.compared += landed.total()
        self._checked.update(marks)
        self.chain.check_agents()

    def _has_lake_reached(self, marks: Mapping[tuple[str, int], int]) -> bool:
        self.chain.revive()
        self.check_snapshot()
        assert not self._violations, self._violations
        return all(self.watch.highest.get(key, 0) >= mark for key, mark in marks.items())

    def check_snapshot(self) -> None:
        """Check the current snapshot. A violation fails the next `check()`."""
        self._violations += self.watch.violations(self._lake.snapshot())

    def _read_lake_rows(self, from_us: int) -> Iterator[Row]:
        """Return the rows from `from_us` on. Earlier rows have been compared already, and `watch` counts them."""
        columns = ["device", "epoch", "seq", "row", "ts", "name", "value"]
        start = datetime.fromtimestamp(from_us / 1e6, UTC) - timedelta(milliseconds=1)
        rows = self._lake.snapshot().scan("readings", columns=columns, start=start)
        lists = [rows[name].cast("int64").to_pylist() if name == "ts" else rows[name].to_pylist() for name in columns]
        return zip(*lists, strict=True)


def _read_ledger_rows(spool: Path, seqs_by_epoch: Mapping[tuple[str, int], range]) -> Iterator[Row]:
    """Yield the rows of the seqs that are given for each (device, epoch)."""
    connection = sqlite3.connect(f"file:{spool}?mode=ro", uri=True)
    try:
        for (_, epoch), seqs in seqs_by_epoch.items():
            for (message,) in connection.execute(
                "SELECT message FROM ledger WHERE epoch = ? AND seq BETWEEN ? AND ?", (epoch, seqs[0], seqs[-1])
            ):
                yield from message_rows(message)
    finally:
        connection.close()


def _has_rows(agent: Product) -> bool:
    return bool((agent.status() or {}).get("rows_accepted"))


def _write(path: Path, text: str) -> None:
    temporary = path.with_suffix(".tmp")
    temporary.write_text(text, "utf-8")
    os.replace(temporary, path)


@contextlib.contextmanager
def run_crash_point_harness(directory: Path) -> Iterator[CrashPointHarness]:
    """Start the pipeline, and yield it once its first rows are in the lake."""
    run_dir = directory / "run"
    log = EmbeddedLog(directory / "log", run_dir, *LOG_OPTIONS)
    log.process.environment = {"EDGEWATER_CRASH_POINT": f"@{directory / 'crash-log'}"}
    with EmbeddedMqtt(run_dir) as mqtt, log:
        services = Services(kind="embedded", directory=directory, mqtt=mqtt, log=log)
        environment = {"agent": {"KNOWN_ROWS": "4"}}
        # Unlike a worker's, this lake stores its minutes, so that a kill can come between two tables.
        lake.open(directory / "lake", create=True).close()
        chain = Chain(services, directory, DEVICES, options=OPTIONS, environment=environment)
        try:
            chain.start()
            harness = CrashPointHarness(chain)
            until(
                lambda: (chain.revive(), harness.check_snapshot(), harness.watch.rows)[2],
                2 * DEADLINE_S,
                "the first rows",
            )
            yield harness
        finally:
            chain.stop()
