"""Find the exports that a Kafka topic reaches, and tell the workers and the engine (see `hurried_paths.py`).

Limits: as with thresholds, a worker follows the settings of its own host. An object store keeps its intervals.
"""

import logging
from collections.abc import Callable, Iterable
from pathlib import Path

from edgewater.status.periodic import PeriodicCheck
from edgewater_server.alarms.definition.config_types import ResultExport
from lake.commits import Commits
from lake.derived.catalog_listing import list_entries
from lake.snapshots.catalog import CatalogEntry
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.stores.object_store_url import is_url
from stream_jobs.engine.sources.reader import read_stored_sources
from stream_jobs.hurried_paths import HurriedPaths, write_hurried_paths
from stream_jobs.jobs.job import DEFAULT_JOB
from stream_jobs.jobs.source_gaps import list_input_streams

from .export_source import waits_for_refresh

_log = logging.getLogger("edgewater.alarms")

_STANDBY_INTERVAL_S = 2.0


class HurriedExports:
    """Keeps the file of the stack in `directory` up to date. `tables` has the hurried ones among those exported."""

    def __init__(self, directory: Path, lake_location: str) -> None:
        self._is_object_store = is_url(lake_location)
        self._run_dir = directory / "run"
        self._inputs: object = None
        self._paths: HurriedPaths | None = None
        self.tables: set[str] = set()

    def update(self, snapshot: InternalSnapshot, results: Iterable[ResultExport]) -> None:
        exported = set[str]() if self._is_object_store else {result.table for result in results}
        if self._inputs == (inputs := (snapshot.transaction, exported)):
            return
        self._inputs = inputs

        paths = find_hurried_paths(snapshot, exported)
        self.tables = exported & paths.tables
        if paths != self._paths:
            self._paths = paths
            self._write(paths)

    def _write(self, paths: HurriedPaths) -> None:
        try:
            write_hurried_paths(self._run_dir, paths)
        except FileNotFoundError:
            _log.debug("%s does not exist, so there is no worker", self._run_dir)
        except OSError as error:
            _log.warning("exports may be a few seconds late: the workers cannot learn of them: %s", error)


class StandbyHurriedPaths(PeriodicCheck):
    """Keeps the file up to date while the service stands by, because the owner reaches only its own host's workers."""

    def __init__(
        self,
        directory: Path,
        lake: Commits,
        get_results: Callable[[], Iterable[ResultExport]],
        is_standby: Callable[[], bool],
    ) -> None:
        super().__init__("tell the workers of the hurried exports", _STANDBY_INTERVAL_S, _log)
        self._directory = directory
        self._lake = lake
        self._get_results = get_results
        self._is_standby = is_standby
        self._exports: HurriedExports | None = None

    def _check_once(self) -> None:
        if not self._is_standby():
            self._exports = None  # The owner's loop replaces the file.
            return

        self._exports = self._exports or HurriedExports(self._directory, self._lake.location)
        self._exports.update(self._lake.snapshot(held=False), self._get_results())


def find_hurried_paths(snapshot: InternalSnapshot, exported: Iterable[str]) -> HurriedPaths:
    """Return the ways from the Kafka mappings to the `exported` tables, except through tables that wait anyway."""
    paths = HurriedPaths()
    ends = [table for table in exported if not waits_for_refresh(snapshot, table)]
    if not ends:
        return paths

    entries = [entry for entry in list_entries(snapshot) if entry.kind not in ("final", "paused")]
    upstream = list_input_streams(entries, ends)
    sources = [source for source in read_stored_sources(snapshot).sources if not source.is_ended]
    sources = [source for source in sources if source.stream in upstream]
    if not sources:
        return paths

    for job, streams in _list_streams_by_job(entries, ends).items():
        if mappings := {source.mapping for source in sources if source.stream in streams}:
            paths.mappings[job] = mappings

    filled = {source.stream for source in sources}
    paths.tables = {name for name in upstream if not filled.isdisjoint(list_input_streams(entries, [name]))}
    return paths


def _list_streams_by_job(entries: list[CatalogEntry], ends: list[str]) -> dict[str, set[str]]:
    """A step without a key reads the message log itself, so it does not wait for the default job."""
    table_readers = [entry for entry in entries if entry.kind != "batch"]
    tables = list_input_streams(table_readers, ends)

    streams = {DEFAULT_JOB: tables}
    for entry in entries:
        if entry.kind == "batch" and entry.name in tables:
            streams.setdefault(entry.job, set()).update(entry.reads)
    return streams
