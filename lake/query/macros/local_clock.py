"""The SQL from which windows in a time zone are built, so that `time_bucket()` and the series macros agree.

Windows of more than an hour follow the local clock, so `INTERVAL 24 HOUR` is a calendar day in summer as well. Shorter
ones keep their length, so that the hour which repeats in autumn is not merged. DuckDB's `time_bucket()` with a zone
does neither for hours: it counts them from a local midnight in January 2000.
"""

DUCKDB_BUCKET = "system.main.time_bucket"
SESSION_ZONE = "current_setting('TimeZone')"

_TICK = "INTERVAL 1 MICROSECOND"
_RECENT_DAY = "TIMESTAMP '2026-01-01'"


def follows_clock(width: str) -> str:
    """Return the condition that windows of `width` follow the local clock."""
    return f"{width}::INTERVAL > INTERVAL 1 HOUR"


def short_window_offset(zone: str) -> str:
    """Return the interval that moves windows from UTC's full hours to those of `zone`."""
    return f"(timezone('UTC', timezone({zone}, {_RECENT_DAY})) - {_RECENT_DAY})"


def matches_utc_windows(width: str, zone: str) -> str:
    """Return the condition that windows of `width` are the same in `zone` as in UTC, where they are faster to find."""
    remainder = f"epoch_us({short_window_offset(zone)}) % greatest(epoch_us({width}::INTERVAL), 1)"
    return f"NOT {follows_clock(width)} AND {remainder} = 0"


def subtract_elapsed(time: str, *lengths: str) -> str:
    """Return the instant that lies `lengths` before `time`. A day has 24 hours here, also when the clocks change."""
    intervals = " - ".join(f"{length}::INTERVAL" for length in lengths)
    return f"timezone('UTC', timezone('UTC', {time}::TIMESTAMPTZ) - {intervals})"


def window_start(clock: str, zone: str) -> str:
    """Return the instant at which a window begins that has the local time `clock`.

    If the clocks go back to that time, DuckDB picks its second occurrence, which is after the window's first rows.
    """
    return f"least(timezone({zone}, {clock}), timezone({zone}, {clock} - {_TICK}) + {_TICK})"
