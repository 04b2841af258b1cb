"""Ask about a file that begins in the hour that repeats in autumn, if its rows do not show in which occurrence."""

from __future__ import annotations

from msgspec.structs import replace

from edgewater.errors import SettingsError, quote_value
from edgewater.file_formats.plan import Plan, TimePlan
from edgewater.file_formats.reading.local_times import parse_timezone
from edgewater.system.repeated_hour import RepeatedHour
from edgewater.system.zone_offsets import ZoneOffsets, format_local_time
from edgewater.text.date_formats import DAY_US

from .ambiguity import Answer
from .columns import AmbiguousFileError

_MEANINGS = {"first": "the first time, before the clocks went back", "second": "the second time, after they went back"}


def find_repeated_start(plan: Plan) -> int | None:
    """Return the file's earliest time as a local one, if it is read as the first occurrence of a repeated hour."""
    offsets = ZoneOffsets(parse_timezone(plan.time.zone))
    # The offset before the change is that of the day before. The years 1 and 9999 have no change, and would overflow.
    if offsets.is_fixed or not -700_000 * DAY_US < plan.first_us < 2_900_000 * DAY_US:
        return None
    local_us = plan.first_us + offsets.compute(plan.first_us - DAY_US, fold=0)
    return local_us if offsets.is_repeated(local_us) else None


def choose_first_hour(plan: Plan, hour: RepeatedHour, choice: str) -> TimePlan:
    """Return the plan's times with the user's `choice`. `hour` has seen all rows.

    Raise AmbiguousFileError if a choice is needed, and there is none.
    """
    if choice and choice not in _MEANINGS:
        raise SettingsError(f"--repeated-hour is {quote_value(choice)}; use first or second")

    local_us = find_repeated_start(plan)
    if local_us is None or plan.time.paired_series or local_us // DAY_US not in hour.days - hour.twice:
        return plan.time
    if choice:
        return replace(plan.time, second_only=(local_us // DAY_US,) if choice == "second" else ())

    subject = f"the file begins at {format_local_time(local_us)}, which occurred twice in {plan.time.zone}"
    answers = [
        Answer(option=f"--repeated-hour {value}", field="repeated_hour", value=value, meaning=meaning)
        for value, meaning in _MEANINGS.items()
    ]
    raise AmbiguousFileError(subject, answers)
