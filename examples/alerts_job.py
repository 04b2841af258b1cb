"""A job with two steps. One collects readings above a limit, and the other splits door events into two tables.

    edgewater up examples/alerts_job.py
    edgewater query "SELECT * FROM alerts"

Its tests, in tests/unit/examples/test_alerts_job.py, need no running service.
"""

from __future__ import annotations

import pyarrow as pa
import pyarrow.compute as pc

from edgewater import Job

LIMITS = {"temperature": 90.0, "pressure": 2.5}

job = Job("alerts")


@job.step(stream="readings", table="alerts")
def above_limit(rows: pa.Table) -> pa.Table:
    """Return the readings that exceed their limit, with that limit. Readings without a limit are ignored."""
    names = pa.array(list(LIMITS), pa.string())
    limits = pa.array(list(LIMITS.values()), pa.float64())
    limit = limits.take(pc.index_in(rows["name"].cast(pa.string()), names))
    rows = rows.select(["ts", "device", "name", "value"]).append_column("limit", limit)
    # Null and NaN never count as above the limit.
    return rows.filter(pc.greater(rows["value"], rows["limit"]))


@job.step(stream="doors", tables=("door_openings", "door_battery"))
def doors(rows: pa.Table) -> dict[str, pa.Table]:
    """Return door openings and battery levels. Older doors report no battery, so that column may be missing."""
    tables = {"door_openings": rows.filter(rows["open"]).select(["ts", "device", "door"])}
    if "battery" in rows.column_names:
        with_battery = rows.filter(pc.is_valid(rows["battery"]))
        tables["door_battery"] = with_battery.select(["ts", "device", "door", "battery"])
    return tables
