"""The queries that compare the recorded keys of an export with its table.

A record with a key is *live* until a mark ends its id. A deletion is due for a key that has ended records and no live
one. Its outcome is recorded for each of those records, under the row's id with DELETION_PREFIX.
"""

# ruff: noqa: S608 - names are quoted, and the export's condition is trusted

from collections.abc import Collection, Sequence

import msgspec
import pyarrow as pa

from lake.tables.sql_quoting import quote_identifier, quote_literal
from lake.transaction_log.regions import EVERYTHING, Region

from .row_queries import RECORD_HASH, RECORD_NUMBER, RowQueries, format_row_hash, format_time_condition
from .sent_records import DELETION_PREFIX, DUPLICATE_KEY, ID_COLUMN, TIME_COLUMN, Mark


class KeyQueries(RowQueries):
    """Each method raises RejectError if its query fails."""

    def has_keys(self, region: Region) -> bool:
        """Return True if a record in `region` has a key."""
        return self._exists(f"FROM ({self._select_records(region)}) WHERE row_key IS NOT NULL")

    def has_ends(self, region: Region) -> bool:
        """Return True if a mark in `region` ends a row. Otherwise no key has left it."""
        return self._exists(f"FROM ({self._select_records(region)}) WHERE answer = '{Mark.ENDED}'")

    def has_rows_without_key(self) -> bool:
        """Return True if a row's outcome was recorded without its key, as releases before 0.11 did."""
        return self._exists(f"""FROM ({self._select_records(EVERYTHING)})
            WHERE row_key IS NULL AND answer NOT IN ('{Mark.ENDED}', '{Mark.UPGRADED}')""")

    def is_table_empty(self) -> bool:
        return not self._exists(self._select_rows(EVERYTHING, "true"))

    def has_selected_rows(self, region: Region) -> bool:
        return self._exists(self._select_rows(region, self._where))

    def find_unkeyed(self, region: Region, sent_region: Region) -> pa.Table:
        """Return the finished rows in `region` that have no record with a key."""
        records = self._select_records(sent_region)
        names = ", ".join(quote_identifier(column.name) for column in self.source.columns)
        is_duplicate = f"starts_with(answer, '{DUPLICATE_KEY}')"
        keyed = f"SELECT id AS {ID_COLUMN} FROM ({records}) WHERE row_key IS NOT NULL OR {is_duplicate}"
        return self._run(f"""SELECT {names}, {ID_COLUMN}, {TIME_COLUMN} {self._select_identified(region, records)}
            SEMI JOIN ({self._select_finished(records)}) USING ({ID_COLUMN}) ANTI JOIN ({keyed}) USING ({ID_COLUMN})""")

    def find_live(self, region: Region, keys: Collection[str], *, only_selected: bool = False) -> pa.Table:
        """Return the `id`, `row_key` and `row_time_us` of the live records in `region` that have one of `keys`."""
        sql = f"""SELECT DISTINCT id, row_key, row_time_us FROM ({self._select_keyed(region)})
            WHERE NOT is_ended AND row_key IN ({_select_texts(keys)})"""
        if only_selected:
            hashes = f"SELECT {format_row_hash(self.source.table)} {self._select_rows(region, self._where)}"
            sql += f" AND {RECORD_HASH} IN ({hashes})"
        return self._run(sql)

    def find_left_keys(self, region: Region, condition: str, limit: int) -> pa.Table:
        """Return the `row_key` and `row_time_us` of ended records for whose key `region` has no live record."""
        return self._run(f"""SELECT row_key, min(row_time_us) AS row_time_us FROM ({self._select_left(region)})
            WHERE {condition} GROUP BY row_key ORDER BY 2, 1 LIMIT {limit}""")

    def find_deletions(self, region: Region, keys: Collection[str]) -> pa.Table:
        """Return a row for each address of these keys, unless the key has a live record in `region`.

        `records` lists the `id` and `row_time_us` for its outcome. The deletion's own id follows from them, so that it
        differs from that of an earlier deletion of the key, even if a kill has lost that one's outcome.
        """
        return self._run(f"""
            SELECT '{DELETION_PREFIX}' || md5(string_agg(id, ' ' ORDER BY id)) AS id, row_key, row_device, row_fields,
                list({{'id': '{DELETION_PREFIX}' || id, 'row_time_us': row_time_us}} ORDER BY row_time_us DESC, id)
                    AS records
            FROM ({self._select_left(region)}) WHERE row_key IN ({_select_texts(keys)})
            GROUP BY row_key, row_device, row_fields ORDER BY max(row_time_us), row_key""")

    def find_outdated_keys(self, region: Region, ids: Collection[str], keys: Collection[str]) -> pa.Table:
        """Return what `find_deletions()` does, for the keys other than `keys` that the rows with `ids` have had."""
        deletion_id = f"'{DELETION_PREFIX}' || md5(id || row_key)"
        return self._run(f"""
            SELECT DISTINCT {deletion_id} AS id, row_key, row_device, row_fields,
                [{{'id': {deletion_id}, 'row_time_us': row_time_us}}] AS records
            FROM (
                FROM ({self._select_records(region)}) WHERE id IN ({_select_texts(ids)})
                    AND row_key IS NOT NULL AND row_key NOT IN ({_select_texts(keys)})
            ) ORDER BY row_key""")

    def read_key_columns(self, region: Region, columns: Sequence[str]) -> pa.Table:
        """Return the distinct values of `columns` in the selected rows."""
        names = ", ".join(map(quote_identifier, columns))
        return self._run(f"SELECT DISTINCT {names} {self._select_rows(region, self._where)}")

    def list_answers(self, record_id: str) -> list[str]:
        """Return the answers of the records with this id, which is not that of a row."""
        records = self._select_records(EVERYTHING, of_rows=False)
        sql = f"SELECT answer FROM ({records}) WHERE id = {quote_literal(record_id)}"
        answers: list[str] = self._run(sql)["answer"].to_pylist()
        return answers

    def _select_keyed(self, region: Region) -> str:
        records = self._select_records(region)
        ended = f"""SELECT {RECORD_HASH} AS hash, max({RECORD_NUMBER}) AS ended FROM ({records})
            WHERE answer = '{Mark.ENDED}' GROUP BY hash"""
        return f"""SELECT DISTINCT id, row_key, row_device, row_fields, row_time_us,
                {RECORD_NUMBER} <= coalesce(ended, 0) AS is_ended
            FROM ({records}) LEFT JOIN ({ended}) ON {RECORD_HASH} = hash WHERE row_key IS NOT NULL"""

    def _select_left(self, region: Region) -> str:
        deleted = self._select_finished(self._select_records(region, of_rows=False))
        return f"""FROM (FROM ({self._select_keyed(region)}) QUALIFY bool_and(is_ended) OVER (PARTITION BY row_key))
            ANTI JOIN ({deleted}) ON {ID_COLUMN} = '{DELETION_PREFIX}' || id"""

    def _exists(self, rows: str) -> bool:
        return bool(self._run(f"SELECT 1 {rows} LIMIT 1").num_rows)


def format_deletable(allowed: Region, recomputable: Region, erased_devices: Collection[str]) -> str:
    """Return SQL that is true for the records whose rows may be deleted. Only an erasure removes frozen results."""
    if not allowed:
        return "false"
    is_recomputable = format_time_condition(recomputable) if recomputable else "false"
    is_erased = f"list_contains({_format_texts(erased_devices)}, row_device)"
    return f"{format_time_condition(allowed)} AND ({is_recomputable} OR {is_erased})"


def _format_texts(texts: Collection[str]) -> str:
    return f"{quote_literal(msgspec.json.encode(list(texts)).decode())}::JSON::VARCHAR[]"


def _select_texts(texts: Collection[str]) -> str:
    return f"SELECT unnest({_format_texts(texts)})"
