"""Find the rows of a table's lost files in older files (see `row_sources.py`). Nothing in the lake is changed.

The inputs of a compaction have exactly the rows of its file. In any other earlier version of the table, the candidates
are the rows within the lost files' bounds that no intact file has now. Each was either lost or deleted. It is recovered
if no deletion and no retention has touched its time and device since, or if its stored minute lacks exactly the
candidates. The others are doubtful, unless they are known to be erased, expired or deleted.

Guarantees: a recovered row was in a lost file, and no row is recovered more often than it was there.

Limits: the candidates of a table are written to the temporary folder a few times. A partial row is no candidate if a
newer intact file has its key.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import pyarrow as pa

from edgewater.errors import RetryError
from edgewater.protocol.streams import READINGS, UNSET_CLOCK
from lake.commits import Commits
from lake.compaction.file_merging import fetch_file, get_sort_columns
from lake.compaction.retention_policy import RECEIVED_AT, find_time_column, has_unset_clock_column
from lake.damage.data_files import measure_file
from lake.damage.inspection import is_disk_error
from lake.devices.tombstones import TOMBSTONES_POSITION, decode_tombstones
from lake.repair.losses import Loss
from lake.repair.lost_minutes import build_minute_condition, has_stored_minutes
from lake.repair.minute_proof import MinuteProof
from lake.repair.row_sets import RowSet, RowWorkspace
from lake.repair.row_sources import EarlierVersion, find_row_sources
from lake.snapshots.catalog import find_owners
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import RETENTION
from lake.stores import paths
from lake.stores.storage import Storage
from lake.tables.aggregate import is_mergeable
from lake.tables.file_checksums import DamagedFileError
from lake.tables.minute_view import MINUTES
from lake.tables.row_regions import region_condition, time_literal
from lake.tables.schema import JOB_CATALOG, JOB_MEMORY, JOB_TABLES, STORED_HOURS
from lake.tables.sql_quoting import quote_identifier, quote_literal
from lake.transaction_log.invalidations import find_device_column, find_time_axis
from lake.transaction_log.regions import BEFORE_ALL, Region, merge_spans


@dataclass(frozen=True, slots=True)
class Recovery:
    """The result of the search for one table's `losses`. It `is_complete` if `rows` are all that these files had."""

    losses: Sequence[Loss]
    rows: RowSet
    doubtful: RowSet
    is_complete: bool
    workspace: RowWorkspace

    def read_rows(self, where: str = "true") -> Iterator[pa.Table]:
        """Yield the recovered rows, sorted as by a compaction, in one chunk for each new file."""
        if self.rows.row_count:
            keys = ", ".join(map(quote_identifier, get_sort_columns(self.workspace.unmerged_columns)))
            order = f"ORDER BY {keys}" if keys else ""
            yield from self.workspace.stream(f"FROM recovered WHERE {where} {order}", recovered=self.rows)


def find_lost_rows(
    lake: Commits, snapshot: InternalSnapshot, backup: Storage | None, losses: Sequence[Loss], folder: Path
) -> Recovery:
    """Search for the rows of `losses`, which are all damaged files of one table. `snapshot` must leave them out.

    The result has its files in the temporary `folder`.
    """
    return _RowSearch(lake, snapshot, backup, losses, folder).run()


