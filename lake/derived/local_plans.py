"""Adapt a plan to a table whose query runs in a time zone other than UTC.

The planner's rules count days of 24 hours. In a zone, a day can be longer or shorter, so every step of more than an
hour gets a margin. A date begins at local midnight within the query, but at midnight UTC in the lake's regions. So a
date that is the time axis of a source or of the result gets a margin as well.
"""

from dataclasses import replace
from functools import lru_cache

from edgewater.errors import RejectError
from lake.derived.plan import HOUR_US, Neighbors, Plan, Scan, Shift
from lake.derived.sources import DEVICES_VIEW, Source
from lake.derived.time_expressions import CLOCK_CHANGE_MARGIN_US, ZONE_MARGIN_US
from lake.query.engine import Relation, open_in_memory_session
from lake.query.relations import SQL_TYPES
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.records import Column
from lake.views.registry_tables import DEVICES_ALIAS

_CACHED_PLANS_MAX = 512
_BETWEEN_MIDNIGHTS = Shift(-ZONE_MARGIN_US, ZONE_MARGIN_US)


@lru_cache(_CACHED_PLANS_MAX)
def localize_plan(plan: Plan, timezone: str) -> Plan:
    """Return the plan for a query that runs in `timezone`, and whose regions refer to a column of its result."""
    plan = add_clock_margins(plan, timezone)
    if not _may_have_date_axis(plan):
        return plan

    scans = [
        scan if scan.reach is None else replace(scan, reach=(_BETWEEN_MIDNIGHTS, *scan.reach)) for scan in plan.scans
    ]
    return replace(plan, scans=tuple(scans), has_local_dates=True)


def add_clock_margins(plan: Plan, timezone: str) -> Plan:
    """Return the plan for a query that runs in `timezone`, and whose regions refer to instants."""
    if timezone == "UTC":
        return plan
    return replace(plan, scans=tuple(map(_widen_scan, plan.scans)), timezone=timezone, stored_shape="")


def _widen_scan(scan: Scan) -> Scan:
    if scan.reach is None:
        return scan

    reach = tuple(map(_widen_step, scan.reach))
    if Column(scan.source.time or "", "date") in _list_columns(scan.source):
        reach += (_BETWEEN_MIDNIGHTS,)
    return replace(scan, reach=reach)


def _widen_step(step: Shift | Neighbors) -> Shift | Neighbors:
    if isinstance(step, Neighbors) or max(abs(step.low), abs(step.high)) <= HOUR_US:
        return step
    return replace(step, low=step.low - CLOCK_CHANGE_MARGIN_US, high=step.high + CLOCK_CHANGE_MARGIN_US)


def _list_columns(source: Source) -> tuple[Column, ...]:
    types = dict(zip(source.columns, source.types, strict=False))
    return tuple(Column(name, types.get(name, "string")) for name in source.columns)


def _build_empty_input(source: Source) -> Relation:
    types = {column.name: SQL_TYPES[column.type] for column in _list_columns(source)}
    if source.name in (DEVICES_VIEW, DEVICES_ALIAS) and not source.types:
        types["label"] = "MAP(VARCHAR, VARCHAR)"  # It stands in for a struct with any fields.
    columns = ", ".join(f"NULL::{kind} AS {quote_identifier(name)}" for name, kind in types.items())
    return Relation(source.input_name, (), None, select=f"SELECT {columns}")


def _may_have_date_axis(plan: Plan) -> bool:
    """Return False if the result's time is known to be an instant."""
    if plan.time is None or plan.missing:
        return False

    inputs = [*map(_build_empty_input, plan.sources.values())]
    try:
        with open_in_memory_session(inputs) as execute:
            sql = f"DESCRIBE SELECT {quote_identifier(plan.time)} FROM ({plan.sql})"  # noqa: S608 - the user's query
            column_type: str = execute(sql, None)["column_type"][0].as_py()
    except RejectError:
        return True  # Running the query reports the error, if it has one. The margin is right for any type.
    return column_type != "TIMESTAMP WITH TIME ZONE"
