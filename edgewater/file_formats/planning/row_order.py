"""Complete a plan with the order of its rows, which decides how autumn's repeated hour is read."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from edgewater.file_formats.plan import TimePlan
from edgewater.system.repeated_hour import RepeatedHour
from edgewater.system.series_directions import SeriesDirections


def add_row_order(
    time: TimePlan, directions: SeriesDirections, hour: RepeatedHour, scan: Callable[[TimePlan], RepeatedHour]
) -> TimePlan:
    """Return the plan with the order that a first pass has shown. `scan` parses all rows again with another plan."""
    order = directions.find_order(hour)
    time = replace(
        time,
        descending=order.descending,
        opposite_series=order.opposite_series,
        paired_series=directions.find_paired_series(hour, order),
    )
    if order.descending or order.opposite_series:
        # Only a pass in the right directions shows on which days the repeated hour occurs twice.
        return replace(time, twice=tuple(sorted(scan(time).twice)))
    return time
