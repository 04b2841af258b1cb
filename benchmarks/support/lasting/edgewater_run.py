"""Run the embedded log, workers and the alarm service under a load, while a reader queries the lake."""

import itertools
import json
import time
from bisect import bisect_left
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import lake
from benchmarks.support.measure import Meter
from benchmarks.support.row_delays import RowCount, watch_row_count
from benchmarks.support.slow_readings import NAMES, SlowFleet
from benchmarks.support.stored_rows import count_readings
from lake.commits import open_commits
from lake.doctor.minute_advice import count_bytes
from lake.maintenance.hourly_rollup import CHECK_INTERVAL_S
from lake.maintenance.scheduler import MaintenancePolicy
from lake.snapshot import unwrap_snapshot
from lake.tables.schema import STORED_HOURS
from lake.user_transactions.new_lake import open_worker_lake
from tests.support.processes import Product, edgewater, python_module
from tests.support.services.released import released_environment
from tests.support.services.released_wheels import unpacked_release
from tests.support.services.servers import EmbeddedLog
from tests.support.wait import until

from .load import Load
from .outcome import Outcome, Sample
from .sender import Sender
from .steady_sensors import SteadySensors

THIS_CODE = "this code"
_TIMEOUT_S = 300
_ALARM_TIMEOUT_S = 60
_SAMPLE_INTERVAL_S = 2.0
_ROW_POLL_S = 0.05
_QUERY = "SELECT name, count(*), avg(value) FROM readings WHERE device = '{}' GROUP BY name"
_POLICY = MaintenancePolicy()


@dataclass(frozen=True, slots=True)
class WorkerOptions:
    """The number of workers, and their `maintenance_share` unless they have the default."""

    count: int
    maintenance_share: float | None


class _Worker(Product):
    """A worker whose maintenance is timed."""

    forked = False

    def __init__(self, folder: Path, name: str, options: Sequence[str], environment: Mapping[str, str]) -> None:
        self._timers = folder / f"{name}-timers.json"
        arguments = ["worker", "run", "--lake", folder / "lake", "--run-dir", folder / "run", "--name", name, *options]
        command = python_module("benchmarks.support.maintenance_timers", self._timers, *arguments)
        super().__init__(folder / "run", name, command, environment=environment, end_timeout_s=_TIMEOUT_S)

    def is_ready(self) -> bool:
        """Return True if it has one partition, and has started its maintenance."""
        status = self.ready(_TIMEOUT_S)
        return len(status.get("partitions", ())) == 1 and "merges" in status.get("upkeep", ())

    def read_state(self) -> dict[str, Any]:
        """Return the timers' totals, with the status under `status`."""
        if not self.alive:
            raise SystemExit(f"WRONG: {self.name} has ended: {self.tail()}")
        return {**json.loads(self._timers.read_text()), "status": self.status()}


