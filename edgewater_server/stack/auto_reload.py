"""Reload function, job and settings files when they are saved while `edgewater up` runs.

A version includes the modules that the file imports from its folder. A saved version is copied and checked in a process
of its own. If it loads, it replaces the copy that the services read. It is then on trial until they have run with it:
if they fail instead, the previous version is restored. A job is also checked and reloaded when a data file that it has
loaded changes, such as a model (see `stream_jobs/jobs/job_files.py`).

A function or job file that loads but declares nothing is switched off, unless it is blank.

A version that has run is kept for later starts (see `kept_versions.py`).

Guarantees: a service that restarts at any moment reads a version that passed its check, or the one `up` started with.
Limits: files are polled every POLL_INTERVAL_S, and a check may take CHECK_TIMEOUT_S. Only import statements are
followed, so a module that is loaded by `importlib` is not copied, and neither are data files.
"""

import contextlib
import itertools
import math
import os
import time
from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path

from edgewater.errors import StopError
from edgewater.system.backoff import Backoff
from edgewater.system.error_messages import make_printable
from edgewater.system.files.durable_files import sync_saved_file
from edgewater.system.files.file_versions import FileVersion, file_version
from edgewater.system.shared_files.data_file_lists import read_data_file_list
from edgewater.system.shared_files.last_good_files import get_import_folder, has_declared_nothing
from edgewater_server.serving.supervisor import STABLE_AFTER_S, Supervisor

from .boot_plan import StandIn
from .event_labels import WARNING
from .kept_versions import KeptVersions
from .version_check import VersionCheck
from .watched_files import SLOW_LOAD_S, JobFile, Program, Version, WatchedFile

POLL_INTERVAL_S = 0.5
CHECK_TIMEOUT_S = 600.0
RETRY_S = 5.0
RECHECK_BACKOFF = Backoff(30.0, 3600.0)
"""A version that was rejected at the start is checked again, because what it needs may have been slower to boot."""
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
        self._kept_versions: dict[Program, Version | None] | None = None
        self._kept_data_files: dict[Program, list[Path] | None] = {}
        self._keep_at_s = 0.0
        self._keep_error = ""

    def watch(self, file: WatchedFile, version: Version | None = None) -> None:
        """Copy `file`, or else this version of it, and watch it from now on. Raise StopError if it cannot be read.

        Call this before its services start.
        """
        check_dir = self._supervisor.copies_dir / f".check-{next(self._check_numbers)}"
        self._watchers.append(_FileWatcher(file, version or file.read(), self._supervisor, check_dir, self._report))

    def watch_from_kept(self, file: WatchedFile, kept: Version) -> None:
        """Like `watch()`, but treat a difference from `kept` like a save, and wait up to SLOW_LOAD_S for its check."""
        self.watch(file, kept)
        self._watchers[-1].choose_first_version()

    def watch_stand_in(self, file: WatchedFile, stand_in: StandIn) -> None:
        """Like `watch()`, for a file whose saved version has already been rejected."""
        self.watch(file, stand_in.version)
        self._watchers[-1].stand_in(stand_in)

    def keep_good_versions(self, kept: KeptVersions) -> None:
        """Store the versions that have run, and drop those of other files. Call this once all files are watched."""
        if time.monotonic() < self._keep_at_s:
            return
        versions = {watcher.file.program: watcher.find_version_to_keep() for watcher in self._watchers}
        for watcher in self._watchers:
            for program in watcher.good.programs:
                versions.setdefault(program, None)  # The list that has dropped this file is still on trial.
        data_files = {watcher.file.program: watcher.find_data_files_to_keep() for watcher in self._watchers}
        if versions == self._kept_versions and data_files == self._kept_data_files:
            return

        try:
            kept.replace(versions, data_files)
        except OSError as error:
            text = f"the last good versions cannot be stored for the next start (will retry): {error.strerror}"
            if text != self._keep_error:
                self._report(text)
            self._keep_error = text
            self._kept_versions = None
            self._keep_at_s = time.monotonic() + RETRY_S
        else:
            self._keep_error = ""
            self._kept_versions = versions
            self._kept_data_files = data_files

    @property
    def stand_ins(self) -> set[str]:
        """The paths of the files whose saved version has not worked since `up` started."""
        return {str(watcher.file.path) for watcher in self._watchers if watcher.is_standing_in or watcher.start_error}

    def list_running_versions(self) -> dict[Program, Version]:
        return {watcher.file.program: watcher.running for watcher in self._watchers}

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
        lines.append((self._supervisor.copies_dir, self._keep_error))
        return {str(path): line for path, line in lines if line}

    @property
    def broken_job_files(self) -> dict[str, str]:
        """The first worker of each job whose saved file is rejected, by the file's path."""
        broken = [watcher.file for watcher in self._watchers if watcher.warning]
        return {str(file.path): file.services[0] for file in broken if isinstance(file, JobFile)}

    def close(self) -> None:
        """Stop the checks in progress."""
        for watcher in self._watchers:
            watcher.cancel_check()


