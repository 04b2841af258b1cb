"""Query how the state of a reading has changed over a time range. A state is a number, such as 0 or 1, or a text.

Limits: buckets are at least a minute long, because numbers come from `readings_1m`. The state with which a range starts
is looked for in the LOOKBACK_S before it. A text is cut to TEXT_CHARACTERS_MAX.
"""

from collections import defaultdict
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any

from edgewater.protocol.streams import READINGS_TEXT
from edgewater_server.console.device_data.device_history import finite_or_none
from lake.query.engine import QueryLimits, run_internal_query
from lake.query.raw_rows import raw_rows_source
from lake.snapshots.internal_snapshot import InternalSnapshot

STEP_MIN_S = 60
LOOKBACK_S = 86_400
TEXT_CHARACTERS_MAX = 200
_STATE_SQL = {
    "readings_1m": ("minute", 'arg_max("last", last_ts)', 'min("min") < max("max")', '"count" > 0'),
    READINGS_TEXT: (
        "ts",
        f"left(arg_max(value, ts), {TEXT_CHARACTERS_MAX})",
        "min(value) < max(value)",
        "value IS NOT NULL AND unset_clock IS NULL",
    ),
}
"""For each table: its time column, the SQL for a bucket's last state and for whether it has others, and a filter."""


def query_timelines(
    snapshot: InternalSnapshot, device_range: tuple[Sequence[str], int, int], step: int, name: str, limits: QueryLimits
) -> dict[str, list[dict[str, Any]]]:
    """Return each device's buckets that have readings, in order, with their start `at`, last `state` and `is_mixed`.

    The buckets count from the start of the range. One before it has the state with which the range starts.
    """
    devices, start, end = device_range
    low, high = (datetime.fromtimestamp(at, UTC) for at in (start - LOOKBACK_S, end))
    between_devices = [("device", ">=", min(devices)), ("device", "<", max(devices) + "\0")]
    buckets: dict[str, dict[int, dict[str, Any]]] = defaultdict(dict)
    for table, (time, state, is_mixed, row_filter) in _STATE_SQL.items():
        if table not in snapshot.tables:
            continue
        relation = snapshot.relation(table, [*between_devices, (time, ">=", low), (time, "<", high)])
        at = f"({start} + greatest(floor((epoch({time}) - {start}) / {step}), -1) * {step})::BIGINT"
        sql = f"""SELECT device, {at} AS at, {state} AS state, {is_mixed} AS is_mixed FROM {raw_rows_source(relation)}
            WHERE device IN ({", ".join("?" * len(devices))}) AND name = ? AND {time} >= ? AND {time} < ?
            AND {row_filter} GROUP BY ALL"""  # noqa: S608 - constants and numbers
        for row in run_internal_query(relation, sql, [*devices, name, low, high], limits).dicts():
            own = buckets[row["device"]]
            has_both_kinds = row["at"] in own
            own[row["at"]] = {
                "at": row["at"],
                "state": finite_or_none(row["state"]),
                "is_mixed": row["is_mixed"] or has_both_kinds,
            }
    return {device: [own[at] for at in sorted(own)] for device, own in buckets.items()}
