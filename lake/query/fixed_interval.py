"""A type of query parameter that Python does not have."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class FixedInterval:
    """An INTERVAL without days. With a `timedelta` of days, `time_bucket()` is five times slower."""

    seconds: int
