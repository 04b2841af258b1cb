"""Warn of jobs whose Python steps no process runs. Workers refresh SQL tables, but a step needs its job's process.

The default worker does this. It finds a process on its own machine by its status file, and one on another machine as a
member of the job's consumer groups. The status report drops the warning for a job of which it knows a process.
"""

import contextlib
import logging
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from edgewater.errors import RetryError, StopError
from edgewater.status.jobs import STOPPED_JOB
from edgewater.status.notices import Notice
from edgewater.status.periodic import PeriodicCheck
from stream_jobs.hosting.status_files import list_running_jobs
from stream_jobs.hosting.step_group import get_step_group
from stream_jobs.kafka.client import get_consumer_group

if TYPE_CHECKING:
    from stream_jobs.kafka.client import LogClient

_log = logging.getLogger("edgewater.worker")

INTERVAL_S = 3.0
_RECHECK_EVERY = 10
"""While the same jobs have no local process, only one in this many checks connects to the log."""


class StoppedJobWatch(PeriodicCheck):
    """A thread that updates `notices`. `list_jobs` returns the names of the jobs that have steps, by their ids."""

    def __init__(
        self, list_jobs: Callable[[], Mapping[str, str]], run_dir: str, open_log: Callable[[], LogClient]
    ) -> None:
        self.notices: list[Notice] = []
        self._list_jobs = list_jobs
        self._run_dir = run_dir
        self._open_log = open_log
        self._checked: dict[str, str] = {}
        self._checks = 0
        super().__init__("check which jobs are stopped", INTERVAL_S, _log, delay_s=INTERVAL_S)

    def _check_once(self) -> None:
        jobs = self._list_jobs()
        running = list_running_jobs(self._run_dir) if jobs else set()
        absent = {job_id: name for job_id, name in jobs.items() if name not in running}
        self._checks += 1
        if absent == self._checked and self._checks % _RECHECK_EVERY:
            return

        self._checked = absent
        try:
            self.notices = [_describe_stopped_job(name) for name in self._list_without_members(absent)]
        except (RetryError, StopError) as error:
            _log.info("cannot check which jobs are stopped: %s", error)

    def _list_without_members(self, jobs: Mapping[str, str]) -> list[str]:
        if not jobs:
            return []
        with contextlib.closing(self._open_log()) as log:
            return sorted(name for job_id, name in jobs.items() if not _has_members(log, job_id))


def _has_members(log: LogClient, job_id: str) -> bool:
    try:
        return log.has_members(get_consumer_group(job_id)) or log.has_members(get_step_group(job_id))
    except StopError:
        return False  # This worker may not see the groups, so only a shared status shows the job's process.


def _describe_stopped_job(name: str) -> Notice:
    text = (
        f"job {name} is stopped, because no process runs its Python steps; start its file, or remove the job with "
        f"`edgewater jobs delete {name}`"
    )
    return Notice(level="warning", kind=STOPPED_JOB, name=name, text=text, job=name)
