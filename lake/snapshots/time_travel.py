"""Select a snapshot by transaction number, by timestamp, or by a relative time such as "10 minutes ago".

Limits: only the snapshots of the last `snapshots_kept_s` are available.
"""

from datetime import datetime

from edgewater.errors import RejectError, RetryError, quote_value
from edgewater.protocol.time_units import datetime_to_us, us_to_datetime
from lake.query.timestamps import MissingZoneError, parse_point_in_time, parse_timestamp
from lake.snapshots.snapshot_files import TableVersion
from lake.transaction_log.log_state import LogState, PublishedSnapshot, TableState


def parse_snapshot_selector(text: str, now_us: int, timezone: str = "UTC") -> int | datetime:
    """Parse a bare number as a transaction, and anything else as a point in time such as `10 minutes ago`.

    Relative times count back from `now_us`, and days are local in `timezone`. Raise RejectError for anything else.
    """
    text = text.strip()
    if text.isdecimal():
        return int(text)

    try:
        return parse_point_in_time(text, us_to_datetime(now_us), timezone, "the snapshot at")
    except OverflowError:
        raise RejectError(f"{quote_value(text)} is too long ago; there was no snapshot then") from None
    except MissingZoneError:
        raise
    except RejectError:
        raise RejectError(
            f"{quote_value(text)} is not a transaction number or a time; write a number, "
            "a time like 2026-01-01T00:00Z, or "
            '"10 minutes ago" (seconds, minutes, hours, days)'
        ) from None


def format_record_time(at_us: int) -> str:
    """Format microseconds since 1970 as a UTC time for display."""
    try:
        return us_to_datetime(at_us).strftime("%Y-%m-%d %H:%M:%S.%f")[:-3] + "Z"
    except OverflowError:
        return f"{at_us} us"


def resolve_snapshot(
    log_state: LogState, at: int | datetime | None, now_us: int
) -> tuple[int, dict[str, TableVersion]]:
    """Return the last transaction and the tables of the snapshot that `at` selects. None selects the latest.

    Raises:
        RejectError: The snapshot does not exist or has expired.
        RetryError: The transaction is not published yet.
    """
    if at is None:
        published = log_state.published
    else:
        published = (
            _find_by_time(log_state, parse_timestamp(at), now_us)
            if isinstance(at, datetime)
            else _find_by_transaction(log_state, at)
        )
    if published is None:
        return 0, {}
    files = log_state.published_files() if published is log_state.published else {}
    return published.through, {
        name: _describe_table(log_state.tables[name], version, published.through, files.get(name))
        for name, version in sorted(published.versions.items())
    }


def _describe_table(table: TableState, version: int, through: int, files: list[str] | None) -> TableVersion:
    """Return the table as of the transaction `through`. Its files may be those of a dropped table of that name."""
    later = [number for number in table.former_schemas if number > through]
    if later and files != []:
        return TableVersion(version, table.former_schemas[min(later)], evolved=True, files=files)
    return TableVersion(version, table.schema, table.schema_number > table.created, files)


def _find_by_transaction(log_state: LogState, at: int) -> PublishedSnapshot:
    """Return the first snapshot that contains transaction `at`."""
    if at < 1:
        raise RejectError(f"transactions are numbered from 1, there is no {at}")
    if at <= log_state.forgotten_through:
        raise RejectError(
            f"the snapshot at transaction {at} is not kept any more: those up to {log_state.forgotten_through} are "
            f"older than {log_state.parameters.snapshots_kept_s} s; {_describe_available_snapshots(log_state)}"
        )
    snapshot = next((published for published in log_state.publications if published.through >= at), None)
    if snapshot is not None:
        return snapshot
    if at > log_state.number:
        raise RejectError(f"transaction {quote_value(at)} does not exist, the last is {log_state.number}")
    raise RetryError(f"transaction {at} is not published yet, the last published one is {log_state.published_through}")


def _find_by_time(log_state: LogState, at: datetime, now_us: int) -> PublishedSnapshot:
    """Return the last snapshot published at or before `at`, according to the publishers' clocks."""
    at_us = datetime_to_us(at)
    if at_us > now_us:
        raise RejectError(
            f"{format_record_time(at_us)} is in the future, it is {format_record_time(now_us)}; "
            f"{_describe_available_snapshots(log_state)}"
        )
    snapshot = next((published for published in reversed(log_state.publications) if published.at_us <= at_us), None)
    if snapshot is not None:
        return snapshot
    if log_state.forgotten_through:
        raise RejectError(
            f"the snapshot at {format_record_time(at_us)} is not kept any more: those older than "
            f"{log_state.parameters.snapshots_kept_s} s are forgotten; {_describe_available_snapshots(log_state)}"
        )
    raise RejectError(
        f"there was no snapshot yet at {format_record_time(at_us)}; {_describe_available_snapshots(log_state)}"
    )


def _describe_available_snapshots(log_state: LogState) -> str:
    if not log_state.publications:
        return "nothing is published yet"
    first, last = log_state.publications[0], log_state.publications[-1]
    return (
        f"kept are those from transaction {first.through} ({format_record_time(first.at_us)}) "
        f"to {last.through} ({format_record_time(last.at_us)})"
    )
