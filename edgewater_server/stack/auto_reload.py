"""Reload function, job and settings files when they are saved while `edgewater up` runs.

A version includes the modules that the file imports from its folder. A saved version is copied and checked in a process
of its own. If it loads, it replaces the copy that the services read. It is then on trial until they have run with it:
if they fail instead, the previous version is restored. A job is also checked and reloaded when a data file that it has
loaded changes, such as a model (see `stream_jobs/jobs/job_files.py`).

Guarantees: a service that restarts at any moment reads a version that passed its check, or the one `up` started with.
Limits: files are polled every POLL_INTERVAL_S, and a check may take CHECK_TIMEOUT_S. Only import statements are
followed, so a module that is loaded by `importlib` is not copied, and neither are data files.
"""

from __future__ import annotations

import itertools
import os
import shutil
import subprocess
import time
from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path

from edgewater.cli.error_messages import make_printable
from edgewater.errors import StopError
from edgewater.system.files.file_versions import FileVersion, file_version
from edgewater.system.shared_files import last_good_files
from edgewater.system.shared_files.data_file_lists import read_data_file_list
from edgewater_server.supervisor import STABLE_AFTER_S, Supervisor, exit_with_parent

from .watched_files import SLOW_LOAD_S, Version, WatchedFile, write_copies

__all__ = ["AutoReloader"]

POLL_INTERVAL_S = 0.5
CHECK_TIMEOUT_S = 600.0
RETRY_S = 5.0
_ERROR_PREFIX = "edgewater: "
_ADVICE = "; fix the file, then start again"
_REASON_CHARACTERS_MAX = 1000


class AutoReloader:
    """The watched files of one run of `up`. `report` receives a line for each version that is loaded or rejected."""

    def __init__(self, supervisor: Supervisor, report: Callable[[str], None]) -> None:
        self._supervisor = supervisor
        self._report = report
        self._watchers: list[_FileWatcher] = []
        self._check_numbers = itertools.count()
        self._next_poll_s = 0.0

    def watch(self, file: WatchedFile, version: Version | None = None) -> None:
        """Copy `file`, or else this version of it, and watch it from now on. Raise StopError if it cannot be read.

        Call this before its services start.
        """
        check_dir = self._supervisor.copies_dir / f".check-{next(self._check_numbers)}"
        self._watchers.append(_FileWatcher(file, version or file.read(), self._supervisor, check_dir, self._report))

    def unwatch(self, file: WatchedFile) -> Version:
        """Stop watching `file`, and return its last good version."""
        watcher = next(watcher for watcher in self._watchers if watcher.file is file)
        watcher.cancel_check()
        self._watchers.remove(watcher)
        return watcher.good

    def poll(self) -> None:
        """Advance the check or trial of each saved file, at most once per POLL_INTERVAL_S."""
        now_s = time.monotonic()
        if now_s >= self._next_poll_s:
            self._next_poll_s = now_s + POLL_INTERVAL_S
            for watcher in list(self._watchers):
                if watcher not in self._watchers:
                    continue  # The settings have just dropped its file.
                was_on_trial = watcher.is_on_trial
                watcher.poll(now_s)
                if was_on_trial and not watcher.is_on_trial and not watcher.warning:
                    for other in self._watchers:
                        other.retry_after(watcher)

    @property
    def warnings(self) -> dict[str, str]:
        """A line for each file whose saved content is not, or not completely, in effect, by the file's path."""
        lines = [(watcher.file.path, watcher.warning or watcher.file.get_notice()) for watcher in self._watchers]
        return {str(path): line for path, line in lines if line}

    def close(self) -> None:
        """Stop the checks in progress."""
        for watcher in self._watchers:
            watcher.cancel_check()


