"""Find out which devices have sent a reading or a column, at a cost that does not grow with the table's history.

Limits: only a table's newest FILES_MAX files are searched, and of those without a summary only about ROWS_MAX rows.
Each file is read once. A device is remembered for as long as its `SenderIndex` lives.
"""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import replace

import pyarrow as pa

from edgewater.protocol.streams import READINGS, READINGS_TEXT
from lake.query.engine import QueryLimits
from lake.query.relations import Relation
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.sql_quoting import quote_identifier, quote_literal

from .readings import FILES_MAX

ROWS_MAX = 20_000_000
SUMMARY_ROWS_MIN = 100_000
_LIMITS = QueryLimits(None, 500_000_000, threads=1)


class SenderIndex:
    """The devices that have rows in `table`, and those that have a value for each of `names`.

    The names are those of readings in `readings` and `readings_text`, and those of columns in any other table.
    """

    def __init__(self, table: str, names: Iterable[str]) -> None:
        self.table = table
        self.names = frozenset(names)
        self.devices: set[str] = set()
        self.senders = defaultdict[str, set[str]](set)
        self.null_senders = defaultdict[str, set[str]](set)
        """The devices that have sent a reading without a value."""
        self.is_partial = False
        """Whether the table has older rows that were not searched."""
        self._searched: set[str] = set()
        self._uncommitted: tuple[str, ...] = ()

    def update(self, snapshot: InternalSnapshot) -> None:
        """Add the devices in the uncommitted rows and in the files that have not been read."""
        files = snapshot.files(self.table)
        newest = files[:FILES_MAX]
        unread = [file for file in newest if file not in self._searched]
        if unread:
            chosen = self._choose_files(snapshot, unread)
            relation = replace(snapshot.relation_with_files(self.table, chosen), rows=None)
            if self.table in (READINGS, READINGS_TEXT):
                self._add_readings(snapshot, relation)
            else:
                self._add_columns(snapshot, relation)
            self.is_partial |= len(chosen) < len(unread) or len(newest) < len(files)
        self._searched = set(newest)

        uncommitted = snapshot.list_uncommitted_files(self.table)
        if uncommitted != self._uncommitted and (rows := snapshot.uncommitted_rows(self.table)) is not None:
            self._add_uncommitted(rows)
        self._uncommitted = uncommitted

    def _add_uncommitted(self, rows: pa.Table) -> None:
        """Add rows that are in memory. They change all the time, and starting a query costs more than reading them."""
        self.devices.update(_list_distinct(rows["device"]))
        if self.table not in (READINGS, READINGS_TEXT):
            for name in self.names.intersection(rows.column_names):
                self.senders[name].update(_list_distinct(rows["device"].filter(rows[name].is_valid())))
            return

        columns = rows["device"].to_pylist(), rows["name"].to_pylist(), rows["value"].is_null().to_pylist()
        for device, name, is_null in set(zip(*columns, strict=True)):
            if device is not None and name in self.names:
                senders = self.null_senders if is_null else self.senders
                senders[name].add(device)

    def _choose_files(self, snapshot: InternalSnapshot, unread: list[str]) -> list[str]:
        """Return the summary of each file that has one, and the newest of the other files."""
        row_counts = snapshot.file_list(self.table)["num_records"].to_pylist()
        rows_by_file = dict(zip(snapshot.files(self.table), row_counts, strict=True))
        # Listing the summaries is a request to the store, which small files are not worth.
        is_large = sum(rows_by_file[file] or 0 for file in unread) >= SUMMARY_ROWS_MIN
        summaries = snapshot.summaries(self.table) if is_large and self.table in (READINGS, READINGS_TEXT) else {}

        chosen = []
        row_budget = ROWS_MAX
        for file in unread:
            if file in summaries:
                chosen.append(summaries[file])
            elif row_budget > 0:
                chosen.append(file)
                row_budget -= rows_by_file[file] or 0
        return sorted(chosen)  # See `list_table_roots()`.

    def _add_readings(self, snapshot: InternalSnapshot, relation: Relation) -> None:
        columns = tuple(column for column in relation.columns if column.name in ("device", "name", "value"))
        names = ", ".join(["NULL", *map(quote_literal, sorted(self.names))])
        sql = f"""SELECT name, is_null, list(device) AS devices FROM (
                SELECT DISTINCT device, CASE WHEN name IN ({names}) THEN name END AS name, value IS NULL AS is_null
                FROM {self.table} WHERE device IS NOT NULL
            ) GROUP BY name, is_null"""  # noqa: S608 - quoted

        for row in snapshot.query_with([replace(relation, columns=columns, evolved=True)], sql, [], _LIMITS).dicts():
            self.devices.update(row["devices"])
            if row["name"] is not None:
                senders = self.null_senders if row["is_null"] else self.senders
                senders[row["name"]].update(row["devices"])

    def _add_columns(self, snapshot: InternalSnapshot, relation: Relation) -> None:
        names = [column.name for column in relation.columns if column.name in self.names]
        counts = [f"count({quote_identifier(name)})" for name in names]
        sql = f"""SELECT device, [{", ".join(counts)}]::BIGINT[] AS counts FROM {quote_identifier(relation.name)}
            WHERE device IS NOT NULL GROUP BY device"""  # noqa: S608 - quoted

        for row in snapshot.query_with([relation], sql, [], _LIMITS).dicts():
            self.devices.add(row["device"])
            for name, count in zip(names, row["counts"], strict=True):
                if count:
                    self.senders[name].add(row["device"])


def _list_distinct(devices: pa.ChunkedArray) -> list[str]:
    return list(devices.unique().drop_null().to_pylist())