class _FileWatcher:
    """Takes each saved version of one file through its check and its trial."""

    def __init__(
        self, file: WatchedFile, first: Version, supervisor: Supervisor, check_dir: Path, report: Callable[[str], None]
    ) -> None:
        self.file = file
        self._supervisor = supervisor
        self._check_dir = check_dir
        self._report = report
        self.good = self.running = replace(first, added={})
        file.store_first(self.good)
        self._sync(first.paths)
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
        self._check: VersionCheck | None = None
        self._trial_services: list[str] = []
        self._trial_ends_s = self._retry_at_s = 0.0
        self._error = self._restart_warning = ""
        self.is_standing_in = False
        self._failed_start: StandIn | None = None
        """The saved version with which `up` could not start, and the reason."""
        self._has_services = True
        self._version_to_keep: Version | None = None
        self._data_files_to_keep: list[Path] | None = None
        self._recheck_at_s = math.inf
        self._rechecks = 0

    def choose_first_version(self) -> None:
        """Check the saved version before the services start, so that they never run an old one in vain."""
        self.is_standing_in = True
        self._has_services = False
        deadline_s = time.monotonic() + SLOW_LOAD_S
        while (self._is_unread or self._check is not None) and time.monotonic() < deadline_s:
            self._poll_file(time.monotonic())
            self._poll_check(time.monotonic())
            if self._check is not None:
                self._supervisor.check()
                time.sleep(0.05)
        self._has_services = True
        if self.running.declares_nothing:
            self._report(f"{WARNING} {self.file.get_notice()}")

    def stand_in(self, stand_in: StandIn) -> None:
        """Report the saved version as rejected, and leave it alone until it changes or is due for another check."""
        self.is_standing_in = True
        self._error = _shorten(stand_in.reason)
        self._report(self.warning)
        with contextlib.suppress(StopError):  # That is the reason which has just been reported.
            saved = self.file.read()
            self._paths = saved.paths
            if stand_in.has_failed_start:
                self._failed_start = replace(stand_in, version=saved, reason=self._error)
        self._stamp = self._read_stamp()
        self._is_unread = False
        self._schedule_recheck()

    def find_version_to_keep(self) -> Version | None:
        """Return the newest version that is known to work, or None if none has run yet."""
        is_due = self._version_to_keep is None and not self.is_on_trial
        if is_due and (self.good.is_switched_off or self.file.has_loaded(self.good)):
            self._version_to_keep = self.file.select_applied(self.good)
        return self._version_to_keep

    def find_data_files_to_keep(self) -> list[Path] | None:
        """Return the data files of the last good version, or None if it has not loaded yet."""
        listed = None if self.is_on_trial else self.file.list_data_files()
        # A job that has failed lists only the files that it got to.
        if listed is not None and listed != self._data_files_to_keep and self.file.has_loaded(self.good):
            self._data_files_to_keep = listed
        return self._data_files_to_keep

    @property
    def warning(self) -> str:
        if self._error:
            return f"{self._subject} cannot be loaded: {self._error}; its last good version is in use"
        if self.start_error:
            return f"{self.file.path} failed at the start: {self.start_error}; {self._restart_warning}"
        if self._restart_warning:
            return f"{self.file.path} changed: {self._restart_warning}"
        return ""

    @property
    def start_error(self) -> str:
        """Why the running version failed at the start, as long as the changes that may be the cause are untried."""
        failed = self._failed_start
        if failed is None or failed.version != self.running or not self._restart_warning:
            return ""
        return failed.reason

    @property
    def is_on_trial(self) -> bool:
        return self.running != self.good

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

    def _schedule_recheck(self) -> None:
        self._rechecks += 1
        self._recheck_at_s = time.monotonic() + RECHECK_BACKOFF.after_s(self._rechecks)

    def _read_stamp(self) -> dict[Path, FileVersion]:
        return {path: file_version(path, with_metadata=True) for path in self._paths}

    def _poll_file(self, now_s: float) -> None:
        if (target := os.path.realpath(self.file.path)) != self._target:
            self.file.store(self.running)  # A link now leads elsewhere, and copies are also found by that path.
            self._target = target

        changed_data = self.file.find_changed_data()
        stamp = self._read_stamp() | changed_data
        rejected_data = {path: file_version(path) for path in self._rejected_data}
        if stamp != self._stamp or rejected_data != self._rejected_data:
            self._stamp = stamp
            self._rejected_data = rejected_data
            self._is_unread = True  # An editor may still be writing, so the next poll reads it.
        elif self._is_unread or now_s >= self._recheck_at_s:
            self._recheck_at_s = math.inf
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

        # Even a file that was rewritten with the same content would be empty after a power cut.
        self._sync([*version.paths, *changed_data])
        is_saved_again = version == self._last_read and stamp != self._last_read_stamp
        self._last_read = version
        self._last_read_stamp = stamp

        if version.paths != self._paths:
            self._paths = version.paths
            self._is_unread = True
        elif version != self.running or changed_data or (is_saved_again and self.file.reloads_unchanged):
            self._start_check(version, changed_data, now_s)
        else:
            self.is_standing_in &= self.is_on_trial
            if self._error:
                self._error = ""
                self._report(f"{self._subject} changed back to the running version")

    def _sync(self, paths: Iterable[Path]) -> None:
        """Sync the user's own files, from which the next `up` starts. A failure does not keep them from loading."""
        for path in paths:
            try:
                sync_saved_file(path)
            except OSError as error:
                self._report(f"{WARNING} {path} cannot be synced, so a power cut may damage it: {error.strerror}")

    def _start_check(self, version: Version, changed_data: list[Path], now_s: float) -> None:
        self._subject = _name_changes(self.file.path, self.running, version, changed_data)
        self._adds_programs = bool(version.added)
        self._is_slow_check_reported = False
        if version.error:
            self._reject(version.error)
        else:
            self._check = VersionCheck(
                self.file.check_command(),
                version,
                self.running,
                self._check_dir,
                now_s,
                template=self._supervisor.template if isinstance(self.file, JobFile) else None,
                user_folders=[get_import_folder(self.file.path)],
            )

    def _poll_check(self, now_s: float) -> None:
        if self._check is None:
            return
        if (error := self._check.poll_error(now_s, CHECK_TIMEOUT_S)) is None:
            if now_s - self._check.started_s >= SLOW_LOAD_S and not self._is_slow_check_reported:
                self._is_slow_check_reported = True
                self._report(f"{self._subject} changed and is still loading; the previous version runs meanwhile")
            return

        version = self._check.version
        self.cancel_check()
        if error and not version.is_blank and has_declared_nothing(self._check_dir, self.file.path):
            version = replace(version, declares_nothing=True)
            error = ""

        self._rejected_data = read_data_file_list(self._check_dir, self.file.path) if error else {}
        if error:
            self._reject(error)
            if self.is_standing_in:
                self._schedule_recheck()
            return
        self._activate(version)
        self._error = ""
        services = self._supervisor.services
        # A service that was failing already says nothing about this version.
        self._trial_services = [name for name in self.file.services if name in services and not services[name].failure]
        self._trial_ends_s = time.monotonic() + STABLE_AFTER_S
        if not self._has_services:
            self._trial_services = list(self.file.services)
            return
        outcome = "it declares nothing, so it is switched off" if version.is_switched_off else "reloading it"
        self._report(f"{self._subject} changed; {self._restart_warning or outcome}")

    def _poll_trial(self, now_s: float) -> None:
        if not self.is_on_trial:
            return
        if self.running.is_switched_off:
            self._pass_trial()
            return

        # A job's worker is gone if its file has been switched off meanwhile.
        self._trial_services = [name for name in self._trial_services if name in self._supervisor.services]
        services = [self._supervisor.services[name] for name in self._trial_services]
        failures = [f"{service.name} {service.failure}" for service in services if service.failure]
        if error := self.file.load_error() or "; ".join(failures):
            if self.is_standing_in and self.file.is_trial_harmless(self.running, self.good):
                self._schedule_recheck()
            self._activate(self.good)
            self._reject(error)
            return
        is_loaded = self.file.is_loaded(self.running)
        if is_loaded is None:
            is_loaded = now_s >= self._trial_ends_s and all(map(self._supervisor.is_stable, self._trial_services))
        if is_loaded:
            self._pass_trial()

    def _pass_trial(self) -> None:
        self._version_to_keep = None
        self.good = self.running
        self.find_version_to_keep()  # The next trial may begin before anybody asks.
        self.is_standing_in &= bool(self._error)

    def _activate(self, version: Version) -> None:
        try:
            self.file.store(version)
        except OSError:
            self.file.store(self.running)  # Some of the copies may have been replaced.
            raise
        self.running = replace(version, added={})
        self._restart_warning = _shorten(self.file.restart_warning(version))
        if self._has_services:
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
    return make_printable(text).removesuffix(_ADVICE)[:_REASON_CHARACTERS_MAX]
