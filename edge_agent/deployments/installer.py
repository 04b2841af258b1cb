"""Decide which release to install or verify next and when to collect garbage, and let a worker do it.

A release that an earlier process has installed runs after a quick check, and is verified in the background when it is
first needed. It is verified again when it fails with a new error.

Limits: one release is installed at a time. The one that was requested last goes first, so a large download does not
delay a fix. A release that cannot be installed is tried again with a backoff of up to RETRY_MAX_S.
Failures cause at most FAILURE_CHECKS_PER_DAY verifications of a release.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from edge_agent.functions.supervision.deployed_sources import DeploymentStatus
from edgewater.errors import EdgewaterError
from edgewater.protocol.releases import Blob, release_version
from edgewater.system.clock import Clock

from .downloads import Downloader, DownloadInterruptedError
from .store import Condition, InstalledRelease, ReleaseStore
from .worker import Worker

RETRY_MIN_S = 5.0
RETRY_MAX_S = 300.0
FAILURE_CHECKS_PER_DAY = 5
_DAY_S = 24 * 3600.0

log = logging.getLogger("edgewater.deployments")


class InstallProgress(NamedTuple):
    """The progress of a release that is not installed. `error` is why its last attempt has failed."""

    error: str = ""
    downloaded_bytes: int = 0
    total_bytes: int = 0


class _Failure(NamedTuple):
    error: str
    delay_s: float
    retry_at_s: float


def _describe_failure(status: DeploymentStatus | None) -> str:
    """Return the error of a release that does not work at all, or "". A call may be the first to import a module."""
    if status is None or status.state not in ("failed", "running"):
        return ""
    for counters in status.functions.values():
        if counters.deaths or (counters.failed and counters.failed >= counters.calls):
            return status.load_error or counters.last_error
    return status.load_error


class ReleaseInstaller:
    """Keeps the store in line with the releases that are needed. Call all methods from one thread."""

    def __init__(self, store: ReleaseStore, downloader: Downloader, worker: Worker, clock: Clock) -> None:
        self.installed: dict[Blob, InstalledRelease] = {}
        """The releases that are complete on disk and are not being deleted."""
        self.worker = worker
        self._store = store
        self._downloader = downloader
        self._clock = clock
        self._queue: list[Blob] = []
        self._installing: Blob | None = None
        self._failures: dict[Blob, _Failure] = {}
        self._kept: set[Blob] | None = set()
        self._cleaned: set[Blob] = set()
        self._unverified: set[Blob] = set()
        self._with_damaged_blobs: set[Blob] = set()
        self._repaired: set[Blob] = set()
        self._checked_errors: dict[Blob, str] = {}
        """The error for which each release is verified, or was verified without a finding."""
        self._checked_at_s: dict[Blob, list[float]] = {}

    def find_installed(self, releases: Iterable[Blob]) -> None:
        """Look for releases that an earlier process has installed. Call this once, at the start; it reads the disk."""
        for release in releases:
            self._unverified.add(release)
            if (found := self._store.find(release)) is not None:
                self.installed[release] = found

    def is_complete(self, release: Blob) -> bool:
        """Return True if the release is installed and nothing of it must be downloaded again."""
        return release in self.installed and release not in self._with_damaged_blobs

    def is_missing(self, release: Blob) -> bool:
        """Return True if the release cannot run without a download."""
        return release not in self.installed and release not in self._unverified

    def check_failure(self, release: Blob, status: DeploymentStatus | None) -> bool:
        """Have a release verified if `status` shows a new failure. Return True while its verification is pending."""
        error = _describe_failure(status)
        if error and error != self._checked_errors.get(release):
            now_s = self._clock.monotonic_s()
            recent_s = [time_s for time_s in self._checked_at_s.get(release, ()) if now_s - time_s < _DAY_S]
            if release not in self._unverified and len(recent_s) < FAILURE_CHECKS_PER_DAY:
                self._checked_at_s[release] = [*recent_s, now_s]
                self._checked_errors[release] = error
                self._unverified.add(release)
        return release in self._unverified

    def pop_repaired(self) -> set[Blob]:
        """Return the releases that were repaired since the last call. Their processes may have loaded damaged code."""
        repaired = self._repaired
        self._repaired = set()
        return repaired

    def request_garbage_collection(self) -> None:
        """Collect garbage at the next `update()`, even if nothing is to be kept."""
        self._kept = None

    def retry_now(self) -> None:
        """End the backoff of all releases that could not be installed, and verify those again that still fail."""
        self._failures.clear()
        for release in self._checked_errors.keys() - self._unverified:
            del self._checked_errors[release]

    def update(self, needed: Sequence[Blob], kept: set[Blob], to_clean: Collection[Blob] = ()) -> None:
        """Work towards a store in which `needed` is installed and nothing but `kept`, which includes it, remains.

        The releases in `to_clean` lose the files that their functions have created.
        """
        self._cleaned.intersection_update(to_clean)
        missing = [release for release in needed if not self.is_complete(release)]
        unverified = [release for release in needed if release in self._unverified]
        new = [release for release in missing if release not in self._queue]
        self._queue = new + [release for release in self._queue if release in missing]
        if self.worker.busy:
            if new or unverified or self._installing not in missing:
                self._downloader.interrupt()
        elif kept != self._kept:
            self._collect_garbage(kept, needed)
        elif unverified:
            self._verify(unverified[0])
        elif not self._cleaned.issuperset(to_clean):
            self._clean(to_clean)
        elif (release := next(filter(self._is_due, self._queue), None)) is not None:
            self._install(release)

    def _is_due(self, release: Blob) -> bool:
        return release not in self._failures or self._clock.monotonic_s() >= self._failures[release].retry_at_s

    def _collect_garbage(self, kept: set[Blob], needed: Sequence[Blob]) -> None:
        self._kept = kept
        self.installed = {release: found for release, found in self.installed.items() if release in kept}
        self._checked_errors = {release: error for release, error in self._checked_errors.items() if release in kept}
        self._checked_at_s = {release: times for release, times in self._checked_at_s.items() if release in kept}
        self.worker.start(
            functools.partial(self._store.collect_garbage, kept, needed),
            lambda _: None,
            lambda error: log.warning("cannot delete old releases: %s", error),
        )

    def _clean(self, releases: Collection[Blob]) -> None:
        self._cleaned = set(releases)
        self.worker.start(
            functools.partial(self._store.delete_written_files, releases),
            lambda _: None,
            lambda error: log.warning("cannot delete the files that stopped releases have written: %s", error),
        )

    def _verify(self, release: Blob) -> None:
        def on_result(result: tuple[Condition, InstalledRelease | None]) -> None:
            condition, installed = result
            self._unverified.discard(release)
            if installed is None:
                self.installed.pop(release, None)
            else:
                self.installed[release] = installed
            if condition is Condition.BLOBS_DAMAGED:
                self._with_damaged_blobs.add(release)
            if condition is not Condition.INTACT:
                self._checked_errors.pop(release, None)
            self._note_repairs()

        def on_error(error: EdgewaterError) -> None:
            # `install()` repeats the repair, with a backoff.
            self._unverified.discard(release)
            self._with_damaged_blobs.add(release)
            self._record_failure(release, str(error))

        job = functools.partial(self._store.verify, release, has_failed=release in self._checked_errors)
        self.worker.start(job, on_result, on_error)

    def _note_repairs(self) -> None:
        folders = self._store.repaired_folders
        for release, installed in self.installed.items():
            if installed.packages in folders or not folders.isdisjoint(installed.path.parents):
                self._repaired.add(release)
                self._checked_errors.pop(release, None)
        folders.clear()

    def _install(self, release: Blob) -> None:
        def on_result(found: InstalledRelease) -> None:
            self._installing = None
            self.installed[release] = found
            self._failures.pop(release, None)
            self._with_damaged_blobs.discard(release)
            self._note_repairs()

        def on_error(error: EdgewaterError) -> None:
            self._installing = None
            if not isinstance(error, DownloadInterruptedError):
                self._record_failure(release, str(error))

        self._installing = release
        self._store.progress = (0, 0)
        self._downloader.interrupt(False)
        self.worker.start(functools.partial(self._store.install, release, self._downloader), on_result, on_error)

    def _record_failure(self, release: Blob, error: str) -> None:
        last = self._failures.get(release)
        if last is None or last.error != error:
            log.warning("cannot install version %s: %s", release_version(release.digest), error)
        delay_s = RETRY_MIN_S if last is None else min(RETRY_MAX_S, 2 * last.delay_s)
        self._failures[release] = _Failure(error, delay_s, self._clock.monotonic_s() + delay_s)

    def describe(self, release: Blob) -> InstallProgress:
        """Return the progress of a release. An earlier error is shown until a new attempt has received something."""
        downloaded, total = self._store.progress if release == self._installing else (0, 0)
        failure = None if downloaded else self._failures.get(release)
        return InstallProgress("" if failure is None else failure.error, downloaded, total)
