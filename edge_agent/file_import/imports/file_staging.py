"""Read a file's rows into the import store as new blocks.

The last line of a text file may be half written. If it lacks a newline, the rows of the last batch are also stored as
the file's tail. When the file has grown, reading resumes before that batch. Rows that equal those of the tail are
dropped, and the rows of the tail that do not come again are withdrawn.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from edge_agent.file_import.batches import to_storable_text
from edgewater.file_formats import FileBatch, Plan, RowSource, read_batches
from edgewater.protocol.imported_rows import RowKey, format_import_mark
from edgewater.protocol.streams import DEAD_LETTER_CHARACTERS_MAX, DEAD_LETTERS, READINGS, READINGS_TEXT

from .corrected_rows import format_missed_corrections
from .import_store import ImportRecord, ImportStore
from .live_overlap import LiveOverlap
from .row_changes import RowChanges
from .row_store import Label, RowStore
from .series import Series, count_keys, count_rows, find_time_range, group_by_name, group_keys


@dataclass(slots=True)
class ImportCounts:
    """Counts for one file.

    Attributes:
        rows: the rows that have a valid time. `all_rows` includes the others.
        unreadable_rows: the rows with at least one of the `rejected` lines and cells.
        outranked: the readings that were skipped, because earlier imports have other values for their times.
        identical: those that were skipped, because earlier imports have them.
        live: the result of the comparison with live readings.
        replaced: those of earlier imports that are deleted.
        withdrawn: those of the file's own former tail that are deleted.
        expired: those that are older than their table's retention.
        uncorrected: those that are added to a corrected period, by a description of the correction.
        frozen_tables: the tables of jobs that miss some of the readings, because retention has frozen their results.
    """

    import_id: int = 0
    rows: int = 0
    readings: int = 0
    all_rows: int = 0
    unreadable_rows: int = 0
    rejected: int = 0
    outranked: int = 0
    identical: int = 0
    live: LiveOverlap = field(default_factory=LiveOverlap)
    replaced: int = 0
    withdrawn: int = 0
    expired: Counter[str] = field(default_factory=Counter)
    uncorrected: Counter[str] = field(default_factory=Counter)
    frozen_tables: list[str] = field(default_factory=list)
    devices: set[str] = field(default_factory=set)

    @property
    def skipped(self) -> int:
        return self.identical + self.outranked + self.live.skipped + self.live.outranked

    def format_warnings(self, *, has_commands: bool = True) -> list[str]:
        """Without `has_commands`, the advice about live readings with other values is left out."""
        live = self.live if has_commands else LiveOverlap(unchecked=self.live.unchecked)
        warnings = [*live.format_warnings(self.import_id), *format_missed_corrections(self.uncorrected)]
        if self.frozen_tables:
            warnings.append(
                f"warning: the oldest of these readings will be missing from {', '.join(self.frozen_tables)}, because "
                "retention has frozen the results of their period"
            )
        return warnings


def stage_file(
    store: ImportStore,
    file: ImportRecord,
    path: Path,
    expires_us: Mapping[str, int],
    on_batch: Callable[[FileBatch, ImportCounts], None],
    source: RowSource | None = None,
) -> tuple[ImportRecord, ImportCounts]:
    """Store the rows after the file's position, and return its finished record. Call it in a transaction."""
    rows = RowStore(store)
    import_id = file.import_id
    tag = store.read_import(import_id).tag
    tail: dict[tuple[str, str], Counter[RowKey]] = {}
    for block in rows.find("tail", import_id=import_id):
        tail.setdefault((block.label.device, block.label.stream), Counter()).update(count_keys(rows.read(block)))
        rows.delete([block])
    counts = ImportCounts(import_id, rows=-file.tail_rows)
    start = position = file.tail_position or file.position
    blocks: list[tuple[Label, list[Series]]] = []
    last_rows = 0
    plan = _limit_to_planned_bytes(file)
    for batch in source.read_batches(plan, position) if source else read_batches(plan, path, position):
        start = position
        position = batch.position
        last_rows = batch.rows
        counts.rows += batch.rows
        blocks = [
            (Label("new", import_id, import_id, device, stream), series)
            for device, stream, series in _convert_batch(store, batch, file, tag)
        ]
        for label, series in blocks:
            seen = tail.get((label.device, label.stream)) if start.row <= file.position.row else None
            unseen = group_keys(_drop_seen(series, seen)) if seen else series
            rows.add(label, unseen)
            _count_block(label, unseen, counts, expires_us)
        on_batch(batch, counts)
    changes = RowChanges(store)
    for (device, stream), keys in tail.items():
        if withdrawn := +keys:
            counts.withdrawn += changes.withdraw(import_id, device, stream, withdrawn)
    has_tail = _may_end_within_line(file, path)
    for label, series in blocks if has_tail else ():
        rows.add(label._replace(role="tail"), series)
    finished = msgspec.structs.replace(
        file,
        position=position,
        rows=file.rows + counts.rows,
        tail_position=start if has_tail else None,
        tail_rows=last_rows if has_tail else 0,
        finished=True,
    )
    counts.rows = max(0, counts.rows)
    # An unreadable row may have a valid time, and the positions also count what is left out, such as a row of totals.
    counts.all_rows = max(counts.rows, min(counts.rows + counts.unreadable_rows, position.row - file.position.row))
    return finished, counts


