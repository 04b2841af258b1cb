"""The invalidation journal: which rows of each table have changed since a given transaction.

Each commit records the region that it changes. Records are soon deleted, so the state of the transaction log keeps
these regions, and checkpoints carry them. Derived tables use them to decide what to recompute (see `lake.derived`).
A second journal has only the commits that delete rows. It tells a repair which rows of a backup are still valid.

Guarantees: an answer may contain rows that did not change, but never lacks one that did. Where an older release has
written a commit or a checkpoint, the answer is wider, up to the whole table. Compaction and retention change nothing.

Limits: a checkpoint has about 100 spans for each table. Only entries of similar age are merged, so the answer for a
recent transaction stays precise.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import groupby

from edgewater.protocol.time_units import datetime_to_us
from lake.transaction_log.records import Column, File, TableChange
from lake.transaction_log.regions import AFTER_ALL, EVERYTHING, Region, Span, merge_spans

RETENTION_NOTE = "retention"
"""The note of a commit that deletes expired rows."""
RECOVERY_NOTE = "recovery"
"""The note of a commit that replaces damaged files by all their rows."""

_ENTRIES_MAX = 512
_MERGED_SPANS_MAX = 8
_STATISTICS_MARGIN_US = 1_000_000
"""Delta statistics may round times."""

JournalEntry = tuple[int, Region]
"""The last transaction that the entry covers, and the rows that changed."""


def find_time_axis(columns: Iterable[Column]) -> str | None:
    """Return the column that regions of a table refer to: `ts`, else the first timestamp, else the first date."""
    candidates = _list_stable_columns(columns)
    timestamps = [column.name for column in candidates if column.type == "timestamp"]
    dates = [column.name for column in candidates if column.type == "date"]

    names = timestamps + dates
    if "ts" in names:
        return "ts"
    return names[0] if names else None


def find_device_column(columns: Iterable[Column]) -> str | None:
    """Return `device` if regions of a table can name devices."""
    has_device = any(column.name == "device" and column.type == "string" for column in _list_stable_columns(columns))
    return "device" if has_device else None


def _list_stable_columns(columns: Iterable[Column]) -> list[Column]:
    """Return the columns whose values do not change when partial rows are merged."""
    return [column for column in columns if column.fold in (None, "key")]


@dataclass(slots=True)
class Journal:
    """The changes of each table after the transaction `since`, oldest first."""

    since: int = 0
    tables: dict[str, tuple[JournalEntry, ...]] = field(default_factory=dict)

    def copy(self) -> Journal:
        return Journal(self.since, dict(self.tables))

    def record(self, number: int, table: str, change: TableChange, columns: Iterable[Column], note: str | None) -> None:
        """Add the change that transaction `number` makes to a table with these columns."""
        if region := _get_changed_region(change, columns, note):
            entries = (*self.tables.get(table, ()), (number, region))
            self.tables[table] = entries if len(entries) <= _ENTRIES_MAX else _merge_entries(entries)

    def find_changes(self, table: str, after: int) -> Region:
        """Return the rows of `table` that transactions after the number `after` have added or deleted."""
        if after < self.since:
            return EVERYTHING

        spans: list[Span] = []
        for number, region in self.tables.get(table, ()):
            if number > after:
                spans += region
        return merge_spans(spans)

    def find_latest_time(self, table: str) -> int:
        """Return the end of the latest change with known times. Later rows of `table` are unlikely."""
        ends = (region[-1].end for _, region in self.tables.get(table, ()))
        return max((end for end in ends if end < AFTER_ALL), default=AFTER_ALL)

    def compact(self) -> Journal:
        """Return a journal with few entries, for a checkpoint."""
        return Journal(self.since, {table: _merge_entries(entries) for table, entries in self.tables.items()})


def _merge_entries(entries: tuple[JournalEntry, ...]) -> tuple[JournalEntry, ...]:
    """Merge the entries whose ages, counted in records, lie between the same powers of four."""
    newest, _ = entries[-1]

    def classify_age(entry: JournalEntry) -> int:
        number, _ = entry
        return ((newest - number).bit_length() + 1) // 2

    merged = []
    for _, group in groupby(entries, classify_age):
        similar = list(group)
        last_number, region = similar[-1]
        if len(similar) > 1:
            spans = (span for _, changed in similar for span in changed)
            region = merge_spans(spans, _MERGED_SPANS_MAX)
        merged.append((last_number, region))
    return tuple(merged)


def _get_changed_region(change: TableChange, columns: Iterable[Column], note: str | None) -> Region:
    if change.invalidates is not None:
        return change.invalidates
    if not change.data_change or note == RETENTION_NOTE:
        return ()
    if change.removes:
        return EVERYTHING
    time = find_time_axis(columns)
    return merge_spans(_get_file_span(file, time) for file in change.adds)


def _get_file_span(file: File, time: str | None) -> Span:
    """Return the times that a file's statistics allow."""
    bounds = [file.stats.get(name, {}).get(time) for name in ("minValues", "maxValues")]
    may_have_nulls = file.stats.get("nullCount", {}).get(time) != 0
    if may_have_nulls or not all(isinstance(bound, str) for bound in bounds):
        return EVERYTHING[0]

    try:
        low, high = (datetime_to_us(datetime.fromisoformat(bound).replace(tzinfo=UTC)) for bound in bounds)
    except ValueError:
        return EVERYTHING[0]
    return Span(low - _STATISTICS_MARGIN_US, high + _STATISTICS_MARGIN_US).clamp()