class _RowSearch:
    def __init__(
        self, lake: Commits, snapshot: InternalSnapshot, backup: Storage | None, losses: Sequence[Loss], folder: Path
    ) -> None:
        self._lake = lake
        self._snapshot = snapshot
        self._backup = backup
        self._losses = losses
        self._table = losses[0].table
        self._columns = snapshot.stored_columns(self._table)
        self._workspace = RowWorkspace(folder, self._table, self._columns)

    def run(self) -> Recovery:
        if self._snapshot.get_source(self._table) != self._table:
            return self._build_partial(RowSet(), RowSet())  # Nobody reads the files of a view.

        lost_files = [Path(loss.path).name for loss in self._losses]
        sources = find_row_sources(self._lake, self._backup, self._table, lost_files)
        inputs = [name for names in sources.compactions.values() for name in names]
        recovered = self._fetch_intact_files(inputs)
        has_all_inputs = len(sources.compactions) == len(lost_files) and len(recovered.files) == len(inputs)
        if self._count_missing(recovered) == 0 or (has_all_inputs and is_mergeable(self._columns)):
            return Recovery(self._losses, recovered, RowSet(), True, self._workspace)

        recovered, candidate_sets = self._search_versions(sources.versions, recovered)
        missing_count = self._count_missing(recovered)
        if missing_count == 0:
            return Recovery(self._losses, recovered, RowSet(), True, self._workspace)
        if missing_count is not None and missing_count < 0:
            # The files cannot have had so many rows, so some of the evidence is wrong.
            candidate_sets.append(recovered)
            recovered = RowSet()
        return self._build_partial(recovered, self._collect_doubtful(candidate_sets, recovered))

    def _search_versions(self, versions: Sequence[EarlierVersion], recovered: RowSet) -> tuple[RowSet, list[RowSet]]:
        """Return `recovered` with all further rows that have a proof, and the candidates of each version."""
        workspace = self._workspace
        candidate_sets = []
        for version in versions:
            candidates = self._find_candidates(version, recovered)
            if candidates.row_count:
                candidate_sets.append(candidates)
                untouched = workspace.filter(candidates, self._build_untouched_condition(version))
                recovered += workspace.subtract(untouched, recovered)

        if self._count_missing(recovered) != 0 and (minutes := self._open_minutes()):
            for candidates in candidate_sets:
                recovered += minutes.select_confirmed(workspace.subtract(candidates, recovered), recovered)
        return recovered, candidate_sets

    def _count_missing(self, recovered: RowSet) -> int | None:
        """Return how many rows are still lost, or None if that is unknown. Compaction merges partial rows."""
        counts = [loss.row_count for loss in self._losses if loss.row_count is not None]
        if len(counts) < len(self._losses) or is_mergeable(self._columns):
            return None
        return sum(counts) - recovered.row_count

    def _fetch_intact_files(self, names: Iterable[str]) -> RowSet:
        """Return the rows of those files of which the backup or the lake has an intact copy."""
        files = []
        row_count = 0
        for name in names:
            path = paths.table_file(self._table, name)
            for storage in filter(None, (self._backup, self._lake.storage)):
                try:
                    file = measure_file(storage, path).file
                    files.append(fetch_file(storage, path, file.size, self._workspace.folder))
                except DamagedFileError:
                    continue
                except RetryError as error:
                    if not is_disk_error(storage, error):
                        raise
                    continue
                row_count += file.stats["numRecords"]
                break
        return RowSet(tuple(files), row_count)

    def _find_candidates(self, version: EarlierVersion, recovered: RowSet) -> RowSet:
        """Return the rows of `version` that are within the bounds of the lost files, and in no intact file."""
        created = self._lake.coordinator.read_state(lambda log_state: log_state.tables[self._table].created)
        if version.transaction is not None and version.transaction < created:
            return RowSet()  # That table was dropped, and had other columns.

        live = {Path(location).name: location for location in self._snapshot.files(self._table)}
        # Without a checksum, a damaged file may look intact.
        lost_files = {Path(loss.path).name for loss in self._losses}
        older = self._fetch_intact_files(sorted(version.files - live.keys() - lost_files))
        if not older.row_count:
            return older

        newer_files = [location for name, location in live.items() if name not in version.files]
        newer = self._snapshot.relation_with_files(self._table, newer_files)
        newer = replace(newer, columns=self._workspace.unmerged_columns)
        bounds = self._build_bounds_condition(self._losses)
        if not is_mergeable(self._columns):
            sql = f"FROM older WHERE {bounds} EXCEPT ALL FROM newer WHERE {bounds}"
            return self._workspace.select(sql, older=older, newer=newer)

        # A partial row may have been merged into any other with its key.
        keys = [quote_identifier(column.name) for column in self._columns if column.fold == "key"]
        same_key = " AND ".join(f"o.{key} IS NOT DISTINCT FROM n.{key}" for key in keys) or "true"
        sql = f"""FROM (FROM older WHERE {bounds}) AS o
            ANTI JOIN (FROM newer WHERE {bounds} UNION ALL FROM recovered) AS n ON {same_key}"""
        return self._workspace.select(sql, older=older, newer=newer, recovered=recovered)

    def _build_region_condition(self, region: Region) -> str:
        time = find_time_axis(self._columns)
        is_date = any(column.name == time and column.type == "date" for column in self._columns)
        return region_condition(region, time, find_device_column(self._columns), is_date=is_date)

    def _build_bounds_condition(self, losses: Sequence[Loss]) -> str:
        condition = f"({self._build_region_condition(merge_spans(loss.times for loss in losses))})"
        bounds = [device for loss in losses for device in (loss.first_device, loss.last_device)]
        devices = [device for device in bounds if device is not None]
        if len(devices) == len(bounds):
            condition += f" AND device BETWEEN {quote_literal(min(devices))} AND {quote_literal(max(devices))}"
        return condition

    def _build_untouched_condition(self, version: EarlierVersion) -> str:
        """Return SQL that is true for the rows that nothing can have deleted since `version`."""
        since = version.transaction
        if since is None:
            return "false"

        deleted = self._lake.coordinator.read_state(lambda state: state.deletions.find_changes(self._table, since))
        touched = self._build_region_condition(deleted)
        if self._snapshot.progress.get_transaction(self._table + RETENTION) > since:
            touched += f" OR {self._build_expired_condition()}"
        return f"({touched}) IS NOT TRUE"

    def _build_expired_condition(self) -> str:
        cutoff_us = self._snapshot.progress.read_retention(self._table).cutoff
        column = find_time_column(self._columns)
        if column is None or cutoff_us == BEFORE_ALL:
            return "false"

        time = quote_identifier(column)
        if has_unset_clock_column(self._columns):
            time = f"CASE WHEN {UNSET_CLOCK} IS NULL THEN {time} ELSE {RECEIVED_AT} END"
        return f"{time} < {time_literal(cutoff_us)}"

    def _open_minutes(self) -> MinuteProof | None:
        snapshot = self._snapshot
        if self._table != READINGS or not has_stored_minutes(snapshot) or not has_unset_clock_column(self._columns):
            return None
        readings_where = build_minute_condition(snapshot, self._losses, "ts")
        minutes_where = build_minute_condition(snapshot, self._losses, "minute")
        return MinuteProof(snapshot, self._workspace, readings_where, minutes_where)

    def _collect_doubtful(self, candidate_sets: Sequence[RowSet], recovered: RowSet) -> RowSet:
        doubtful = RowSet()
        for candidates in candidate_sets:
            doubtful += self._workspace.subtract(candidates, recovered + doubtful)
        if not doubtful.row_count:
            return doubtful
        if minutes := self._open_minutes():
            doubtful = minutes.drop_refuted(doubtful, recovered)

        # The file of doubtful rows is never cleaned, so it must not preserve what the user wants to be gone.
        progress = self._snapshot.progress
        has_retention = progress.read_retention(self._table).age_s is not None
        unwanted = self._build_expired_condition() if has_retention else "false"
        erased = decode_tombstones(progress.read_state(*TOMBSTONES_POSITION))
        if erased and any(column.name.lower() == "device" for column in self._columns):
            unwanted += f" OR device::VARCHAR IN ({', '.join(map(quote_literal, erased))})"
        return self._workspace.filter(doubtful, f"({unwanted}) IS NOT TRUE")

    def _build_partial(self, recovered: RowSet, doubtful: RowSet) -> Recovery:
        """Return a result without the rows that will be computed again, and count the others for each loss."""
        workspace = self._workspace
        if (recovered.row_count or doubtful.row_count) and (recomputed := self._build_recomputed_condition()):
            recovered = workspace.filter(recovered, f"({recomputed}) IS NOT TRUE")
            doubtful = workspace.filter(doubtful, f"({recomputed}) IS NOT TRUE")

        # If the bounds of lost files overlap, only the sum of these counts is certain.
        losses = []
        unassigned = recovered.row_count
        for loss in self._losses:
            count = min(unassigned, loss.row_count or unassigned)
            if count and len(self._losses) > 1:
                count = min(count, workspace.count_matches(recovered, self._build_bounds_condition([loss])))
            losses.append(replace(loss, recovered_count=count))
            unassigned -= count
        return Recovery(losses, recovered, doubtful, False, workspace)

    def _build_recomputed_condition(self) -> str | None:
        """Return SQL for the rows that are computed again after a loss, or None if all are worth keeping."""
        if self._table == MINUTES:
            return build_minute_condition(self._snapshot, self._losses, "minute")
        if self._table in (JOB_CATALOG, JOB_MEMORY, JOB_TABLES):
            return "true"  # A part of a job's state or definition is of no use.

        owner = find_owners(self._snapshot.catalog).get(self._table)
        if self._table != STORED_HOURS and (owner is None or owner.kind not in ("stored", "keyed")):
            return None

        # Where some results are frozen, the engine itself replaces the others.
        name = owner.options["step"] if owner is not None and owner.kind == "keyed" else self._table
        slots = [progress for (table, _), progress in self._snapshot.progress.list_progress().items() if table == name]
        return "true" if slots and all(progress.horizon == BEFORE_ALL for progress in slots) else None