class _VersionCheck:
    """Processes that load a copy of `version` in turn, so that the bytes they check are the bytes that will run."""

    def __init__(self, file: WatchedFile, version: Version, running: Version, folder: Path, now_s: float) -> None:
        self.version = version
        self.started_s = now_s
        self._folder = folder
        self._output = folder / "stderr"
        self._commands = [file.check_command(), *(program.check_command for program in version.added)]

        shutil.rmtree(folder, ignore_errors=True)
        for checked in (*version.added.values(), version):
            write_copies(folder, checked.list_copies(checked_against=running))
        self._process = self._start_next_command()

    def _start_next_command(self) -> subprocess.Popen[bytes]:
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

    def poll_error(self, now_s: float) -> str | None:
        """Return why the version does not load, an empty string if it loads, or None while the check runs."""
        status = self._process.poll()
        if status is None:
            return None if now_s < self.started_s + CHECK_TIMEOUT_S else f"loading took more than {CHECK_TIMEOUT_S:g} s"
        if status == 0 and self._commands:
            self._process = self._start_next_command()
            return None
        if status == 0:
            return ""

        output = self._output.read_text("utf-8", "replace").strip()
        _, prefix, message = f"\n{output}".rpartition(f"\n{_ERROR_PREFIX}")
        reason = " ".join(message.split()) if prefix else output.rpartition("\n")[2]
        return reason.removesuffix(_ADVICE) or f"the check exited with status {status}"

    def cancel(self) -> None:
        self._process.kill()
        self._process.wait()


