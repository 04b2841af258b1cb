"""The records of the table `edgewater_sent`, and those that wait to be stored there.

A record has the `id` of a row, its `table_name` and its time in `row_time_us`. If the receiver has several addresses,
`destination` is the one that answered, and `destinations` is their number. `answer` is the receiver's, or else a
`Mark`. Releases before 0.10 did not record the table, and those before 0.7 did not record the time.
Since 0.11, `row_key`, `row_device` and `row_fields` have what the row's deletion needs.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from enum import StrEnum

import pyarrow as pa
import pyarrow.compute as pc

from edgewater_server.alarms.receivers.destinations import Destination
from edgewater_server.alarms.receivers.notification import SENT
from lake.query.engine import Relation
from lake.tables.alarm_tables import ALARM_TABLES
from lake.tables.row_regions import find_row_region
from lake.tables.schema import arrow_schema
from lake.transaction_log.regions import Region

SENT_ROWS = "edgewater_sent"
SENT_SCHEMA = arrow_schema(ALARM_TABLES[SENT_ROWS])
UNSTORED_ROWS = '"edgewater unstored records"'
"""The name under which a query reads `SentRecords.build_relation()`."""
ID_COLUMN = "edgewater_id"
TIME_COLUMN = "edgewater_time_us"
KEY_COLUMN = "edgewater_row_key"
DEVICE_COLUMN = "edgewater_row_device"
FIELDS_COLUMN = "edgewater_row_fields"
RECORDED_COLUMNS = {
    ID_COLUMN: "id",
    TIME_COLUMN: "row_time_us",
    KEY_COLUMN: "row_key",
    DEVICE_COLUMN: "row_device",
    FIELDS_COLUMN: "row_fields",
}
"""The columns that a scan adds to its rows, with their names in a record."""
DELETION_PREFIX = "gone-"
HOLD_PREFIX = "hold-"
"""Neither prefix can begin a row's id, which is hexadecimal."""
DUPLICATE_KEY = "another row has the key"
"""Begins the answer for a row that the export itself has refused."""


class Mark(StrEnum):
    """The `answer` of a record that is not about an attempt to send a row."""

    ENDED = "ended"
    """The copies of a row up to the one with this id have left the table, so their ids are not used again."""
    ADOPTED = "adopted"
    """The table had this copy of a row whose record names no table."""
    UPGRADED = "upgraded"
    """All such rows of the table are adopted. The id has the number of the receiver's records that name no table."""
    OFFERED = "offered"
    """The receiver may have this row under this key."""
    COVERED = "covered"
    """This row needs no deletion of its own: another one had its key, or a user has given it up."""
    HELD = "held"
    """The table was empty, so its deletions wait for one of the next two marks with this id."""
    RELEASED = "released"
    KEPT = "kept"


NO_REFUSALS = (SENT.answer, *(mark.value for mark in Mark))


class SentRecords:
    """The records that are not stored yet. All exports share them, because they may select the same rows.

    Attributes:
        is_urgent: Whether the records must be committed before any further row is sent.
        has_refusals: Whether a receiver has refused one of the rows.
    """

    def __init__(self, recovered_offers: Sequence[pa.Table] = ()) -> None:
        self._parts: list[pa.Table] = []
        self._unsynced: list[pa.Table] = []
        self._count = 0
        self._outcomes = Counter[tuple[str, Destination]]()
        self.is_urgent = False
        self.has_refusals = False
        self._parts += [_complete(offers, {}) for offers in recovered_offers]
        self._recovered = self._combine().select(["table_name", "row_time_us"])

    def __len__(self) -> int:
        """Return the number of records other than offers."""
        return self._count

    def add_outcomes(
        self, table: str, destination: Destination, destination_count: int, rows: pa.Table, answer: str
    ) -> None:
        """Record one answer for all of `rows`, which have ID_COLUMN and other RECORDED_COLUMNS."""
        if not rows.num_rows:
            return
        values: dict[str, object] = {"table_name": table, "receiver": destination.receiver, "answer": answer}
        if destination_count > 1:
            values.update(destination=destination.label, destinations=destination_count)

        self._add(_name_as_records(rows), values)
        self._outcomes[table, destination] += rows.num_rows
        self.has_refusals |= answer not in NO_REFUSALS

    def add_marks(self, table: str, receiver: str, records: pa.Table, mark: Mark) -> None:
        """Add `records`, which have the other columns of SENT_ROWS that apply."""
        if records.num_rows:
            self._add(records, {"table_name": table, "receiver": receiver, "answer": mark.value})
            self.is_urgent = True

    def add_offers(self, table: str, receiver: str, rows: pa.Table) -> None:
        """Record the keys of `rows`. Before they are sent, make the result of `take_unsynced()` durable, or commit."""
        if rows.num_rows:
            values = {"table_name": table, "receiver": receiver, "answer": Mark.OFFERED.value}
            offers = _complete(_name_as_records(rows), values)
            self._parts.append(offers)
            self._unsynced.append(offers)

    def take_unsynced(self) -> pa.Table | None:
        """Return the offers that were added since the last call or the last `take()`."""
        offers, self._unsynced = self._unsynced, []
        return pa.concat_tables(offers) if offers else None

    def find_recovered_region(self, table: str) -> Region:
        """Return the times of the rows that were offered just before the service was killed."""
        return find_row_region(self._recovered.filter(pc.field("table_name") == table), "row_time_us", None)

    def _add(self, records: pa.Table, values: Mapping[str, object]) -> None:
        self._parts.append(_complete(records, values))
        self._count += records.num_rows

    def count_outcomes(self, table: str, destination: Destination) -> int:
        """Return how many rows of `table` the destination has answered since this object was made."""
        return self._outcomes[table, destination]

    def build_relation(self) -> Relation:
        """Return the records for a query."""
        return Relation(UNSTORED_ROWS.strip('"'), ALARM_TABLES[SENT_ROWS], None, rows=self._combine())

    def take(self) -> pa.Table:
        """Return the records to store, and forget them."""
        records = _drop_answered_offers(self._combine())
        self._parts = []
        self._unsynced = []
        self._count = 0
        self.is_urgent = self.has_refusals = False
        return records

    def _combine(self) -> pa.Table:
        if len(self._parts) != 1:
            self._parts = [pa.concat_tables([SENT_SCHEMA.empty_table(), *self._parts]).combine_chunks()]
        return self._parts[0]


def _name_as_records(rows: pa.Table) -> pa.Table:
    return pa.table({name: rows[column] for column, name in RECORDED_COLUMNS.items() if column in rows.column_names})


def _complete(records: pa.Table, values: Mapping[str, object]) -> pa.Table:
    """Return `records` with all columns of SENT_ROWS. Those that they lack come from `values`, or are null."""
    columns = []
    for field in SENT_SCHEMA:
        if field.name in records.column_names:
            columns.append(records[field.name].cast(field.type))
        else:
            columns.append(pa.repeat(pa.scalar(values.get(field.name), field.type), records.num_rows))
    return pa.table(columns, schema=SENT_SCHEMA)


def _drop_answered_offers(records: pa.Table) -> pa.Table:
    """Leave out each offer for which a receiver's acceptance has the same key."""
    is_offer = pc.equal(records["answer"], Mark.OFFERED.value)
    if not pc.any(is_offer).as_py():
        return records
    names = pc.binary_join_element_wise(records["receiver"], records["id"], records["row_key"], "\n")
    accepted = names.filter(pc.equal(records["answer"], SENT.answer)).combine_chunks()
    return records.filter(pc.invert(pc.and_(is_offer, pc.is_in(names, accepted))))
