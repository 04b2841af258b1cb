"""Find out which slots of a job's stateful steps belong to this process, as a member of the job's Faust group.

Guarantees: the last assignment stays in force until the next one, also during an outage of the log. A process that
cannot join the group takes all slots until it can, except on a cluster's further host. Two owners of a slot repeat
work, but fencing lets only one commit.
A process whose lake the group refuses has no slots, and joins again once the members with the other lake are gone.

Limits: the work is divided among at most as many processes as the log has partitions, and at most SLOTS.
"""

import asyncio
import logging
import threading
import time
from collections.abc import Collection
from typing import TYPE_CHECKING

from edgewater.errors import EdgewaterError
from lake.snapshots.progress import SLOTS
from stream_jobs.cluster.hosts import FIRST_HOST, get_host_name
from stream_jobs.group_lake import GroupLake, OtherLakeError, check_group_lake
from stream_jobs.kafka.client import get_consumer_group
from stream_jobs.lake_probe import LakeProbe
from stream_jobs.worker.consuming.assignment_wait import describe_assignment_wait
from stream_jobs.worker.consuming.event_loop import run_event_loop
from stream_jobs.worker.consuming.log_connection import check_topics
from stream_jobs.worker.settings import WorkerSettings

if TYPE_CHECKING:
    from stream_jobs.worker.consuming.faust_source import FaustMember

_log = logging.getLogger("edgewater.worker")

_RETRY_S = 5.0
_POLL_INTERVAL_S = 0.5
_CLOSE_TIMEOUT_S = 2.0


def get_step_group(job: str) -> str:
    """Return the name of the group in which engines divide a job's stateful steps. No job has a dot in its name."""
    return f"{get_consumer_group(job)}.steps"


class StepGroup:
    """A thread that keeps this process in the group of the job with the id `job`."""

    def __init__(
        self, settings: WorkerSettings, job: str, probe: LakeProbe | None = None, lake: GroupLake | None = None
    ) -> None:
        self._lake = lake
        self._refusal = ""
        self._may_work_alone = get_host_name() == FIRST_HOST
        self._probe = probe
        self._settings = settings
        self._job = job
        self._member: FaustMember | None = None
        self._error = ""
        self._started_s = time.monotonic()
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name=f"group of {job}", daemon=True)
        self._thread.start()

    def get_slots(self) -> Collection[int]:
        """Return the slots that this process has now. Any thread may call this."""
        member = self._member
        if member is not None and (slots := member.slots) is not None:
            return slots
        if self._error and not self._refusal and self._may_work_alone:
            return frozenset(range(SLOTS))  # It cannot join the group, so it takes all the work.
        return frozenset()

    def describe_stall(self) -> str:
        """Return a problem if the group has refused the lake, or has neither assigned slots nor failed for long."""
        if self._refusal:
            return self._refusal
        member = self._member
        if self._error or (member is not None and member.slots is not None):
            return ""
        return describe_assignment_wait(self._started_s, time.monotonic())

    def close(self) -> None:
        """Leave the group, so that the other members take over without waiting for the session timeout."""
        self._stopping.set()
        if self._member is not None:
            self._thread.join(_CLOSE_TIMEOUT_S)

    def _run(self) -> None:
        while not self._stopping.is_set():
            try:
                check_topics(self._settings)
                if self._refusal and self._lake is not None:  # Each attempt to join would interrupt the others.
                    groups = [get_step_group(self._job)]
                    check_group_lake(self._settings.log_connection, groups, self._lake.location, 0.0)
                run_event_loop(self._stay_in_group())
            except OtherLakeError as error:
                if not self._refusal:
                    _log.error("job %s does no work here: %s", self._job, error)
                self._refusal = str(error)
                self._member = None
            except Exception as error:  # noqa: BLE001 - Faust and aiokafka have no common base class for their errors
                if not self._error:
                    _log.warning(
                        "job %s takes %s of its work until it can join its group: %s",
                        self._job,
                        "all" if self._may_work_alone else "none",
                        error,
                        exc_info=not isinstance(error, EdgewaterError),
                    )
                self._error = repr(error)
                self._member = None
            self._stopping.wait(_RETRY_S)

    async def _stay_in_group(self) -> None:
        from stream_jobs.worker.consuming.faust_source import FaustMember

        member = self._member = FaustMember(self._settings, get_step_group(self._job), self._probe, self._lake)
        running = asyncio.create_task(member.run())
        logged: Collection[int] | None = None
        try:
            while not self._stopping.is_set():
                finished, _ = await asyncio.wait([running], timeout=_POLL_INTERVAL_S)
                if finished:
                    return running.result()
                if (slots := member.slots) is not None and slots != logged:
                    logged = slots
                    self._refusal = ""
                    self._error = ""
                    _log.info("job %s has the slots %s", self._job, sorted(slots))
        finally:
            await member.close(_CLOSE_TIMEOUT_S)
