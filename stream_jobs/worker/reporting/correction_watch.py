"""Warn of the rows that have arrived in a corrected period. Nothing is corrected, because the sender may be fixed.

Limits: a correction is watched for WATCH_AGE_MAX. Rows are counted only after the lake has changed, and in about a
hundredth of the time.
"""

from datetime import datetime, timedelta

from edgewater.protocol.streams import READINGS, READINGS_TEXT
from edgewater.status.notices import Notice
from edgewater.system.clock import read_utc
from edgewater.text.escaping import escape_text
from edgewater.text.plurals import count_of
from lake.commits import Commits
from lake.devices.corrections import CORRECTIONS, CorrectionRecord, read_records
from lake.devices.late_rows import LateRows, count_late_rows
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.user_transactions.minute_rollup import read_readings_cutoff

WATCH_AGE_MAX = timedelta(days=30)
WARNING_AGE_MAX = timedelta(days=7)
"""The warning ends this long after the last late row, which may have been right as it was."""
WARNINGS_MAX = 5

_PAUSE_FACTOR = 100
_STORE_PAUSE_S = 3600.0
"""In an object store, requests and downloads are billed."""


class CorrectionWatch:
    """Keeps a warning for each of the first WARNINGS_MAX corrections with late rows in `notices`."""

    def __init__(self, lake: Commits) -> None:
        self.notices: list[Notice] = []
        self._lake = lake
        self._history: dict[str, list[CorrectionRecord]] = {}
        self._history_version: int | None = None
        self._late: list[LateRows] = []
        self._counted_state: object = None
        self._due_s = 0.0

    def check(self, snapshot: InternalSnapshot) -> None:
        """Count again if that is due. Call it also while the lake does not change, so that old warnings end."""
        is_folder = "://" not in self._lake.location
        if is_folder and CORRECTIONS in snapshot.tables:
            snapshot = self._lake.snapshot(merged=False)  # The late rows may be uncommitted.

        now = read_utc(self._lake.clock)
        if (version := snapshot.versions.get(CORRECTIONS)) != self._history_version:
            self._history = _read_recent_history(snapshot, now)
            self._history_version = version
            self._counted_state = None
            self._due_s = 0.0
        self._count_if_due(snapshot, now, 0.0 if is_folder else _STORE_PAUSE_S)

        current = [late for late in self._late if _is_worth_a_warning(late, now)]
        notices = [_build_notice(late, read_readings_cutoff(snapshot)) for late in current[:WARNINGS_MAX]]
        if others := current[WARNINGS_MAX:]:
            text = f"late rows have also missed {count_of(len(others), 'more correction')}"
            notices.append(Notice(level="warning", kind="correction", name="others", text=text))
        self.notices = notices

    def _count_if_due(self, snapshot: InternalSnapshot, now: datetime, pause_min_s: float) -> None:
        tables = READINGS, READINGS_TEXT
        state = [snapshot.versions.get(table) for table in tables], snapshot.list_uncommitted_files(*tables)
        started_s = self._lake.clock.monotonic_s()
        if started_s < self._due_s or state == self._counted_state:
            return

        watched = [record for records in self._history.values() for record in records if _is_watched(record, now)]
        try:
            self._late = count_late_rows(snapshot, watched, self._history)
        finally:
            duration_s = self._lake.clock.monotonic_s() - started_s
            self._due_s = started_s + max(pause_min_s, _PAUSE_FACTOR * duration_s)
        self._counted_state = state


def _read_recent_history(snapshot: InternalSnapshot, now: datetime) -> dict[str, list[CorrectionRecord]]:
    """Return all corrections of the devices that have a recent one."""
    if CORRECTIONS not in snapshot.tables:
        return {}
    sql = f"SELECT DISTINCT device FROM {CORRECTIONS} WHERE corrected_at > ?"  # noqa: S608 - a constant
    return read_records(snapshot, (row["device"] for row in snapshot.query(sql, [now - WATCH_AGE_MAX]).dicts()))


def _is_watched(record: CorrectionRecord, now: datetime) -> bool:
    return now - record.corrected_at < WATCH_AGE_MAX


def _is_worth_a_warning(late: LateRows, now: datetime) -> bool:
    if not (late.newer or late.unidentified) or not _is_watched(late.record, now):
        return False
    if late.unidentified or late.last_received_at is None or late.last_received_at < late.record.corrected_at:
        return True  # Nothing says when these rows reached the lake.
    return now - late.last_received_at < WARNING_AGE_MAX


def _build_notice(late: LateRows, cutoff_us: int | None) -> Notice:
    record = late.record
    obstacle = late.describe_obstacle()
    if cutoff_us is not None and record.start is not None and record.period_us[0] < cutoff_us:
        obstacle = "the period has begun to expire"

    label = f"{record.name} of {record.device}"
    text = f"{count_of(late.newer + late.unidentified, 'row')} of {label} arrived after the correction of their period"
    if obstacle:
        text += f" ({record.format_options()}). A repeat cannot complete it, because {obstacle}"
    else:
        text += f". If they need it too, run: {record.format_command()}"
    return Notice(level="warning", kind="correction", name=f"{label} {record.format_options()}", text=escape_text(text))
