"""Switch `readings_1m` between a stored table and a view over `readings` (see `tables/minute_view.py`).

Each switch is one transaction. A writer that prepared a change to either table before it has to prepare it again.

Guarantees: `kill -9` before the commit changes nothing. No minute is lost: the switch to the view is refused if the
table counts a reading that `readings` lacks, unless the table's own retention has expired that minute. If hours
are kept longer, it is also refused until the hours of such minutes are stored.

Limits: that check reads both tables once, within `_LIMITS`. `minute_rebuild.py` has the limits of the way back.
"""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from edgewater.errors import RejectError, RetryError
from edgewater.limits import MIB
from edgewater.protocol.streams import READINGS
from edgewater.text.plurals import count_of
from edgewater.text.units import format_duration
from lake.compaction.retention_policy import minutes_outlive_readings
from lake.derived.hours_definition import find_pending_hours, hours_outlive_minutes
from lake.derived.plan import DAY_US, HOUR_US
from lake.query.engine import QueryLimits, run_query
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import RETENTION, ProgressStore, Retention
from lake.staging.table_migration import describe_files, get_live_tables
from lake.stores import paths
from lake.tables.minute_view import (
    AUTOMATIC_POSITION,
    MINUTE_US,
    MINUTES,
    VIEW_POSITION,
    Positions,
    encode_switch,
    get_last_switch,
    is_automatic_view,
)
from lake.tables.row_regions import format_time
from lake.tables.schema import HOURS, get_builtin_columns
from lake.tables.staging import PositionUpdate, PreparedTransaction, Removal, stage
from lake.transaction_log.coordinator import AbortedError
from lake.transaction_log.log_state import LogState
from lake.transaction_log.records import RemovedFile
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL
from lake.user_transactions.commit import ATTEMPTS_MAX, back_off, commit_and_publish, publish_all
from lake.user_transactions.minute_rebuild import MinuteRebuild

if TYPE_CHECKING:
    from lake.commits import Commits

_LIMITS = QueryLimits(None, 256 * MIB, 1)


class MinuteSwitch:
    """The two switches of one lake. Each returns its transaction's number, or None if there was nothing to change."""

    def __init__(self, lake: Commits) -> None:
        self._lake = lake
        self._storage = lake.storage
        self._coordinator = lake.coordinator

    def switch(self, *, to_view: bool) -> int | None:
        """Make `readings_1m` a view or a table. The errors are those of the two methods below."""
        return self.switch_to_view(self._lake.clock.time_us()) if to_view else self.switch_to_table()

    def switch_to_view(self, now_us: int) -> int | None:
        """Make `readings_1m` a view and remove its files. If it is one already, remove those of older releases.

        From then on, maintenance does not store the minutes by itself.

        Raises:
            RejectError: Minutes would be lost. The message gives the remedy.
            RetryError: The storage failed, or other writers kept causing conflicts.
        """
        checked: object = None
        for attempt in range(1, ATTEMPTS_MAX + 1):
            publish_all(self._lake)
            snapshot = self._lake.snapshot(held=False)
            if is_automatic_view(snapshot.positions):
                if obstacle := _explain_longer_minutes(snapshot):
                    raise RejectError(f"{MINUTES} cannot stay a view: {obstacle}")
            elif snapshot.minutes_are_view and not snapshot.as_stored().files(MINUTES):
                return None

            # After a conflict with a worker or with compaction, the long check need not be repeated.
            if not snapshot.minutes_are_view and checked != (retentions := _get_retention_numbers(snapshot.positions)):
                if obstacle := find_obstacle(snapshot, now_us) or _find_lone_minutes(snapshot, now_us):
                    raise RejectError(f"{MINUTES} cannot become a view: {obstacle}")
                checked = retentions
            with suppress(AbortedError):
                return commit_and_publish(self._lake, self._prepare_view(snapshot))
            back_off(attempt)
        raise RetryError(f"other writers kept changing {MINUTES}, so it is unchanged; run the command again")

    def _prepare_view(self, snapshot: InternalSnapshot) -> PreparedTransaction:
        staging, tables = self._coordinator.read_state(
            lambda state: (paths.new_staging(state.number), get_live_tables(state, state.tables.keys() & {MINUTES}))
        )
        live = tables.get(MINUTES)
        files = [] if live is None else describe_files(self._storage, MINUTES, live, live.paths, {})

        def find_conflict(log_state: LogState) -> str | None:
            table = log_state.tables.get(MINUTES)
            is_current = (
                {*(table.files if table else ())} == {file.path for file in files}
                and _get_retention_numbers(log_state.chains) == _get_retention_numbers(snapshot.positions)
                and get_last_switch(log_state.chains) <= snapshot.transaction
            )
            return None if is_current else "files"

        prepared = stage(
            self._storage,
            staging,
            {name: table.columns for name, table in tables.items()},
            {},
            _end_automatic_view(snapshot) if snapshot.minutes_are_view else [_build_switch_update(snapshot)],
            {MINUTES: Removal(tuple(RemovedFile(file.path, file.size) for file in files))},
        )
        return PreparedTransaction(prepared.decision, find_conflict)

    def switch_to_table(self) -> int | None:
        """Compute `readings_1m` from `readings`, and store it from now on.

        Raise RetryError if the storage fails, or if other writers prevent the commit.
        """
        publish_all(self._lake)
        snapshot = self._lake.snapshot(held=False)
        if not snapshot.minutes_are_view:
            return None
        return self.finish_rebuild(self.begin_rebuild(snapshot))

    def begin_rebuild(self, snapshot: InternalSnapshot) -> MinuteRebuild:
        """Return the first half of `switch_to_table()` for a snapshot with the view. Nothing is written yet."""
        switch = [_build_switch_update(snapshot), *_end_automatic_view(snapshot)]
        return MinuteRebuild(self._storage, self._coordinator, switch, _follow_cutoff)

    def finish_rebuild(self, rebuild: MinuteRebuild) -> int:
        """Aggregate the readings that `rebuild` still lacks, and commit it. If that fails, its files are deleted."""
        try:
            rebuild.catch_up()
        except BaseException:
            rebuild.discard()
            raise
        try:
            return commit_and_publish(self._lake, rebuild)
        except AbortedError as error:
            raise RetryError(
                f"{MINUTES} was not rebuilt, because other processes changed the lake too often or for too long "
                f"({error.reason}); stop `edgewater up` and run the command again"
            ) from None


