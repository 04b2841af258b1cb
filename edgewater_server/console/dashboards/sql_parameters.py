"""The values of `$from`, `$to`, `$step` and `$devices`, which SQL panels and the SQL page share."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta

from edgewater.errors import RejectError
from lake.query.fixed_interval import FixedInterval
from lake.query.syntax.syntax_tree import list_parameters


def choose_parameters(
    sql: str, span: tuple[int, int], step_s: int, timezone: str, list_devices: Callable[[], list[str]]
) -> dict[str, object]:
    """Return the value of each parameter that `sql` has, or raise RejectError if one is unknown.

    The query is parsed in this process, so it must have passed `check_tree_size()`.
    """
    try:
        used = sorted(list_parameters(sql))
    except RecursionError:
        raise RejectError("the query is nested too deeply; simplify it") from None

    offered: dict[str, object] = {
        "from": datetime.fromtimestamp(span[0], UTC),
        "to": datetime.fromtimestamp(span[1], UTC),
        # Only in UTC does every day have the same length.
        "step": FixedInterval(step_s) if timezone == "UTC" else timedelta(seconds=step_s),
    }
    if "devices" in used:
        offered["devices"] = list_devices()

    if unknown := [name for name in used if name not in offered]:
        raise RejectError(f"there is no parameter ${unknown[0]}; a query can use $from, $to, $step and $devices")
    return {name: offered[name] for name in used}
