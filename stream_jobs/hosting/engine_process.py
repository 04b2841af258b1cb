"""The engine process of a default worker (see `launcher.py`). It runs no user code other than SQL.

Two threads refresh the stored and final tables in the worker's slots. Each runner that offers stateful steps in the
run directory gets a thread too, and a membership in its job's group.

Limits: the run directory is read every INTERVAL_S.
"""

import contextlib
import json
import logging
import os
import signal
import sys
import threading
import time
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.errors import EdgewaterError
from edgewater.status.jobs import EngineStatus, RunnerEntry, StepsEntry
from edgewater.status.service_environment import apply_log_format
from edgewater.status.status_file import StatusFile, StatusPace
from edgewater.system.clock import SystemClock
from edgewater.system.operating_system import set_orphan_signal
from edgewater.system.processes.gc_tuning import tune_garbage_collector
from edgewater.system.processes.stop_signals import handle_stop_signals
from edgewater.text.escaping import log_to_stderr
from lake.query.connection_cache import start_closing_idle_databases
from lake.stores.wake_ups import WakeUpListener
from stream_jobs.group_lake import GroupLake
from stream_jobs.kafka.connection import KafkaConnection
from stream_jobs.lake_exit import leave_lake
from stream_jobs.lake_probe import LakeProbe
from stream_jobs.shared_status.settings import StatusSettings
from stream_jobs.shared_status.sharing import share_status
from stream_jobs.worker.consuming.library_logs import quiet_library_loggers
from stream_jobs.worker.settings import WorkerSettings

from .status_files import STOP_TIMEOUT_S, get_engine_name, read_runner_offers

if TYPE_CHECKING:
    from lake.commits import Commits

_log = logging.getLogger("edgewater.worker")

INTERVAL_S = 1.0


class _HostedJob:
    """The steps of one runner process, from its `offer`."""

    def __init__(
        self,
        lake: Commits,
        probe: LakeProbe,
        wake_ups: WakeUpListener,
        settings: WorkerSettings,
        job: str,
        offer: RunnerEntry,
    ) -> None:
        from lake.names.references import Kind, Reference
        from stream_jobs.cluster.lake_digests import guard_job

        from .host import start_steps
        from .runner_socket import RemoteRunner
        from .step_group import StepGroup

        self.references = [Reference(step, Kind.STREAM_TABLE, name, job) for step, name in offer["inputs"]]
        self._runner = RemoteRunner(offer)
        self._group = StepGroup(settings, offer["job_id"], probe, GroupLake(lake))
        guarded = guard_job(lake, offer.get("digest", ""))
        self.steps = start_steps(guarded, settings, self._runner, self._group, wake_ups)
        self.closer = threading.Thread(target=self._close, name="closing a job", daemon=True)

    def fields(self) -> StepsEntry:
        from .host import get_step_fields

        return get_step_fields(self.steps) | {"stalled": self._group.describe_stall()}

    def _close(self) -> None:
        self.steps.stop()
        self.steps.join(time.monotonic() + STOP_TIMEOUT_S)
        self._runner.close()
        self._group.close()


class _EngineProcess:
    def __init__(self, settings: WorkerSettings) -> None:
        self._settings = settings
        self._slots: Sequence[int] = ()
        self._jobs: dict[str, _HostedJob] = {}
        """By the address of the runner, which is new for each of its processes."""
        self._closing: list[threading.Thread] = []
        self._stopping = threading.Event()

    def run(self) -> None:
        """Run until the worker closes the standard input, or until a signal."""
        from lake.commits import open_commits

        handle_stop_signals(self._stopping.set)
        threading.Thread(target=self._read_slots, name="slots", daemon=True).start()
        lake = open_commits(self._settings.lake, polls=True)
        try:
            with WakeUpListener(lake.storage) as wake_ups:
                self._run_engines(lake, wake_ups)
        finally:
            leave_lake(lake)

    def _run_engines(self, lake: Commits, wake_ups: WakeUpListener) -> None:
        from lake.names.watch import NameWatch

        from .host import SqlThreads
        from .table_watch import TableWatch

        settings = self._settings
        probe = LakeProbe(lake.storage)
        status = StatusFile(settings.run_dir or None, get_engine_name(settings.name))
        sql = SqlThreads(lake, settings, lambda: self._slots)
        tables = TableWatch(lake, SystemClock(), None)
        names = NameWatch(lake, lambda _: [name for job in [*self._jobs.values()] for name in job.references])
        tables.start()
        names.start()
        tune_garbage_collector()

        pace = StatusPace()
        while not self._stopping.is_set():
            self._follow_runners(lake, probe, wake_ups)
            waiting_for = probe.describe_outage() or sql.waiting_for
            current = EngineStatus(
                state="waiting" if waiting_for else "running",
                waiting_for=waiting_for,
                slots=self._slots,
                jobs={address: job.fields() for address, job in self._jobs.items()},
                tables=tables.tables,
                notices=tables.notices,
                **names.fields(),
            )
            if pace.take_turn(current, time.monotonic()):
                status.write(current)
            self._stopping.wait(INTERVAL_S)

        deadline_s = time.monotonic() + STOP_TIMEOUT_S
        sql.stop()
        self._close_jobs([*self._jobs])
        sql.join(deadline_s)
        for closer in self._closing:
            closer.join(max(0.0, deadline_s - time.monotonic()))

    def _read_slots(self) -> None:
        for line in sys.stdin:
            self._slots = json.loads(line)
        self._stopping.set()

    def _follow_runners(self, lake: Commits, probe: LakeProbe, wake_ups: WakeUpListener) -> None:
        offers = {offer["address"]: (job, offer) for job, offer in read_runner_offers(self._settings.run_dir)}
        self._close_jobs(self._jobs.keys() - offers.keys())
        for address in offers.keys() - self._jobs.keys():
            self._jobs[address] = _HostedJob(lake, probe, wake_ups, self._settings, *offers[address])

    def _close_jobs(self, addresses: Collection[str]) -> None:
        self._closing = [closer for closer in self._closing if closer.is_alive()]
        for address in addresses:
            closer = self._jobs.pop(address).closer
            self._closing.append(closer)
            closer.start()


def _main(worker_pid: int | None = None) -> int:
    """A copy of the template gets no `worker_pid`. It is a child of `up`, and a pipe binds it to the worker."""
    set_orphan_signal(signal.SIGKILL)
    if worker_pid is not None and os.getppid() != worker_pid:
        return 0  # The worker died before the kernel was asked to pass that on.

    # If the machine runs out of memory, the kernel should kill this process and not one that ingests.
    with contextlib.suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("500", "ascii")
    log_to_stderr(logging.INFO, "%(asctime)s %(levelname)s %(name)s %(message)s")
    apply_log_format("engine")
    quiet_library_loggers()
    start_closing_idle_databases()

    try:
        values = json.loads(sys.stdin.readline())
        values["kafka_client"] = KafkaConnection(**values["kafka_client"])
        settings = WorkerSettings(**values | {"status": StatusSettings(**values["status"])})
        with share_status(settings.status_log):
            _EngineProcess(settings).run()
    except Exception as error:  # noqa: BLE001 - the process must exit without waiting for its threads
        _log.error("the engine failed: %s", error, exc_info=not isinstance(error, EdgewaterError))
        return 1
    return 0


if __name__ == "__main__":
    # Exit without joining Faust's threads or a running query. The lake has all durable state.
    os._exit(_main(*map(int, sys.argv[1:])))
