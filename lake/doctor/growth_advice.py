"""Name the large tables that no retention limits. It reads only file statistics and the ages that workers recorded."""

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.protocol.streams import MINUTES, READINGS, READINGS_TEXT
from edgewater.text.units import format_size
from lake.compaction.retention_policy import find_time_column
from lake.doctor.minute_advice import count_bytes
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.own_tables import STATE_TABLES
from lake.tables.schema import HOURS, JOB_MEMORY, STORED_HOURS

LARGE_BYTES = 100_000_000


def advise_on_growth(snapshot: InternalSnapshot, now_us: int) -> list[str]:
    """Return a sentence for each large table that keeps its rows forever, the largest first.

    Texts that have outlived the numbers are named at any size, because `readings=30d` looks as if it covered them.
    """
    sizes = {table: count_bytes(snapshot, table) for table in snapshot.tables if not _expires(snapshot, table)}

    advice = []
    for table, size in sorted(sizes.items(), key=lambda item: -item[1]):
        if size >= LARGE_BYTES or (table == READINGS_TEXT and _have_texts_outlived_numbers(snapshot, now_us)):
            name = HOURS if table == STORED_HOURS else table
            advice.append(f"{name} takes {format_size(size)} and {_explain_growth(snapshot, table)}")
    return advice


def _expires(snapshot: InternalSnapshot, table: str) -> bool:
    has_age = snapshot.progress.read_retention(table).age_s is not None
    return has_age and find_time_column(snapshot.columns(table)) is not None


def _have_texts_outlived_numbers(snapshot: InternalSnapshot, now_us: int) -> bool:
    age_s = snapshot.progress.read_retention(READINGS).age_s
    files = snapshot.file_list(READINGS_TEXT)
    if age_s is None or "min.ts" not in files.column_names:
        return False

    oldest_us: int | None = pc.min(files["min.ts"].cast(pa.int64())).as_py()
    return oldest_us is not None and oldest_us < now_us - age_s * 1_000_000


def _explain_growth(snapshot: InternalSnapshot, table: str) -> str:
    """Return the rest of a sentence about `table`: why it grows, and the remedy."""
    if table == JOB_MEMORY:
        return "holds the state of jobs and alarms, which must not expire; look for a step whose keys or state grow"
    if table in STATE_TABLES and table != STORED_HOURS:
        # Services rely on these rows. An export, for example, remembers there what it has sent.
        return "has no limit; it holds Edgewater's own records, so leave room for it"

    if find_time_column(snapshot.columns(table)) is None:
        reason = "cannot expire, because it has no timestamp column that retention can use"
        if any(entry.name == table for entry in snapshot.catalog):
            return f"{reason}; let its job write one (a DATE is not enough)"
        return f"{reason}; leave room for it, or delete old rows in a transaction"

    if table == STORED_HOURS:
        example = f"{HOURS}=10y"
    elif table == READINGS and snapshot.minutes_are_view:
        example = f"{READINGS}=1y,{MINUTES}=1y"  # The first alone would need stored minutes.
    else:
        example = f"{table}=1y"
    return f"keeps its rows forever; to limit it, add a period such as {example} to `retention` in [worker]"
