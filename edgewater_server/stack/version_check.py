"""Check in a process of its own whether a saved version of a user's file loads."""

import os
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

from edgewater.system.shared_files import last_good_files
from edgewater_server.serving.child_processes import Child, exit_with_parent
from edgewater_server.serving.template.keeper import Template
from stream_jobs.template_requests import CopyRequest

from .watched_files import Version, write_copies

_ERROR_PREFIX = "edgewater: "


class VersionCheck:
    """Processes that load a copy of `version` in turn, so that the bytes they check are the bytes that will run.

    With a `template`, the first of them may be a copy of it. `command` imports the user's modules from `user_folders`.
    """

    def __init__(
        self,
        command: Sequence[str],
        version: Version,
        running: Version,
        folder: Path,
        now_s: float,
        *,
        template: Template | None = None,
        user_folders: Sequence[str] = (),
    ) -> None:
        self.version = version
        self.started_s = now_s
        self._folder = folder
        self._output = folder / "stderr"
        self._commands = [command, *(program.check_command for program in version.added)]

        shutil.rmtree(folder, ignore_errors=True)
        for checked in (*version.added.values(), version):
            write_copies(folder, checked.list_copies(checked_against=running))
        copy = None if template is None else self._fork_next_command(template, user_folders)
        self._process = copy or self._start_next_command()

    def _fork_next_command(self, template: Template, user_folders: Sequence[str]) -> Child | None:
        environment = {**template.environment, **os.environ, last_good_files.VARIABLE: str(self._folder)}
        request = CopyRequest(self._commands[0], environment, user_folders)
        with open(os.devnull, "wb") as nothing, self._output.open("wb") as output:
            copy = template.fork(request, nothing.fileno(), output.fileno(), {})
        if copy is not None:
            del self._commands[0]
        return copy

    def _start_next_command(self) -> Child:
        with self._output.open("wb") as output:
            return subprocess.Popen(
                self._commands.pop(0),
                env={**os.environ, last_good_files.VARIABLE: str(self._folder)},
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=output,
                start_new_session=True,
                preexec_fn=exit_with_parent(),  # noqa: PLW1509 - `up` has no threads
            )

    def poll_error(self, now_s: float, timeout_s: float) -> str | None:
        """Return why the version does not load, an empty string if it loads, or None while the check runs."""
        status = self._process.poll()
        if status is None:
            return None if now_s < self.started_s + timeout_s else f"loading took more than {timeout_s:g} s"
        if status == 0 and self._commands:
            self._process = self._start_next_command()
            return None
        if status == 0:
            return ""

        output = self._output.read_text("utf-8", "replace").strip()
        _, prefix, message = f"\n{output}".rpartition(f"\n{_ERROR_PREFIX}")
        reason = " ".join(message.split()) if prefix else output.rpartition("\n")[2]
        return reason or f"the check exited with status {status}"

    def cancel(self) -> None:
        self._process.kill()
        self._process.wait()