class _FileWatcher:
    """Takes each saved version of one file through its check and its trial."""

    def __init__(
        self, file: WatchedFile, first: Version, supervisor: Supervisor, check_dir: Path, report: Callable[[str], None]
    ) -> None:
        self.file = file
        self._supervisor = supervisor
        self._check_dir = check_dir
        self._report = report
        self.good = self._running = replace(first, added={})
        file.store_first(self.good)
        self._paths = first.paths
        self._subject = str(file.path)
        """What messages say has changed: the file, or its modules and data files that were saved."""
        self._adds_programs = False
        self._is_slow_check_reported = False
        self._target = os.path.realpath(file.path)
        self._stamp: object = None
        self._last_read: Version | None = first
        self._last_read_stamp = file_version(file.path)
        self._rejected_data: dict[Path, FileVersion] = {}
        """The data files as a failed check found them. The running version may not have them."""
        self._is_unread = True
        self._check: _VersionCheck | None = None
        self._trial_services: list[str] = []
        self._trial_ends_s = self._retry_at_s = 0.0
        self._error = self._restart_warning = ""

    @property
    def warning(self) -> str:
        if self._error:
            return f"{self._subject} cannot be loaded: {self._error}; its last good version is in use"
        if self._restart_warning:
            return f"{self.file.path} changed: {self._restart_warning}"
        return ""

    @property
    def is_on_trial(self) -> bool:
        return self._running != self.good

    def retry_after(self, loaded: _FileWatcher) -> None:
        """Check a rejected version again: `loaded` may have had a function of the same name."""
        if self._error and (self._adds_programs or self.file.services == loaded.file.services):
            self._is_unread = True

    def poll(self, now_s: float) -> None:
        if now_s < self._retry_at_s:
            return
        try:
            self._poll_trial(now_s)
            self._poll_file(now_s)
            self._poll_check(now_s)
        except OSError as error:  # A full disk, for example.
            self.cancel_check()
            self._is_unread = True
            self._retry_at_s = now_s + RETRY_S
            if (reason := f"it could not be copied and checked (will retry): {error.strerror}") != self._error:
                self._reject(reason)

    def cancel_check(self) -> None:
        if self._check is not None:
            self._check.cancel()
            self._check = None

    def _poll_file(self, now_s: float) -> None:
        if (target := os.path.realpath(self.file.path)) != self._target:
            self.file.store(self._running)  # A link now leads elsewhere, and copies are also found by that path.
            self._target = target

        changed_data = self.file.find_changed_data()
        stamp = {path: file_version(path, with_metadata=True) for path in self._paths} | changed_data
        rejected_data = {path: file_version(path) for path in self._rejected_data}
        if stamp != self._stamp or rejected_data != self._rejected_data:
            self._stamp = stamp
            self._rejected_data = rejected_data
            self._is_unread = True  # An editor may still be writing, so the next poll reads it.
        elif self._is_unread:
            self._is_unread = False
            self.cancel_check()
            self._read([*changed_data], now_s)

    def _read(self, changed_data: list[Path], now_s: float) -> None:
        stamp = file_version(self.file.path)
        try:
            version = self.file.read()
        except StopError as error:
            self._subject = str(self.file.path)
            self._error = str(error)
            self._last_read = None
            self._report(f"{error}; the previous version stays active")
            return

        is_saved_again = version == self._last_read and stamp != self._last_read_stamp
        self._last_read = version
        self._last_read_stamp = stamp

        if version.paths != self._paths:
            self._paths = version.paths  # The stamp changes with them, so the file is read again.
        elif version != self._running or changed_data or (is_saved_again and self.file.reloads_unchanged):
            self._start_check(version, changed_data, now_s)
        elif self._error:
            self._error = ""
            self._report(f"{self._subject} changed back to the running version")

    def _start_check(self, version: Version, changed_data: list[Path], now_s: float) -> None:
        self._subject = _name_changes(self.file.path, self._running, version, changed_data)
        self._adds_programs = bool(version.added)
        self._is_slow_check_reported = False
        if version.error:
            self._reject(version.error.removesuffix(_ADVICE))
        else:
            self._check = _VersionCheck(self.file, version, self._running, self._check_dir, now_s)

    def _poll_check(self, now_s: float) -> None:
        if self._check is None:
            return
        if (error := self._check.poll_error(now_s)) is None:
            if now_s - self._check.started_s >= SLOW_LOAD_S and not self._is_slow_check_reported:
                self._is_slow_check_reported = True
                self._report(f"{self._subject} changed and is still loading; the previous version runs meanwhile")
            return

        version = self._check.version
        self.cancel_check()
        self._rejected_data = read_data_file_list(self._check_dir, self.file.path) if error else {}
        if error:
            self._reject(error)
            return
        self._activate(version)
        self._error = ""
        services = self._supervisor.services
        # A service that was failing already says nothing about this version.
        self._trial_services = [name for name in self.file.services if name in services and not services[name].failure]
        self._trial_ends_s = time.monotonic() + STABLE_AFTER_S
        outcome = f"; {self._restart_warning}" if self._restart_warning else "; reloading it"
        self._report(f"{self._subject} changed{outcome}")

    def _poll_trial(self, now_s: float) -> None:
        if not self.is_on_trial:
            return
        services = [self._supervisor.services[name] for name in self._trial_services]
        failures = [f"{service.name} {service.failure}" for service in services if service.failure]
        if error := self.file.load_error() or "; ".join(failures):
            self._activate(self.good)
            self._reject(error)
            return
        is_loaded = self.file.is_loaded(self._running)
        if is_loaded is None:
            is_loaded = now_s >= self._trial_ends_s and all(map(self._supervisor.is_stable, self._trial_services))
        if is_loaded:
            self.good = self._running

    def _activate(self, version: Version) -> None:
        try:
            self.file.store(version)
        except OSError:
            self.file.store(self._running)  # Some of the copies may have been replaced.
            raise
        self._running = replace(version, added={})
        self._restart_warning = _shorten(self.file.restart_warning(version))
        self.file.reload()

    def _reject(self, reason: str) -> None:
        self._error = reason = _shorten(reason)
        self._report(f"{self._subject} changed but cannot be loaded: {reason}; the previous version stays active")


def _name_changes(path: Path, running: Version, saved: Version, changed_data: Iterable[Path]) -> str:
    """Return the name of the watched file at `path`, or if only its modules or data files have changed, theirs."""
    before = running.module_sources
    changed = [module for module, source in saved.module_sources.items() if source != before.get(module)]
    changed += changed_data
    if saved.files != running.files or not changed:
        return str(path)
    names = [str(module if path.is_absolute() else os.path.relpath(module)) for module in changed]
    return f"{_shorten(', '.join(names))} (used by {path})"


def _shorten(text: str) -> str:
    """Remove passwords from `text` and cut it, since it goes into the status file."""
    return make_printable(text)[:_REASON_CHARACTERS_MAX]
