"""Store the first host's digests in the lake, and hold the other hosts to them.

They are the state of a consumer position, which earlier releases ignore.

Guarantees: the first host stores a job's digest before it registers that version. From that transaction on, the lake
rejects every commit of a further host's other version, even if that host has not noticed the edit yet.

Limits: a further host makes one request every FETCH_INTERVAL_S. The first host makes none until its project changes.
"""

import contextlib
import logging
import os
from collections.abc import Callable, Mapping

from edgewater.errors import FencedError
from edgewater.status.jobs import ProjectDifference
from edgewater.status.periodic import PeriodicCheck
from lake.commits import Commits
from lake.project_zone import adopt_catalog_zone, record_timezone
from lake.snapshots.progress import ProgressStore
from lake.transaction_log.log_state import LogState, PositionState

from .digests import (
    FIRST_FILE,
    OWN_FILE,
    RETENTION,
    ProjectDigests,
    decode_digests,
    describe_difference,
    get_digests_folder,
    is_further_host,
    read_digests,
    write_digests,
)
from .generation import ReplacedError, get_first_host_directory, is_replaced
from .hosts import DIRECTORY_VARIABLE, get_host_name, is_in_cluster
from .lake_generation import DIGESTS_POSITION, guard_generation, settle_generation

__all__ = ["DIGESTS_POSITION", "ProjectWatch", "StoredDigests", "guard_job", "store_own_digests"]

_log = logging.getLogger("edgewater.worker")

FETCH_INTERVAL_S = 5.0
_STORE_INTERVAL_S = 1.0


class StoredDigests:
    """Reads the digests from a state of the lake. Large ones are a file, which is read once."""

    def __init__(self, lake: Commits) -> None:
        self._storage = lake.storage
        self._latest: tuple[int, ProjectDigests | None] = 0, None

    def read(self, positions: Mapping[tuple[str, int], PositionState]) -> ProjectDigests | None:
        store = ProgressStore(self._storage, positions)
        transaction, digests = self._latest
        if transaction != store.get_transaction(DIGESTS_POSITION):
            digests = decode_digests(store.read_state(DIGESTS_POSITION))
            self._latest = store.get_transaction(DIGESTS_POSITION), digests
        return digests


def _read_digests_to_store() -> ProjectDigests | None:
    if is_further_host() or not is_in_cluster():
        return None
    return read_digests(get_digests_folder() / OWN_FILE)


def store_own_digests(lake: Commits) -> None:
    """On the first host of a cluster, store its digests unless the lake has them.

    Raise RetryError on failure, and ReplacedError if another host has become the first.
    """
    while _read_digests_to_store() is not None:
        lake.catch_up()
        settle_generation(lake)
        store = ProgressStore(lake.storage, lake.list_positions())
        # The file is read after the position, so that older digests cannot replace those of another process.
        own = _read_digests_to_store()
        if own is None or own == decode_digests(store.read_state(DIGESTS_POSITION)):
            return
        try:
            guard_generation(lake).write({}, [store.update_state(DIGESTS_POSITION, 0, own.encode())])
        except FencedError:
            continue
        return


def guard_job(lake: Commits, digest: str) -> Commits:
    """Return a handle that writes only while the first host runs the job with `digest`, which is "" on that host."""
    if not digest:
        return guard_generation(lake)
    stored = StoredDigests(lake)

    def find_objection(log_state: LogState) -> str:
        first = stored.read(log_state.chains)
        return (
            "" if first is not None and first.has_job(digest) else "the first host does not run this version of the job"
        )

    return lake.with_guard(find_objection)


class ProjectWatch(PeriodicCheck):
    """The default worker's thread that stores the digests on the first host, and fetches them on the others.

    The first host also records `timezone`, and calls `follow_zone` if the catalog has another. It does so only once, so
    that workers that disagree do not take turns.
    """

    def __init__(
        self, lake: Commits, timezone: str | None = None, follow_zone: Callable[[Commits, str], None] | None = None
    ) -> None:
        self._lake = lake
        self._follow_zone = follow_zone
        self._unrecorded_zone = timezone
        self._stored = StoredDigests(lake)
        self._is_further = is_further_host()
        self._written: ProjectDigests | None = None
        interval_s = FETCH_INTERVAL_S if self._is_further else _STORE_INTERVAL_S
        super().__init__("share the digests and the time zone of the project", interval_s, _log, delay_s=interval_s)

    def start(self) -> None:
        may_be_in_cluster = bool(os.environ.get(DIRECTORY_VARIABLE))
        if may_be_in_cluster or self._unrecorded_zone is not None:
            self.check()  # `up` starts the jobs as soon as the worker is ready.
            super().start()

    def _check_once(self) -> None:
        if self._is_further:
            self._lake.catch_up()
            first = self._stored.read(self._lake.list_positions())
            if first is not None and first != self._written:
                write_digests(get_digests_folder() / FIRST_FILE, first)
                self._written = first
            return

        with contextlib.suppress(ReplacedError):  # `up` finds the mark, and stops with this error.
            settle_generation(self._lake)
            own = _read_digests_to_store()
            if own is not None and own != self._stored.read(self._lake.list_positions()):
                store_own_digests(self._lake)
            if self._unrecorded_zone is not None:
                lake = guard_generation(self._lake)
                record_timezone(lake, self._unrecorded_zone)
                is_changed = adopt_catalog_zone(lake, self._unrecorded_zone) != self._unrecorded_zone
                if is_changed and self._follow_zone is not None:
                    self._follow_zone(lake, self._unrecorded_zone)
                self._unrecorded_zone = None

    def find_difference(self) -> ProjectDifference | None:
        """Return the entry for the status. This does not wait for the lake."""
        own = read_digests(get_digests_folder() / OWN_FILE) if self._is_further else None
        return None if own is None else describe_difference(get_host_name(), own, self._written)

    def has_first_retention(self) -> bool:
        """Return True if this host may record ages and delete old rows or records."""
        if not self._is_further:
            directory = get_first_host_directory()
            return directory is None or not is_replaced(directory)

        own = read_digests(get_digests_folder() / OWN_FILE)
        first = self._stored.read(self._lake.list_positions())
        if own is None or first is None or first.is_retention_paused:
            return False
        return own.agrees_on(first, RETENTION)
