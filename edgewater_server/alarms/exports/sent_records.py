"""The records of the table `edgewater_sent`, and those that wait to be stored there.

A record has the `id` of a row, its `table_name` and its time in `row_time_us`. If the receiver has several addresses,
`destination` is the one that answered, and `destinations` is their number. `answer` is the receiver's, or else a
`Mark`. Releases before 0.10 did not record the table, and those before 0.7 did not record the time.
"""

from collections import Counter
from enum import StrEnum

import pyarrow as pa

from edgewater_server.alarms.receivers.destinations import Destination
from edgewater_server.alarms.receivers.notification import SENT
from lake.query.engine import Relation
from lake.tables.alarm_tables import ALARM_TABLES
from lake.tables.schema import arrow_schema

SENT_ROWS = "edgewater_sent"
SENT_SCHEMA = arrow_schema(ALARM_TABLES[SENT_ROWS])
UNSTORED_ROWS = '"edgewater unstored records"'
"""The name under which a query reads `SentRecords.build_relation()`."""
ID_COLUMN = "edgewater_id"
TIME_COLUMN = "edgewater_time_us"


class Mark(StrEnum):
    """The `answer` of a record that is not about an attempt to send a row."""

    ENDED = "ended"
    """The copies of a row up to the one with this id have left the table, so their ids are not used again."""
    ADOPTED = "adopted"
    """The table had this copy of a row whose record names no table."""
    UPGRADED = "upgraded"
    """All such rows of the table are adopted. The id has the number of the receiver's records that name no table."""


class SentRecords:
    """The records that are not stored yet. All exports share them, because they may select the same rows.

    Attributes:
        is_urgent: Whether the records must be committed before any further row is sent.
        has_refusals: Whether a receiver has refused one of the rows.
    """

    def __init__(self) -> None:
        self._parts: list[pa.Table] = []
        self._count = 0
        self._outcomes = Counter[tuple[str, Destination]]()
        self.is_urgent = False
        self.has_refusals = False

    def __len__(self) -> int:
        return self._count

    def add_outcomes(
        self, table: str, destination: Destination, destination_count: int, rows: pa.Table, answer: str
    ) -> None:
        """Record one answer for all of `rows`, which have ID_COLUMN and TIME_COLUMN."""
        if not rows.num_rows:
            return
        values: dict[str, object] = {"table_name": table, "receiver": destination.receiver, "answer": answer}
        if destination_count > 1:
            values.update(destination=destination.label, destinations=destination_count)

        self._add(pa.table({"id": rows[ID_COLUMN], "row_time_us": rows[TIME_COLUMN]}), values)
        self._outcomes[table, destination] += rows.num_rows
        self.has_refusals |= answer != SENT.answer

    def add_marks(self, table: str, receiver: str, records: pa.Table, mark: Mark) -> None:
        """Add `records`, which have the other columns of SENT_ROWS that apply."""
        if records.num_rows:
            self._add(records, {"table_name": table, "receiver": receiver, "answer": mark.value})
            self.is_urgent = True

    def _add(self, records: pa.Table, values: dict[str, object]) -> None:
        columns = []
        for field in SENT_SCHEMA:
            if field.name in records.column_names:
                columns.append(records[field.name].cast(field.type))
            else:
                columns.append(pa.repeat(pa.scalar(values.get(field.name), field.type), records.num_rows))
        self._parts.append(pa.table(columns, schema=SENT_SCHEMA))
        self._count += records.num_rows

    def count_outcomes(self, table: str, destination: Destination) -> int:
        """Return how many rows of `table` the destination has answered since this object was made."""
        return self._outcomes[table, destination]

    def build_relation(self) -> Relation:
        """Return the records for a query."""
        return Relation(UNSTORED_ROWS.strip('"'), ALARM_TABLES[SENT_ROWS], None, rows=self._combine())

    def take(self) -> pa.Table:
        """Return the records to store, and forget them."""
        records = self._combine()
        self._parts = []
        self._count = 0
        self.is_urgent = self.has_refusals = False
        return records

    def _combine(self) -> pa.Table:
        if len(self._parts) != 1:
            self._parts = [pa.concat_tables([SENT_SCHEMA.empty_table(), *self._parts]).combine_chunks()]
        return self._parts[0]