def _build_switch_update(snapshot: InternalSnapshot) -> PositionUpdate:
    """Return the update that reverses the snapshot's choice. It is rejected if there has been another switch."""
    update = snapshot.progress.update_state(*VIEW_POSITION, encode_switch(snapshot.positions))
    return replace(update, origin_transaction=min(update.origin_transaction, snapshot.transaction))


def _end_automatic_view(snapshot: InternalSnapshot) -> list[PositionUpdate]:
    """Return the update that ends an automatic view. Of a user's choice and a rebuild, only the first can make it."""
    if not is_automatic_view(snapshot.positions):
        return []
    return [snapshot.progress.update_state(*AUTOMATIC_POSITION, b"")]


def _follow_cutoff(store: ProgressStore) -> list[PositionUpdate]:
    """Return the update that tells derived tables that the minutes of expired readings are gone."""
    minutes = store.read_retention(MINUTES)
    cutoff = store.read_retention(READINGS).cutoff
    return [store.update_retention(MINUTES, Retention(minutes.age_s, cutoff))] if cutoff > minutes.cutoff else []


def _get_retention_numbers(positions: Positions) -> list[int]:
    keys = [(table + RETENTION, 0) for table in (READINGS, MINUTES)]
    return [positions[key].transaction if key in positions else 0 for key in keys]


def find_obstacle(snapshot: InternalSnapshot, now_us: int) -> str:
    """Return why the table's retention, hours or columns rule out the view, with the remedy, or an empty string."""
    if obstacle := _explain_longer_minutes(snapshot):
        return obstacle
    pending = find_pending_hours(snapshot) if hours_outlive_minutes(snapshot) and snapshot.rows(MINUTES) else ()
    if pending and pending[0].start // HOUR_US * HOUR_US < find_kept_from(snapshot, now_us):
        return (
            f"retention keeps {HOURS} longer, and the hours of its expired minutes are not all stored yet; "
            "run the command again when maintenance has stored them"
        )
    if added := snapshot.columns(MINUTES)[len(get_builtin_columns(MINUTES)) :]:
        return f"it has the added column {added[0].name}, which the readings do not determine; keep the table"
    return ""


def _explain_longer_minutes(snapshot: InternalSnapshot) -> str:
    ages_s: Mapping[str, int | None] = {
        table: snapshot.progress.read_retention(table).age_s for table in (READINGS, MINUTES)
    }
    if not minutes_outlive_readings(ages_s):
        return ""
    return (
        f"retention deletes readings after {format_duration(ages_s[READINGS])} and keeps their minutes longer; "
        f"give {READINGS} and {MINUTES} the same age in `retention` and restart the workers, or keep the table"
    )


def find_kept_from(snapshot: InternalSnapshot, now_us: int) -> int:
    """Return the first minute that the retention of `readings_1m` keeps."""
    retention = snapshot.progress.read_retention(MINUTES)
    cutoff_us = max(retention.cutoff, BEFORE_ALL if retention.age_s is None else now_us - retention.age_s * 1_000_000)
    return -(-cutoff_us // MINUTE_US) * MINUTE_US


def _find_lone_minutes(snapshot: InternalSnapshot, now_us: int) -> str:
    """Describe the stored minutes that lack readings, with the remedy. Counts are compared by series and day."""
    kept_from = find_kept_from(snapshot, now_us)

    def count_by_day(time: str, count: str, rows: str) -> str:
        day = f"epoch_us({time}) // {DAY_US} - (epoch_us({time}) % {DAY_US} < 0)::BIGINT"
        where = f"{time} >= make_timestamptz({kept_from}) AND {time} <= make_timestamptz({AFTER_ALL})"
        return f"SELECT device, name, {day} AS day, {count} AS n FROM ({rows}) WHERE {where}"  # noqa: S608 - constants

    stored = count_by_day("minute", "coalesce(count, 1) + coalesce(nan_count, 0)", f"FROM {MINUTES}_partials")
    present = count_by_day("ts", "-1", f"FROM {READINGS} WHERE value IS NOT NULL AND unset_clock IS NULL")
    sql = f"""SELECT sum(n)::BIGINT AS n, min(day) AS first, max(day) AS last, arg_min(device, day) AS device FROM (
        SELECT device, name, day, sum(n) AS n FROM ({stored} UNION ALL {present}) GROUP BY ALL) WHERE n > 0"""  # noqa: S608
    (lone,) = run_query([snapshot.relation(MINUTES), snapshot.relation(READINGS)], sql, None, _LIMITS).dicts()
    if not lone["n"]:
        return ""
    return (
        f"its minutes between {format_time(lone['first'] * DAY_US)} and {format_time((lone['last'] + 1) * DAY_US)} "
        f"count {count_of(lone['n'], 'reading')} that {READINGS} no longer has, for example of device "
        f"{lone['device']}; keep the table, or first delete those minutes (give {MINUTES} an age in `retention`)"
    )
