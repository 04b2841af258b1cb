"""The SQL that defines the hourly rollup, and what a snapshot knows about its stored rows (see `hours.py`)."""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from lake.query.macros.local_clock import DUCKDB_BUCKET
from lake.snapshots.progress import Progress
from lake.tables.minute_view import MINUTES
from lake.tables.row_regions import time_literal
from lake.tables.schema import HOURS, STORED_HOURS
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL, EVERYTHING, Region, clip_region, merge_spans

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

# Minutes often outlive their readings, and are never more rows.
# time_bucket() fails near the ends of 64 bits, and one such row must not stop the rollup.
HOURS_SQL = f"""SELECT time_bucket(INTERVAL 1 HOUR, minute) AS hour, device, name, sum(count)::BIGINT AS count,
    sum(nan_count)::BIGINT AS nan_count, sum(sum) AS sum, min(min) AS min, max(max) AS max
FROM readings_1m_partials WHERE minute >= {time_literal(BEFORE_ALL)} AND minute < {time_literal(AFTER_ALL)}
GROUP BY ALL"""  # noqa: S608 - constants


def select_with_mean(select: str) -> str:
    """Add the column `mean` to a SELECT of the stored columns. Storing it would take half as much space again."""
    return f"SELECT *, sum / count AS mean FROM ({select})"  # noqa: S608 - Edgewater's own SQL


def is_hours_name_taken(snapshot: InternalSnapshot) -> bool:
    """Return True if a user's table, or a table or view of a job, hides the view `readings_1h`."""
    return HOURS in {*snapshot.tables, *snapshot.saved_queries, *(entry.name for entry in snapshot.catalog)}


def hours_outlive_minutes(snapshot: InternalSnapshot) -> bool:
    """Return True if the ages that maintenance has recorded keep hours longer than the rows that they sum up."""
    tables = STORED_HOURS, snapshot.get_source(MINUTES)
    hours_s, minutes_s = (snapshot.progress.read_retention(table).age_s for table in tables)
    return hours_s is not None and minutes_s is not None and hours_s > minutes_s


def find_pending_hours(snapshot: InternalSnapshot) -> Region:
    """Return the times whose stored hours may be out of date."""
    progress = snapshot.progress.read_progress(STORED_HOURS)
    if progress is None:
        return EVERYTHING
    sources = {MINUTES, snapshot.get_source(MINUTES)}
    changes = [span for table in sources for span in snapshot.journal.find_changes(table, progress.processed)]
    return clip_region(merge_spans((*progress.invalid, *progress.failed, *changes)), progress.horizon)


def find_expired_hours_end(snapshot: InternalSnapshot) -> int:
    """Return the time before which an hour may have lost minutes to retention, so that it does not follow them."""
    progress = snapshot.progress.read_progress(STORED_HOURS) or Progress()
    return max(find_minutes_cutoff(snapshot), progress.horizon)


def find_minutes_cutoff(snapshot: InternalSnapshot) -> int:
    """Return the time before which retention may have deleted minutes, or the readings that they are a view of."""
    return max(snapshot.progress.read_retention(table).cutoff for table in (MINUTES, snapshot.get_source(MINUTES)))


def keep_utc_hours(views: Mapping[str, str], timezone: str) -> Mapping[str, str]:
    """Return `views` for a query in `timezone`, in which the rollup's hours still begin on those of UTC."""
    if timezone == "UTC" or views.get(HOURS) != select_with_mean(HOURS_SQL):
        return views
    return {**views, HOURS: views[HOURS].replace("time_bucket", DUCKDB_BUCKET)}
