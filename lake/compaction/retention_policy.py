"""Parse retention settings, and find the files that have expired rows.

    readings=30d,readings_1m=2y        a number followed by s, min, h, d, w or y (365 days)

A row's age comes from the table's time column, which is `ts` or else its first timestamp column. Rows without a time
are kept. A device whose clock is not set gives its rows a `ts` in 1970 and marks them in `unset_clock`. Their age comes
from `received_at`, which leaves time to correct them.

Limits: an age is between one hour and 1000 years.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from edgewater.errors import RejectError, SettingsError, quote_value
from edgewater.protocol.streams import MINUTES, READINGS, UNSET_CLOCK
from edgewater.text.durations import Purpose, match_duration
from lake.compaction.compaction_plan import FileStats
from lake.transaction_log.records import Column

RECEIVED_AT = "received_at"

_TABLE_AND_AGE = re.compile(r"([a-z][a-z0-9_]*) *=(.*)")
AGE_S_MIN = 3600
_AGE_S_MAX = 1000 * 365 * 86_400


@dataclass(frozen=True, slots=True)
class ExpiredFiles:
    """The files in which all rows have expired (`whole`), and the files in which some may have (`border`)."""

    whole: tuple[FileStats, ...]
    border: tuple[FileStats, ...]


def parse_retention(text: str) -> dict[str, int]:
    """Return the maximum age in seconds by table name. Raise SettingsError if `text` is invalid."""
    ages: dict[str, int] = {}
    for part in filter(None, (part.strip() for part in text.split(","))):
        match = _TABLE_AND_AGE.fullmatch(part)
        seconds = match_duration(match[2], f"retention of {match[1]}", Purpose.RETENTION) if match else None
        if match is None or seconds is None or match[1] in ages:
            raise SettingsError(
                f"retention {quote_value(part)} is not TABLE=AGE, or its table is there twice; "
                "write it like readings=30d,readings_1m=2y (s, min, h, d, w, y)"
            )
        age_s = round(seconds)
        if not AGE_S_MIN <= age_s <= _AGE_S_MAX:
            raise SettingsError(f"retention {quote_value(part)} is {age_s} s; give an age from {AGE_S_MIN} s to 1000y")
        ages[match[1]] = age_s
    return ages


def minutes_outlive_readings(ages_s: Mapping[str, int | None]) -> bool:
    """Return True if these maximum ages keep the rows of `readings_1m` longer than those of `readings`."""
    readings_s = ages_s.get(READINGS)
    minutes_s = ages_s.get(MINUTES)
    return readings_s is not None and (minutes_s is None or minutes_s > readings_s)


def find_view_ages(ages_s: Mapping[str, int]) -> Mapping[str, int]:
    """Return the ages that take effect while `readings_1m` is a view: readings stay as long as their minutes."""
    if not minutes_outlive_readings(ages_s):
        return ages_s
    if MINUTES in ages_s:
        return {**ages_s, READINGS: ages_s[MINUTES]}
    return {table: age_s for table, age_s in ages_s.items() if table != READINGS}


def check_view_retention(ages_s: Mapping[str, int]) -> None:
    """Raise RejectError if these maximum ages do not suit a lake whose `readings_1m` is a view."""
    if minutes_outlive_readings(ages_s):
        raise RejectError(
            f"retention would keep {MINUTES} longer than {READINGS}, but it is a view of them; give both the same age, "
            "or first store the minutes: edgewater lake minutes table"
        )


def find_time_column(columns: Iterable[Column]) -> str | None:
    """Return the column that determines a row's age, or None if there is none.

    In a mergeable table it must be a key.
    """
    columns = list(columns)
    mergeable = any(column.fold for column in columns)
    names = [
        column.name
        for column in columns
        if column.type == "timestamp" and (column.fold == "key" if mergeable else not column.fold)
    ]
    if "ts" in names:
        return "ts"
    return names[0] if names else None


def has_unset_clock_column(columns: Iterable[Column]) -> bool:
    """Return True if rows with these columns can mark their `ts` as coming from a clock that was not set."""
    columns = list(columns)
    types = {column.name: column.type for column in columns}
    has_columns = types.get(UNSET_CLOCK) == "string" and types.get(RECEIVED_AT) == "timestamp"
    return has_columns and find_time_column(columns) == "ts"


def find_expired_files(files: Iterable[FileStats], cutoff_us: int) -> ExpiredFiles:
    """Find the `files` that have rows before `cutoff_us`.

    A file with an unknown bound may have some, and must be read.
    """
    whole = []
    border = []
    for file in files:
        if file.high_us is not None and file.high_us < cutoff_us and not file.nulls:
            whole.append(file)
        elif (file.low_us is None or file.low_us < cutoff_us) and file.nulls < file.rows:
            border.append(file)
    return ExpiredFiles(tuple(whole), tuple(border))
