"""Rules for `date_bin`, `date_trunc`, `extract`, AT TIME ZONE and differences of times."""

from edgewater.errors import quote_value
from edgewater_server.console.postgres.errors import PostgresError
from edgewater_server.console.postgres.nodes import build, format_failure, get_arguments, make_string, replace_node
from lake.query.syntax.syntax_tree import Node

from .context import TIMESTAMPTZ, Context
from .edge_cases import apply_template

_BAD_STRIDE = format_failure("'the stride of date_bin() must be greater than zero, and have no months or years'")
_STRIDE_US = f"CASE WHEN year(x) <> 0 OR month(x) <> 0 OR epoch_us(x) <= 0 THEN {_BAD_STRIDE} ELSE epoch_us(x) END"
_UNITS_WITHIN_A_DAY = ("microsecond", "millisecond", "second", "minute", "hour")
_CLOCK_CALLS = {
    "current_date": "today()",
    "current_timestamp": "now()",
    "localtime": "current_localtime()",
    "localtimestamp": "current_localtimestamp()",
}
_FIELDS_WITH_FRACTIONS = {
    "second": "CAST(date_part('microseconds', x) AS DECIMAL(12, 0)) * 0.000001",
    "millisecond": "CAST(date_part('microseconds', x) AS DECIMAL(12, 0)) * 0.001",
}


def rewrite_date_bin(node: Node, context: Context) -> Node | None:
    """Bins have a fixed length, even if the clocks change. Those of DuckDB's `time_bucket()` can follow the zone."""
    if len(get_arguments(node)) != 3:
        raise PostgresError("42883", "date_bin() takes a stride, a time and an origin")
    stride, time, origin = get_arguments(node)
    types = {context.find_type(time), context.find_type(origin)}
    kind = "timestamp" if "TIMESTAMP" in types and TIMESTAMPTZ not in types else "timestamptz"
    return build(
        f"make_{kind}(t - ((t - origin) % stride + stride) % stride)",
        stride=build(_STRIDE_US, x=build("CAST(x AS INTERVAL)", x=stride)),
        t=build(f"epoch_us(CAST(x AS {kind}))", x=time),
        origin=build(f"epoch_us(CAST(x AS {kind}))", x=origin),
    )


def rewrite_date_trunc_in_zone(node: Node, context: Context) -> Node | None:
    if len(get_arguments(node)) != 3:
        return None
    unit, time, zone = get_arguments(node)
    _check_zone(zone, context)
    time = build("CAST(x AS TIMESTAMPTZ)", x=time)
    if _read_unit(unit, context) in _UNITS_WITHIN_A_DAY:
        return _truncate_within_day(unit, time, zone)
    return build("timezone(zone, date_trunc(unit, timezone(zone, t)))", zone=zone, t=time, unit=unit)


def _rewrite_date_trunc(node: Node, context: Context) -> Node | None:
    if len(get_arguments(node)) != 2:
        return rewrite_date_trunc_in_zone(node, context)
    unit, time = get_arguments(node)
    cast_date(time, context)
    is_hour = context.find_text(unit) is not None and _read_unit(unit, context) == "hour"
    if is_hour and context.timezone != "UTC" and context.find_type(time) == TIMESTAMPTZ:
        return _truncate_within_day(unit, time, make_string(context.timezone))
    return None


def _truncate_within_day(unit: Node, time: Node, zone: Node) -> Node:
    """The result keeps its offset. DuckDB's would merge the hour that occurs twice when the clocks go back."""
    local = build("timezone(zone, t)", zone=zone, t=time)
    template = "make_timestamptz(epoch_us(t) - epoch_us(wall) + epoch_us(date_trunc(unit, wall)))"
    return build(template, t=time, wall=local, unit=unit)


def _read_unit(unit: Node, context: Context) -> str:
    name = (context.require_text(unit, "the unit of date_trunc()") or "").lower().removesuffix("s")
    if name.startswith(("cent", "millenni")):  # DuckDB's begin a year earlier.
        raise PostgresError("0A000", f"date_trunc() does not support the unit {quote_value(name)}")
    return name


def cast_date(time: Node, context: Context) -> None:
    """Where a function takes no date, PostgreSQL passes midnight in the session's zone, and DuckDB in no zone."""
    if context.find_type(time) == "DATE":
        replace_node(time, build("CAST(x AS TIMESTAMPTZ)", x=dict(time)))


def _check_zone(zone: Node, context: Context) -> None:
    """Refuse abbreviations and offsets. PostgreSQL's CET has no summer time, and its +02 is west of Greenwich."""
    name = context.find_text(zone)
    if name is not None and "/" not in name and name.upper() not in ("UTC", "GMT"):
        raise PostgresError("22023", f"invalid time zone {quote_value(name)}; use a name such as 'Europe/Berlin'")


def _rewrite_timezone(node: Node, context: Context) -> None:
    if len(get_arguments(node)) == 2:
        zone, time = get_arguments(node)
        _check_zone(zone, context)
        cast_date(time, context)


def _rewrite_make_timestamptz(node: Node, context: Context) -> Node | None:
    for zone in get_arguments(node)[6:]:
        _check_zone(zone, context)
    return apply_template(node, context)


def _rewrite_date_part(node: Node, context: Context) -> Node | None:
    """`extract` returns a `numeric` and `date_part` a float, and seconds have a fraction. DuckDB's are integers."""
    if len(get_arguments(node)) != 2:
        return None
    field_node, time = get_arguments(node)
    field = (context.require_text(field_node, "the field of date_part()") or "").lower().removesuffix("s")
    if field == "epoch" and context.find_type(time) in ("INTERVAL", "TIME"):
        number = build("CAST(printf('%.6f', date_part('epoch', x)) AS DECIMAL(24, 6))", x=time)
    elif field == "epoch" and context.find_type(time) != "DATE":
        number = build("CAST(epoch_us(x) AS DECIMAL(18, 0)) * 0.000001", x=time)
    elif field in _FIELDS_WITH_FRACTIONS:
        number = build(_FIELDS_WITH_FRACTIONS[field], x=time)
    elif field in ("julian", "sec", "", "m") and context.find_text(field_node) is not None:
        raise PostgresError("0A000", f"the field {quote_value(context.find_text(field_node))} is not supported")
    else:
        number = build("CAST(x AS DECIMAL(18, 0))", x=dict(node))
    return number if context.read_spelling(node).startswith("extract") else build("CAST(x AS DOUBLE)", x=number)


def find_clock_call(column: Node, context: Context) -> Node | None:
    """Return the call that a keyword such as `current_date` stands for. An alias of that name would hide it."""
    name = ".".join(column["column_names"]).lower()
    if name in _CLOCK_CALLS and context.read_spelling(column).startswith(name):
        return build(_CLOCK_CALLS[name])
    return None


def subtract_times(left: Node, right: Node) -> Node:
    """Return the time that passes between two instants. DuckDB subtracts what the session's clocks show."""
    return build("timezone('UTC', CAST(a AS TIMESTAMPTZ)) - timezone('UTC', CAST(b AS TIMESTAMPTZ))", a=left, b=right)


TIME_RULES = {
    "date_bin": rewrite_date_bin,
    "date_trunc": _rewrite_date_trunc,
    "date_part": _rewrite_date_part,
    "make_timestamptz": _rewrite_make_timestamptz,
    "timezone": _rewrite_timezone,
}