class EdgewaterRun:
    """The services of THIS_CODE or of a release's commit. They run until `check()`, or until `cleanup` closes."""

    def __init__(
        self, program: str, load: Load, fleet: SlowFleet, workers: WorkerOptions, folder: Path, cleanup: ExitStack
    ) -> None:
        self.outcome = Outcome(program, load)
        self._load = load
        self._fleet = fleet
        self._folder = folder
        self._environment = {} if program == THIS_CODE else released_environment(unpacked_release(program))
        self._services = cleanup.enter_context(ExitStack())
        self._create_lake()

        self._log = EmbeddedLog(folder / "log", folder / "run")
        self._log.process.environment |= self._environment
        self._log.process.forked = False
        self._services.enter_context(self._log)
        self._sensors = SteadySensors(self._services)
        self._sender = Sender(self._log.bootstrap_servers, workers.count, fleet, self._sensors)

        self._hours_due_s = time.time() + CHECK_INTERVAL_S
        self._workers = self._start_workers(workers)
        self._alarms = self._start_alarms()
        self._lake = self._services.enter_context(lake.open(folder / "lake"))
        self._devices = itertools.cycle(fleet.device_names)

    def _create_lake(self) -> None:
        """Create the lake, unless the workers can."""
        location, load = self._folder / "lake", self._load
        if load.history:
            if not load.has_minutes:
                open_worker_lake(location).close()
            self._fleet.write_history(location, load.history, has_minutes=load.has_minutes)
        elif load.has_minutes:
            open_commits(location, create=True).close()

    def _start_workers(self, settings: WorkerOptions) -> list[_Worker]:
        options = ["--bootstrap-servers", self._log.bootstrap_servers]
        if settings.maintenance_share is not None:
            options += ["--maintenance-share", str(settings.maintenance_share)]

        workers = []
        for number in range(settings.count):
            workers.append(_Worker(self._folder, f"worker-{number}", options, self._environment))
            self._services.enter_context(workers[-1])
        until(lambda: all(map(_Worker.is_ready, workers)), _TIMEOUT_S, "a partition for each worker", poll_s=0.2)
        return workers

    def _start_alarms(self) -> Product:
        rules_file, run_dir = self._folder / "edgewater.toml", self._folder / "run"
        rules_file.write_text(self._sensors.rules)
        command = edgewater("alarms", "run", "--config", rules_file, "--dir", self._folder, "--run-dir", run_dir)
        alarms = Product(run_dir, "alarms", command, environment=self._environment)
        alarms.forked = False  # A forked process would keep today's modules.
        self._services.enter_context(alarms)
        until(lambda: alarms.ready(_TIMEOUT_S)["state"] == "running", _TIMEOUT_S, "the alarm service", poll_s=0.2)
        return alarms

    def measure(self) -> None:
        """Send the load, and wait for its last row and alarm."""
        outcome = self.outcome
        storing = {service.name: service.pid for service in (self._log.process, *self._workers)}
        storing_meter = Meter(storing)
        meter = Meter({**storing, "alarms": self._alarms.pid})
        outcome.samples.append(self._take_sample(storing_meter))

        with watch_row_count(self._folder / "lake", _ROW_POLL_S) as counts, ThreadPoolExecutor(1) as threads:
            sending = threads.submit(self._sender.send, self._load)
            while not sending.done():
                wait([sending], max(0.0, outcome.samples[-1].at_s + _SAMPLE_INTERVAL_S - time.time()))
                outcome.samples.append(self._take_sample(storing_meter))
            sending.result()
            outcome.costs = meter.stop()
            self._measure_tables()

            rows = self._sender.ticks[-1].rows
            until(lambda: count_readings(self._lake) >= rows, _TIMEOUT_S, "all readings in the lake", poll_s=0.1)
        self._compute_row_delays(counts)

        try:
            until(self._sensors.has_all_alarms, _ALARM_TIMEOUT_S, "an alarm for each crossing, and no other")
        finally:
            outcome.alarm_delays_s = self._sensors.list_delays_s()

    def _take_sample(self, meter: Meter) -> Sample:
        started_s = time.monotonic()
        snapshot = self._lake.snapshot()
        if "readings" in snapshot.tables:
            snapshot.query(_QUERY.format(next(self._devices))).arrow()
        query_s = time.monotonic() - started_s

        files = []
        stored = unwrap_snapshot(snapshot).as_stored()
        for table in {"readings", "readings_1m"}.intersection(stored.tables):
            if stored.files(table):
                files += stored.file_list(table).select(["size_bytes", "num_records"]).to_pylist()
        small_files = sum(
            2 * file["size_bytes"] < _POLICY.file_bytes and 2 * file["num_records"] < _POLICY.file_rows
            for file in files
        )

        readings = count_readings(self._lake) - self._load.history * len(NAMES)
        cpu_s = sum(cost.cpu_s for cost in meter.stop().values())
        states = [worker.read_state() for worker in self._workers]
        return Sample(time.time(), readings, cpu_s, len(files), small_files, query_s, states)

    def _measure_tables(self) -> None:
        """Note the bytes of a reading and the stored hours, before maintenance can catch up without a load."""
        outcome = self.outcome
        stored = unwrap_snapshot(self._lake.snapshot()).as_stored()
        sizes = {table: count_bytes(stored, table) / stored.rows("readings") for table in stored.tables}
        outcome.data_bytes = sizes["readings"] + sizes.get("readings_1m", 0.0)
        outcome.index_bytes = sizes.get(STORED_HOURS, 0.0)

        outcome.hours_due = max(sample.readings for sample in outcome.samples if sample.at_s < self._hours_due_s)
        if STORED_HOURS in stored.tables:
            sql = f'SELECT coalesce(sum("count"), 0)::BIGINT FROM {STORED_HOURS}'  # noqa: S608 - a constant
            outcome.hours_stored = stored.query(sql).arrow()[0][0].as_py()

    def _compute_row_delays(self, counts: Sequence[RowCount]) -> None:
        row_counts = [count.rows for count in counts]
        for tick in self._sender.ticks:
            self.outcome.row_delays_s[tick.due_s] = counts[bisect_left(row_counts, tick.rows)].seen_s - tick.due_s

    def check(self) -> None:
        """Stop the services. Exit if the lake differs from what was sent, or if maintenance has failed."""
        errors = {worker.name: worker.read_state()["status"]["upkeep"]["last_error"] for worker in self._workers}
        rows = count_readings(self._lake)
        self._services.close()

        if rows != self._sender.ticks[-1].rows:
            raise SystemExit(f"WRONG: the lake has {rows:,} readings instead of {self._sender.ticks[-1].rows:,}")
        self._fleet.check(self._folder / "lake", self._load.messages)
        for name, error in errors.items():
            if error:
                raise SystemExit(f"WRONG: the maintenance of {name} has failed: {error}")
