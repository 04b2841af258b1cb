"""Describe the time options of commands: their forms for the help, and the selected period for a prompt."""

from datetime import datetime

from lake.query.timestamps import format_time_option

TIME_FORMATS = "an age (2h), a time (2026-03-01T08:00+01:00) or a day in the project's zone (2026-03-01, yesterday)"


def print_local_period(start: datetime | None, end: datetime | None, timezone: str) -> None:
    """Outside UTC, print the period as charts and `edgewater query` show it."""
    bounds = [
        f"{word} {format_time_option(moment, timezone).replace('T', ' ')}"
        for word, moment in (("from", start), ("to", end))
        if moment is not None
    ]
    if bounds and timezone != "UTC":
        print(f"In {timezone}, the period is {' '.join(bounds)}.")
