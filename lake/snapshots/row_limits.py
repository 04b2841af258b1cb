"""Turn a limit in bytes into a limit in rows, for queries that hold pictures or arrays in memory."""

from typing import TYPE_CHECKING

from lake.tables.large_values import has_large_values
from lake.tables.schema import arrow_schema

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot


def limit_rows_by_bytes(snapshot: InternalSnapshot, table: str, rows_max: int, bytes_max: int) -> int:
    """Return `rows_max`, or fewer if `table` has arrays or bytes and that many average rows exceed `bytes_max`.

    The average is that of the compressed files, so it is too low for values that compress well.
    """
    if table not in snapshot.tables or not has_large_values(arrow_schema(snapshot.columns(table))):
        return rows_max
    stored_bytes: int = sum(snapshot.file_list(table)["size_bytes"].to_pylist())
    if stored_bytes <= bytes_max:
        return rows_max
    return min(rows_max, max(1, bytes_max * snapshot.rows(table) // stored_bytes))