def _has_lines(file: ImportRecord) -> bool:
    return file.plan.table.format not in ("excel", "parquet", "query")


def _limit_to_planned_bytes(file: ImportRecord) -> Plan:
    """Leave the rows that a logger appends meanwhile to the next import, which will check them."""
    table = file.plan.table
    if not _has_lines(file) or table.packed:
        return file.plan
    return msgspec.structs.replace(file.plan, table=msgspec.structs.replace(table, extent=file.extent))


def _convert_batch(
    store: ImportStore, batch: FileBatch, file: ImportRecord, tag: str
) -> Iterator[tuple[str, str, list[Series]]]:
    """Yield the series of each device and stream."""
    for stream, parts in ((READINGS, batch.numbers), (READINGS_TEXT, batch.texts)):
        for part in parts:
            if part.device is None:
                device = file.device
            elif file.gateway:
                device = store.resolve_child(file.gateway, part.device)
            elif file.plan.source:
                device = part.device  # It must stay the device of the live rows, whatever other files called so.
            else:
                device = store.resolve_device(part.device)
            yield device, stream, group_by_name(part)
    if batch.rejected:
        mark = format_import_mark(tag)
        length = DEAD_LETTER_CHARACTERS_MAX - len(mark)
        keys = (
            (to_storable_text(row.reason)[:length] + mark, row.row, to_storable_text(row.text))
            for row in batch.rejected
        )
        yield file.device, DEAD_LETTERS, group_keys(keys)


def _drop_seen(block: list[Series], seen: Counter[RowKey]) -> Iterator[RowKey]:
    """Yield the rows that are not in `seen`, and remove the others from it."""
    for series in block:
        for key in series.iterate_keys():
            if seen[key] > 0:
                seen[key] -= 1
            else:
                yield key


def _count_block(label: Label, block: list[Series], counts: ImportCounts, expires_us: Mapping[str, int]) -> None:
    if label.stream == DEAD_LETTERS:
        counts.rejected += count_rows(block)
        counts.unreadable_rows += len({line for series in block for line in series.times})
    elif block:
        counts.devices.add(label.device)
        counts.readings += count_rows(block)
        before_us = expires_us.get(label.stream)
        if before_us is not None and find_time_range(block)[0] < before_us:
            counts.expired[label.stream] += sum(ts_us < before_us for series in block for ts_us in series.times)


def _may_end_within_line(file: ImportRecord, path: Path) -> bool:
    """Return False if the file is known to have ended with a newline while it was read, or has no lines."""
    if not _has_lines(file):
        return False
    # A message may have several lines.
    if file.plan.table.packed or file.plan.source:
        return True
    try:
        with path.open("rb") as content:
            return content.seek(-1, os.SEEK_END) + 1 != file.extent or content.read(1) != b"\n"
    except OSError:
        return True  # A logger has rotated it meanwhile.
