"""Compare the results of a rerun with those of a table, and replace them, one period of `row_ts` at a time.

The new results stay in the rerun's journal, so memory does not grow with their number.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.protocol.streams import ROW_KEY_COLUMN
from lake.refresh.replacement import Replacement
from lake.tables.row_regions import find_changed_region
from lake.tables.schema import columns_from_schema, conform_rows
from lake.tables.staging import Removal
from lake.transaction_log.regions import Region, Span, merge_spans
from stream_jobs.jobs.keyed_state import ROW_TS_COLUMN

from .results import Difference, ObsoleteResults, Range, compare_results
from .step_input import StepInput


@dataclass(slots=True)
class JournaledResults:
    """The new results for one table. `empty` has their columns, and `parts` their times and how to load them."""

    empty: pa.Table | None = None
    parts: list[tuple[Span, Callable[[], pa.Table]]] = field(default_factory=list)
    filled_columns: set[str] = field(default_factory=set)
    """The columns in which some result has a value."""

    def add(self, rows: pa.Table, load: Callable[[], pa.Table]) -> None:
        schemas = [rows.schema] if self.empty is None else [self.empty.schema, rows.schema]
        self.empty = pa.unify_schemas(schemas, promote_options="permissive").empty_table()
        self.filled_columns.update(name for name in rows.column_names if rows[name].null_count < rows.num_rows)

        first, last = pc.min_max(rows[ROW_TS_COLUMN]).values()
        self.parts.append((Span(first.value, last.value + 1), load))

    def list_empty_columns(self) -> list[str]:
        """Return the table's columns in which no new result has a value, if there are any results."""
        names = [] if self.empty is None else self.empty.column_names
        return [name for name in names if name not in self.filled_columns and name != ROW_KEY_COLUMN]

    def read(self, period: Span) -> Iterator[pa.Table]:
        for span, load in self.parts:
            if span.start < period.end and period.start < span.end:
                rows = load()
                times = rows[ROW_TS_COLUMN].cast(pa.int64())
                yield rows.filter(pc.and_(pc.greater_equal(times, period.start), pc.less(times, period.end)))


@dataclass(frozen=True, slots=True)
class TableRewrite:
    """The replacement of the results of `table` in `ranges`.

    Attributes:
        periods: Ascending periods that cover all time.
        read: Yields the new results of a period.
        empty: The columns that the table has with the new results, or None if there are none.
    """

    source: StepInput
    table: str
    ranges: Sequence[Range]
    periods: Sequence[Span]
    read: Callable[[Span], Iterator[pa.Table]]
    empty: pa.Table | None

    def compare(self, ranges: Sequence[Range]) -> Iterator[Difference]:
        """Yield for each period how the new results differ from the stored ones in `ranges`."""
        for period in self.periods:
            parts = [*map(self._conform, self.read(period))]
            rows = pa.concat_tables(parts, promote_options="permissive") if parts else None
            clipped = []
            for key, start, end in ranges:
                if start < period.end and period.start < end:
                    clipped.append(Range(key, max(start, period.start), min(end, period.end)))
            yield compare_results(self.source, self.table, rows, clipped)

    def plan(self) -> Replacement:
        """Return the change. Its rows are read while the transaction is prepared."""
        obsolete = ObsoleteResults()
        added: Region = ()
        for difference in self.compare(self.ranges):
            obsolete.add(difference)
            if difference.added.num_rows:
                columns = columns_from_schema(difference.added.schema, self.table)
                added = merge_spans((*added, *find_changed_region(difference.added, columns)))
        if not obsolete and not added:
            return Replacement()

        # Appended rows would have to be in memory all at once, whereas those of a removal are written file by file.
        removal = obsolete.plan_removal(self.source, self.table) or Removal((), deleted=())
        differences = self.compare(obsolete.subtract_from(self.ranges))
        new_rows = (self._conform(difference.added) for difference in differences if difference.added.num_rows)
        changed = merge_spans((*removal.deleted, *added))
        return Replacement(self.empty, Removal(removal.files, chain(removal.rest, new_rows), changed))

    def _conform(self, rows: pa.Table) -> pa.Table:
        assert self.empty is not None
        return conform_rows(rows, columns_from_schema(self.empty.schema, self.table), self.table)
