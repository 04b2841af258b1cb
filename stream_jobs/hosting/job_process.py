"""The light process of a job that has no batch steps and shares the default worker's engine.

`edgewater up` needs a process for each job, to stop it and to restart it when its file is saved. The process that has
registered the job holds the libraries of a lake, about 100 MB, so it replaces itself with this one. For a job with only
SQL, it just keeps the status file current. For stateful steps it loads the job file again and serves as their runner.
"""

import contextlib
import dataclasses
import json
import logging
import os
import signal
import sys
import threading
import time
from typing import TYPE_CHECKING, Any, NoReturn

from edgewater.errors import EdgewaterError
from edgewater.status.jobs import WorkerStatus
from edgewater.status.service_environment import apply_log_format, get_health_variables, start_health_server
from edgewater.status.status_file import StatusFile, StatusPace
from edgewater.system.processes.allocators import get_allocator_variables
from edgewater.system.processes.gc_tuning import tune_garbage_collector
from edgewater.system.processes.stop_signals import handle_stop_signals

from .deletion_watch import DeletionWatch
from .shared_engine import SharedEngine
from .status_files import read_catalogs

if TYPE_CHECKING:
    from stream_jobs.worker.settings import WorkerSettings

_INTERVAL_S = 1.0
_STATUS_LOG_VARIABLE = "EDGEWATER_JOB_STATUS_LOG"
"""The connection may hold a password, which a command line would show to every user."""
_STOP_SIGNALS = {signal.SIGTERM, signal.SIGINT}


def become_light_process(
    settings: WorkerSettings,
    fields: dict[str, Any],
    engine_job: str | None,
    step_inputs: list[tuple[str, str]] | None,
    watched: tuple[str, str, int | None, bool],
    step_keys: dict[str, tuple[str, ...]],
) -> NoReturn:
    """Become a process that writes `fields` to its status file until SIGTERM or SIGINT.

    `engine_job` is the job's id if the engine has work for it. `step_inputs` is None if it has no stateful steps.
    `watched` has the arguments of its `DeletionWatch`. `step_keys` has the registered keys, by table.
    """
    steps = {
        "file": settings.job,
        "inputs": step_inputs,
        "keys": step_keys,
        "limits": [settings.step_timeout_s, settings.step_memory_bytes_max],
    }
    arguments = [settings.run_dir, settings.name, fields, engine_job, None if step_inputs is None else steps, watched]

    sys.stdout.flush()
    # A signal that arrives during the start must wait for the new process.
    signal.pthread_sigmask(signal.SIG_BLOCK, _STOP_SIGNALS)
    command = [sys.executable, "-P", "-m", __name__, json.dumps(arguments)]
    environment = {**os.environ, **get_allocator_variables(), **get_health_variables()}
    if settings.status_log is not None:
        environment[_STATUS_LOG_VARIABLE] = json.dumps(dataclasses.asdict(settings.status_log))
    os.execve(sys.executable, command, environment)  # noqa: S606 - this very interpreter


def _offer_steps(
    engine: SharedEngine,
    file: str,
    inputs: list[tuple[str, str]],
    keys: dict[str, list[str]],
    limits: tuple[float, int],
) -> None:
    from edgewater.text.escaping import log_to_stderr

    log_to_stderr(logging.INFO, "%(asctime)s %(levelname)s %(name)s %(message)s")
    from stream_jobs.engine.steps.local_runner import override_keys
    from stream_jobs.jobs.loader import load_job
    from stream_jobs.jobs.step_watchdog import start_step_watchdog

    job = load_job(file, checks_queries=False)
    override_keys(job, keys)
    start_step_watchdog(*limits)
    tune_garbage_collector()
    engine.offer_steps(job, inputs)


def _share_status() -> contextlib.AbstractContextManager[None]:
    if (connection := os.environ.pop(_STATUS_LOG_VARIABLE, None)) is None:
        return contextlib.nullcontext()
    from stream_jobs.kafka.connection import KafkaConnection
    from stream_jobs.shared_status.sharing import share_status

    return share_status(KafkaConnection(**json.loads(connection)))


def _main(
    run_dir: str,
    name: str,
    fields: dict[str, Any],
    job_id: str | None,
    steps: dict[str, Any] | None,
    watched: list[Any],
) -> None:
    stopping = threading.Event()
    handle_stop_signals(stopping.set)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _STOP_SIGNALS)
    status = StatusFile(run_dir, name)
    engine = None if job_id is None else SharedEngine(run_dir, job_id)
    if engine is not None and steps is not None:
        _offer_steps(engine, **steps)

    deletion = DeletionWatch(*watched)
    pace = StatusPace()
    while not (stopping.is_set() or deletion.should_exit):
        if engine is not None:
            fields |= engine.fields()
        if pace.take_turn(dict(fields), time.monotonic()):
            status.write(WorkerStatus(**fields | deletion.check(read_catalogs(run_dir))))
        stopping.wait(_INTERVAL_S)

    if engine is not None:
        fields["state"] = "stopped"
        status.write(WorkerStatus(**fields))
        engine.close()


if __name__ == "__main__":
    try:
        apply_log_format("worker")
        start_health_server()
        with _share_status():
            _main(*json.loads(sys.argv[1]))
    except EdgewaterError as error:
        sys.exit(f"edgewater: {error}")
