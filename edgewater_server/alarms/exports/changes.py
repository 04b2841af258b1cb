"""Find what one destination must get next, so that its copy equals the table: deletions, and then rows."""

from collections.abc import Collection
from dataclasses import dataclass, field

import pyarrow as pa
import pyarrow.compute as pc

from edgewater_server.alarms.definition.config_types import ResultExport
from edgewater_server.alarms.receivers.destinations import Destination
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.row_regions import find_row_region
from lake.transaction_log.regions import EVERYTHING, clip_region

from .key_queries import KeyQueries
from .left_rows import DeletionState, DueDeletion, LeftRows, build_deletion
from .row_keys import RowKey, choose_key
from .sent_records import DUPLICATE_KEY, ID_COLUMN, KEY_COLUMN, TIME_COLUMN, SentRecords
from .unsent_rows import Checkpoint, UnsentRows

_KEYED_SCANS = 10
"""After an upgrade, each scan also records the keys of this many scans' rows."""


@dataclass(frozen=True, slots=True)
class Changes:
    """The result of a scan. `rows` have the RECORDED_COLUMNS. `refusals` has the rows not to send, by answer."""

    rows: pa.Table = field(default_factory=lambda: pa.table({}))
    deletions: list[DueDeletion] = field(default_factory=list)
    refusals: dict[str, pa.Table] = field(default_factory=dict)
    is_complete: bool = True


class ChangeScanner:
    """Scans one export for one destination. The caller stores both states in one transaction with the `records`."""

    def __init__(
        self,
        result: ResultExport,
        destination: Destination,
        records: SentRecords,
        checkpoint: Checkpoint | None,
        state: DeletionState,
    ) -> None:
        self._result = result
        self._records = records
        self.unsent = UnsentRows(result, destination, checkpoint, records)
        self.left = LeftRows(result, state, records)
        self._key: RowKey | None = None
        self._may_have_outdated_keys = False
        """True from a start or a change of the key until the backlog of that time is queued."""

    def get_version(self, snapshot: InternalSnapshot) -> object:
        """Return a value that changes whenever there may be something to send."""
        return self.unsent.get_version(snapshot), self.left.get_version(snapshot)

    def scan(self, snapshot: InternalSnapshot, placeholders: Collection[str], limit: int, now_us: int) -> Changes:
        """Return up to `limit` deletions and rows each. Those of the previous scan must be finished.

        Make the records durable before sending anything. Raise RejectError if a query fails.
        """
        queries = self.unsent.open(snapshot)
        key = choose_key(self._result, queries.source)
        if key != self._key:
            self.unsent.forget_rows_ahead()  # They may lack its columns.
            self._key = key
            self._may_have_outdated_keys = True
        try:
            return self._scan(queries, key, placeholders, limit, now_us)
        except BaseException:
            self.unsent.forget_rows_ahead()  # Or the rows of this scan would be skipped.
            raise

    def _scan(
        self, queries: KeyQueries, key: RowKey, placeholders: Collection[str], limit: int, now_us: int
    ) -> Changes:
        if self.left.has_more and (deletions := self.left.find(queries, key, limit)):
            return Changes(deletions=deletions, is_complete=False)

        rows = self.unsent.scan(queries, limit, now_us)
        is_keyed = self._record_earlier_keys(queries, key, placeholders, _KEYED_SCANS * limit)
        refusals: dict[str, pa.Table] = {}
        if rows.num_rows:
            rows, refusals = self._split_duplicates(queries, key, key.add_columns(rows, placeholders))
        if not self._result.deletions:
            return Changes(rows, [], refusals, self.unsent.is_complete and is_keyed)

        outdated = self._find_outdated_keys(queries, rows)
        if queries.source.can_end:
            self._records.add_offers(self._result.table, self._result.receiver, rows)
        # Rows that were read ahead are older than the snapshot, so a deletion from it could overtake its row.
        if self.unsent.is_continued:
            return Changes(rows, outdated, refusals, is_complete=False)
        deletions = self.left.find(queries, key, limit, appended=self.unsent.appended, intact=self.unsent.intact)
        if self.left.has_more:
            self.unsent.forget_rows_ahead()
            return Changes(deletions=deletions, is_complete=False)
        self._may_have_outdated_keys &= not self.unsent.is_complete
        return Changes(rows, [*outdated, *deletions], refusals, self.unsent.is_complete and is_keyed)

    def _find_outdated_keys(self, queries: KeyQueries, rows: pa.Table) -> list[DueDeletion]:
        """Return the deletions for `rows` that may have arrived, unconfirmed, before an edit of the key."""
        if not (self._may_have_outdated_keys and rows.num_rows):
            return []
        region = find_row_region(rows, TIME_COLUMN, None)
        groups = queries.find_outdated_keys(region, rows[ID_COLUMN].to_pylist(), rows[KEY_COLUMN].to_pylist())
        return [build_deletion(group) for group in groups.to_pylist()]

    def _record_earlier_keys(self, queries: KeyQueries, key: RowKey, placeholders: Collection[str], limit: int) -> bool:
        """Record the keys of some present rows that an earlier release has sent. Return True if none is left."""
        state = self.left.state
        if not self.unsent.has_adopted(queries):
            return False
        if state.unkeyed == EVERYTHING and not queries.has_rows_without_key():
            state.unkeyed = ()
        if not state.unkeyed:
            return True

        end = queries.find_time_after(state.unkeyed, limit)
        rest = clip_region(state.unkeyed, end) if queries.has_selected_rows(clip_region(state.unkeyed, end)) else ()
        region = clip_region(state.unkeyed, end=end) if rest else state.unkeyed
        rows = queries.find_unkeyed(region, EVERYTHING if self.unsent.has_untimed_records else region)
        if rows.num_rows:
            self._records.add_offers(self._result.table, self._result.receiver, key.add_columns(rows, placeholders))
            self._records.is_urgent = True
        state.unkeyed = rest
        return not rest

    def _split_duplicates(
        self, queries: KeyQueries, key: RowKey, rows: pa.Table
    ) -> tuple[pa.Table, dict[str, pa.Table]]:
        """End the rows that `rows` replace. Return those to send, and by answer those whose written key is taken."""
        if key.has_time and not self._result.key:
            return rows, {}  # The scan has ended the rows that left at these times.

        keys = rows[KEY_COLUMN].to_pylist()
        region = find_row_region(rows, TIME_COLUMN, None) if key.has_time else EVERYTHING
        is_other = ~pc.field("id").isin(rows[ID_COLUMN].combine_chunks())
        others = queries.find_live(region, keys).filter(is_other)
        if others.num_rows:
            self.unsent.end_records(queries, others["row_time_us"])
        if not self._result.key:
            return rows, {}
        if others.num_rows:
            region = find_row_region(others, "row_time_us", None)
            others = queries.find_live(region, keys, only_selected=True).filter(is_other)

        taken = set(others["row_key"].to_pylist())
        accepted = []
        refused: dict[str, list[int]] = {}
        for position, text in enumerate(keys):
            if text in taken:
                refused.setdefault(f"{DUPLICATE_KEY} {text}", []).append(position)
            else:
                taken.add(text)
                accepted.append(position)
        refusals = {answer: rows.take(positions) for answer, positions in refused.items()}
        return rows.take(pa.array(accepted, pa.int64())), refusals
