"""The side of a job that leaves its tables to the default worker's engine process. It needs no lake."""

import threading
import time
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from stream_jobs.cluster.digests import get_job_digest
from stream_jobs.jobs.outages import describe_waiting_steps
from stream_jobs.jobs.step_watchdog import describe_blocked_call

from .status_files import STOP_TIMEOUT_S, list_table_failures, merge_fields, read_engine_statuses

if TYPE_CHECKING:
    from stream_jobs.jobs.job import Job

    from .runner_socket import RunnerServer

START_GRACE_S = 15.0
"""How long the engine may be absent, as during its start, before the job says that it waits for it."""


class SharedEngine:
    """Reports what the engine in `run_dir` does for the job with the id `job_id`."""

    def __init__(self, run_dir: str, job_id: str) -> None:
        self._run_dir = run_dir
        self._job_id = job_id
        self._server: RunnerServer | None = None
        self._stopping = threading.Event()
        self._offer: dict[str, Any] = {}
        self._seen_s = time.monotonic()

    def offer_steps(self, job: Job, inputs: list[tuple[str, str]]) -> None:
        """Run the job's stateful steps for the engine, which also checks `inputs`: pairs of a step and a table."""
        from stream_jobs.engine.steps.local_runner import LocalRunner

        from .runner_socket import RunnerServer

        self._server = RunnerServer(LocalRunner(job, self._stopping.is_set))
        self._offer = {"runner": {**self._server.fields, "job_id": self._job_id, "inputs": inputs}}
        if digest := get_job_digest():
            self._offer["runner"]["digest"] = digest

    def fields(self) -> dict[str, Any]:
        """Return the fields for the job's status file."""
        address = self._offer["runner"]["address"] if self._offer else ""
        parts: list[Mapping[str, Any]] = [
            self._offer,
            {"stalled": describe_blocked_call(), "waiting_for": describe_waiting_steps()},
        ]

        for engine in read_engine_statuses(self._run_dir):
            self._seen_s = time.monotonic()
            parts += [engine.jobs.get(address, {}), {"failing": list_table_failures(engine.tables, self._job_id)}]
        if time.monotonic() > self._seen_s + START_GRACE_S:
            parts.append({"waiting_for": "the engine process of the default worker; see the log of that worker"})
        return merge_fields(*parts)

    def close(self) -> None:
        """Wait for the engine's last checkpoints. It takes them when the job's status says "stopped"."""
        self._stopping.set()
        if self._server is not None:
            self._server.wait_until_unused(STOP_TIMEOUT_S)
