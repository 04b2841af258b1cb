"""Convert numpy's times among a query's parameters. A frame gives them in UTC, although they name no zone."""

from datetime import UTC, date, datetime
from typing import Any

from edgewater.errors import RejectError

_DATE_TYPES = ("datetime64[D]", "datetime64[W]", "datetime64[M]", "datetime64[Y]")


def convert_numpy_times(value: Any) -> Any:
    """Return `value` with a datetime in UTC for each `datetime64` in it, or a date if its unit is whole days.

    Raise RejectError if one is outside the years 1 to 9999.
    """
    # numpy need not be installed, so its types are recognized by name.
    class_name = type(value).__name__
    if class_name == "datetime64":
        return _convert_time(value)
    if class_name == "ndarray" and value.dtype.kind == "M" and not value.ndim:
        return _convert_time(value[()])
    if isinstance(value, list) or (class_name == "ndarray" and value.dtype.kind in "MO" and value.ndim):
        return [*map(convert_numpy_times, value)]
    if isinstance(value, tuple):
        return tuple(map(convert_numpy_times, value))
    if isinstance(value, dict):
        return {key: convert_numpy_times(item) for key, item in value.items()}
    return value


def _convert_time(value: Any) -> date | None:
    is_date = value.dtype.name in _DATE_TYPES
    time = value.astype("datetime64[D]" if is_date else "datetime64[us]").item()
    if isinstance(time, datetime):
        return time.replace(tzinfo=UTC)
    if time is None or isinstance(time, date):
        return time
    raise RejectError(f"the parameter {value} is outside the years 1 to 9999")
