"""Define the hours or minutes of a counter that each rule of `counter_increase` must see.

An *event* is a step that a rule may judge: a fall, a leap, or a number that is not finite. The rule looks at the
changes around it, which are its *margin*. Anywhere else the counter only rises, and a few of its readings are enough.

The SQL refers to the window `series` and to the columns `at_s`, `min` and `max`. Conditions also need STEP_COLUMNS.
It has no RANGE frames, for which DuckDB takes ten times as long as for `lag`.
"""

from dataclasses import dataclass

from lake.devices.reading_settings import CounterRestarts
from lake.query.macros.counter_evidence import NEIGHBORS

HOUR_S = 3600
STEP_COLUMNS = """"max" - coalesce(lag("max") OVER series, "min") AS rise,
    ("min" <> "max")::INT + (lag("max") OVER series < "min" IS TRUE)::INT AS changes,
    if(lag("max") OVER series > "min", lag("max") OVER series, NULL) AS lost"""
"""The rise since the previous row, the least number of changes that it took, and the number from which it fell."""

_LIKELY_CHANGES = 'least(greatest("count" // 5, 1), 12)'
"""A meter that reports much more often than it changes gets fewer neighbours, from which only its pace is taken."""

_FALLS = 'NOT isfinite("min" + "max") OR lost IS NOT NULL'
_PREVIOUS_RISE = "lag(CASE WHEN rise > 0 THEN rise END IGNORE NULLS) OVER series"
_LEAPS = f'rise > abs("max" - rise) / 100 OR rise > 100 * coalesce({_PREVIOUS_RISE}, 0)'

_RECORD = 'max("max") OVER (series ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING)'
_LEAPS_TO_RECORD = f'"max" - coalesce({_RECORD}, "min") > least(abs("max") / 100, 500 * {_PREVIOUS_RISE})'

_DOUBLES = 'rise > greatest("max" - rise, 0)'
_LAST_FALL_S = "lag(if(lost IS NULL, NULL, at_s) IGNORE NULLS) OVER series"
_MAY_RETURN = f'rise > 0 AND "max" >= lag(lost IGNORE NULLS) OVER series AND at_s - {_LAST_FALL_S} <= {5 * HOUR_S}'
"""A dip can begin in several falls, so any rise above the start of the last one may be the return."""


def build_doubling_test(window: str) -> str:
    """Return the condition that a row must stay, because leaving out a run of such rows could make a step double."""
    before, after = (f'floor(log2(greatest({step}("max") OVER {window}, 1e-300)))' for step in ("lag", "lead"))
    return f"{before} <> {after}"


@dataclass(frozen=True, slots=True)
class RuleNeeds:
    """The input that one rule needs.

    Attributes:
        is_event: The condition that a row has an event, or follows a fall.
        margin: The number of changes that are needed on each side of an event.
        hourly_changes: The changes that are assumed in an hour whose numbers differ. Only one is certain.
        before_s: How long before a period an event matters, even if its margin does not reach the period.
        after_s: How long after a period an event matters.
        is_displaced: The condition that a row may lie in a dip. The whole dip matters, however long it is.
        is_lifted: The condition that a row may begin a spike, which any later fall can end.
        sample_s: How often a reading is needed while the counter only rises, or 0 if that does not matter.
        is_exact: Whether every reading of a margin is needed. Otherwise the ends of short stretches are enough.
    """

    is_event: str
    margin: int
    hourly_changes: str = "1"
    before_s: int = 0
    after_s: int = 2 * HOUR_S
    is_displaced: str = "false"
    is_lifted: str = "false"
    sample_s: int = 0
    is_exact: bool = True


RULE_NEEDS = {
    # An hour counts for at most two changes, so this margin includes the day on each side of a fall.
    None: RuleNeeds(f"{_FALLS} OR {_LEAPS}", margin=2 * NEIGHBORS + 8, is_exact=False),
    CounterRestarts.NEVER: RuleNeeds(
        f"{_FALLS} OR {_LEAPS}",
        margin=NEIGHBORS + 4,
        hourly_changes=_LIKELY_CHANGES,
        is_displaced=f'"min" < {_RECORD}',
        is_lifted=_LEAPS_TO_RECORD,
    ),
    CounterRestarts.DAILY: RuleNeeds(
        f"{_FALLS} OR {_DOUBLES} OR ({_MAY_RETURN})",
        margin=3,
        hourly_changes=_LIKELY_CHANGES,
        before_s=72 * HOUR_S,
        after_s=50 * HOUR_S,
        sample_s=4 * HOUR_S,
    ),
}
"""The needs of each value of `restarts`."""
