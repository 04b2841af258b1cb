"""Decide which release to install next and when to collect garbage, and let a worker do it.

Limits: one release is installed at a time. The one that was requested last goes first, so a large download does not
delay a fix. A release that cannot be installed is tried again with a backoff of up to RETRY_MAX_S.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from edgewater.errors import EdgewaterError
from edgewater.protocol.releases import Blob, release_version
from edgewater.system.clock import Clock

from .downloads import Downloader, DownloadInterruptedError
from .store import InstalledRelease, ReleaseStore
from .worker import Worker

__all__ = ["InstallProgress", "ReleaseInstaller"]

RETRY_MIN_S = 5.0
RETRY_MAX_S = 300.0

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

    def find_installed(self, releases: Iterable[Blob]) -> None:
        """Look for releases that an earlier process has installed. Call this once, at the start; it reads the disk."""
        for release in releases:
            if (found := self._store.find(release)) is not None:
                self.installed[release] = found

    def request_garbage_collection(self) -> None:
        """Collect garbage at the next `update()`, even if nothing is to be kept."""
        self._kept = None

    def retry_now(self) -> None:
        """End the backoff of all releases that could not be installed."""
        self._failures.clear()

    def update(self, needed: Sequence[Blob], kept: set[Blob], to_clean: Collection[Blob] = ()) -> None:
        """Work towards a store in which `needed` is installed and nothing but `kept`, which includes it, remains.

        The releases in `to_clean` lose the files that their functions have created.
        """
        self._cleaned.intersection_update(to_clean)
        missing = [release for release in needed if release not in self.installed]
        new = [release for release in missing if release not in self._queue]
        self._queue = new + [release for release in self._queue if release in missing]
        if self.worker.busy:
            if new or self._installing not in missing:
                self._downloader.interrupt()
        elif kept != self._kept:
            self._collect_garbage(kept)
        elif not self._cleaned.issuperset(to_clean):
            self._clean(to_clean)
        elif (release := next(filter(self._is_due, self._queue), None)) is not None:
            self._install(release)

    def _is_due(self, release: Blob) -> bool:
        return release not in self._failures or self._clock.monotonic_s() >= self._failures[release].retry_at_s

    def _collect_garbage(self, kept: set[Blob]) -> None:
        self._kept = kept
        self.installed = {release: found for release, found in self.installed.items() if release in kept}
        self.worker.start(
            functools.partial(self._store.collect_garbage, kept),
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

    def _install(self, release: Blob) -> None:
        def on_result(found: InstalledRelease) -> None:
            self._installing = None
            self.installed[release] = found
            self._failures.pop(release, None)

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
