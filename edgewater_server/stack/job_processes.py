"""Run the further processes of a job that has `processes=`, which divide its work through its consumer groups.

`up` does not load job files, so the job's first worker reports the number in its status.

Guarantees: two versions of a job file never run together. The other processes stop before the first is restarted for a
new version, and start once it has loaded that version. In a cluster, no process runs a version that the first host
does not run.
"""

import shutil
from pathlib import Path

from edgewater.status.jobs import WorkerStatus

from .hosts.project_follower import ProjectFollower
from .log_partitions import LogPartitions
from .stack import Stack
from .watched_files import JobFile, Version


class JobProcesses(JobFile):
    """A job file whose first process is the service `worker`. The others are `<worker>+2` and so on."""

    def __init__(self, path: Path, stack: Stack, worker: str, project: ProjectFollower) -> None:
        super().__init__(path, stack.supervisor, [worker])
        self._stack = stack
        self._project = project
        self._digest = ""
        self.is_held_back = False
        """Whether the job waits until the first host runs the same version."""
        self._others: list[str] = []
        self._has_all_others = False
        self._notice = ""

    def start_others(self, partitions: LogPartitions) -> None:
        """Start the other processes as soon as the job has loaded and the log has room. Call this regularly."""
        first = self.services[0]
        if self._has_all_others or first not in self._supervisor.services:
            return
        if (status := self._supervisor.status(first, WorkerStatus)) is None:
            return

        count = self._limit_processes(status.processes, partitions)
        names = [f"{first}+{number}" for number in range(len(self._others) + 2, count + 1)]
        copies_dir = self._supervisor.copies_dir
        try:
            for name in names:
                shutil.copytree(copies_dir / first, copies_dir / name, dirs_exist_ok=True)
        except OSError as error:
            self._notice = f"{self.path} runs in fewer processes until it can be copied for the others: {error}"
            return

        self._others += names
        self._has_all_others = count == status.processes
        for name in names:
            self._stack.start_job(name, self.path, self._digest)

    def _limit_processes(self, requested: int, partitions: LogPartitions) -> int:
        """Return how many of the `requested` processes can get work now, and note why the others cannot."""
        # Workers on other machines may have partitions of an external log.
        if requested == 1 or self._stack.stack_id:
            self._notice = ""
            return requested

        count = partitions.request_several()
        shortfall = f"{self.path} has processes={requested}, but runs in"
        if count is None:
            count = len(self._others) + 1
            if partitions.failure:
                self._notice = f"{shortfall} {count} until partitions can be added to the log: {partitions.failure}"
        elif count < requested:
            self._notice = (
                f"{shortfall} {count}, one for each partition of the log; lower the number, or run "
                f"`edgewater shards add-partitions {requested}`"
            )
        else:
            self._notice = ""
        return min(count, requested)

    def stop_others(self) -> None:
        self._supervisor.remove(*self._others)
        self._others = []
        self._has_all_others = False
        self._notice = ""

    def start(self) -> None:
        self._project.update()
        self.is_held_back = self._must_wait()
        if not (self.is_switched_off or self.is_held_back):
            self._digest = self._project.get_job_digest(self.path)
            self._stack.start_job(self.services[0], self.path, self._digest)

    def follow_project(self) -> None:
        """Stop the job if the first host runs another version, and start it once that has ended."""
        is_outdated = not self.is_held_back and self._digest not in ("", self._project.get_job_digest(self.path))
        if self._must_wait() != self.is_held_back or is_outdated:
            self.stop()
            self.start()

    def _must_wait(self) -> bool:
        return not self.is_switched_off and not self._project.may_run(self.path)

    def stop(self) -> None:
        self.stop_others()
        self._digest = ""
        if self.services[0] in self._supervisor.services:
            self._supervisor.remove(self.services[0])

    def reload(self) -> None:
        self._project.update()  # On the first host, the new process stores the digests before it registers the job.
        if self.is_switched_off or self._digest or self.services[0] not in self._supervisor.services:
            self.stop()
            self.start()
        else:
            self.stop_others()
            super().reload()

    def has_loaded(self, version: Version) -> bool:
        return not self.is_held_back and super().has_loaded(version)

    def get_notice(self) -> str:
        return super().get_notice() or self._notice
