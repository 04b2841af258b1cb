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
        self._others: list[str] | None = None
        """None until the first worker has reported how many there are."""
        self._notice = ""

    def start_others(self) -> None:
        """Start the other processes as soon as their number is known. Call this regularly."""
        first = self.services[0]
        if self._others is not None or first not in self._supervisor.services:
            return
        if (status := self._supervisor.status(first, WorkerStatus)) is None:
            return

        self._notice = ""
        count = status.processes
        if count > 1:
            count = min(count, self._count_partitions() or count)
        if count < status.processes:
            self._notice = (
                f"{self.path} has processes={status.processes}, but runs in {count}, one for each partition of the "
                "log; lower the number, or add partitions with `edgewater shards` and restart `up`"
            )

        others = [f"{first}+{number}" for number in range(2, count + 1)]
        copies_dir = self._supervisor.copies_dir
        try:
            for name in others:
                shutil.copytree(copies_dir / first, copies_dir / name, dirs_exist_ok=True)
        except OSError as error:
            self._notice = f"{self.path} runs in one process until it can be copied for the others: {error}"
            return

        self._others = others
        for name in others:
            self._stack.start_job(name, self.path, self._digest)

    def stop_others(self) -> None:
        self._supervisor.remove(*self._others or ())
        self._others = None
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

    def _count_partitions(self) -> int:
        """Return 0 if the number is unknown. Workers on other machines may have partitions of an external log."""
        status = None if self._stack.configuration.external_log else self._supervisor.status("worker", WorkerStatus)
        return 0 if status is None else len(status.partitions)
