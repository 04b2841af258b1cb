"""Query the latest numeric readings of many devices at once, for the device list.

Limits: only the newest files are read, with about ROWS_READ_MAX rows in total. A reading is left out if an unread file
may have a newer value.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from datetime import datetime

import pyarrow as pa
import pyarrow.compute as pc

from lake.query.engine import QueryLimits, run_query
from lake.query.raw_rows import raw_rows_source
from lake.snapshot import Snapshot, sort_newest_first

__all__ = ["query_latest_values"]

ROWS_READ_MAX = 1_000_000
_TABLE = "readings_1m"
_LIMITS = QueryLimits(5.0, 250_000_000)


def query_latest_values(snapshot: Snapshot, devices: Sequence[str]) -> dict[str, dict[str, float]]:
    """Return the latest values, by device and then by reading name."""
    if not devices or _TABLE not in snapshot.tables:
        return {}
    files, unread_until = _select_newest_files(snapshot.file_list(_TABLE))
    relation = snapshot.stored_relation(_TABLE, files)
    sql = (
        f"SELECT device, name, arg_max(last, (last_ts, last_epoch, last_seq, last_row)) AS value "  # noqa: S608 - constants
        f"FROM {raw_rows_source(relation)} WHERE device IN (SELECT unnest(?)) "
        "AND last_ts > coalesce(?::TIMESTAMPTZ, '-infinity') GROUP BY ALL ORDER BY ALL"
    )
    values: dict[str, dict[str, float]] = {}
    for row in run_query([relation], sql, [list(devices), unread_until], _LIMITS).dicts():
        if row["value"] is not None and math.isfinite(row["value"]):
            values.setdefault(row["device"], {})[row["name"] or ""] = row["value"]
    return values


def _select_newest_files(files: pa.Table) -> tuple[pa.Table, datetime | None]:
    """Return the files to read, and the time of the newest value in the others, if there are any."""
    if "max.last_ts" not in files.column_names:
        return files, None
    ordered = sort_newest_first(files, "last_ts")
    before = pc.subtract(pc.cumulative_sum(ordered["num_records"]), ordered["num_records"])
    count = max(len(before.filter(pc.less(before, ROWS_READ_MAX))), files["max.last_ts"].null_count)
    return ordered.slice(0, count), ordered["max.last_ts"][count].as_py() if count < files.num_rows else None
