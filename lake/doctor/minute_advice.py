"""Advise on whether `readings_1m` should be a view. It reads only file statistics.

The switch itself also compares the rows (see `user_transactions/minute_switch.py`).
"""

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.protocol.streams import READINGS
from edgewater.text.plurals import count_of
from edgewater.text.units import format_size
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.minute_view import MINUTES, convert_file_list

SAVED_BYTES_MIN = 100_000_000
READINGS_PER_ROW_MAX = 2
"""With denser readings, queries of the view would read much more than those of the table."""

_COMMAND = "`edgewater lake minutes view`"


def advise_on_minutes(snapshot: InternalSnapshot, now_us: int) -> str:
    """Return a recommendation, or an empty string. The view is recommended if it is safe and pays."""
    stored = snapshot.as_stored()
    files = len(stored.files(MINUTES))
    if not files:
        return ""
    if snapshot.minutes_are_view:
        return (
            f"{MINUTES} is a view, but an older release has written {count_of(files, 'file')} to it; upgrade every "
            f"worker, and remove them with {_COMMAND}"
        )
    saved = count_bytes(stored, MINUTES)
    minutes = stored.rows(MINUTES)
    readings = stored.rows(READINGS)
    if saved < SAVED_BYTES_MIN or not minutes <= readings <= minutes * READINGS_PER_ROW_MAX:
        return ""
    # Every worker asks for advice, and this import would add 17 MB to an idle one.
    from lake.user_transactions.minute_switch import find_obstacle

    if find_obstacle(snapshot, now_us) or _may_have_lone_minutes(snapshot, now_us):
        return ""
    return (
        f"{MINUTES} has about one row for each reading; as a view it would give the same answers and save "
        f"{format_size(saved)}, but programs that read the Delta tables directly would see it empty: {_COMMAND}"
    )


def count_bytes(snapshot: InternalSnapshot, table: str) -> int:
    """Return the size of the files that `table` itself stores."""
    files = snapshot.as_stored().file_list(table)
    return int(pc.sum(files["size_bytes"]).as_py()) if files.num_rows else 0


def _may_have_lone_minutes(snapshot: InternalSnapshot, now_us: int) -> bool:
    """Return True unless the readings are known to reach as far back as the minutes that retention keeps."""
    from lake.user_transactions.minute_switch import find_kept_from

    minutes = _find_first_minute(snapshot.file_list(MINUTES))
    readings = _find_first_minute(convert_file_list(snapshot.file_list(READINGS)))
    if minutes is None or readings is None:
        return True
    complete_from = max(readings, snapshot.progress.read_retention(READINGS).cutoff)
    return max(minutes, find_kept_from(snapshot, now_us)) < complete_from


def _find_first_minute(files: pa.Table) -> int | None:
    if "min.minute" not in files.column_names or files["min.minute"].null_count:
        return None
    return int(pc.min(files["min.minute"].cast(pa.int64())).as_py())
