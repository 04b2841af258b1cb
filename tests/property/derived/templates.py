"""The queries of the model test. They read the streams `readings` and `doors`, and the lookup table `sites`.

Each result has its time in `ts` or `start`. No result depends on the order of rows with equal times: windows are also
ordered by value, and two rows of `doors` with the same device and time are equal. Values are whole, so sums are exact.
"""

import random
from dataclasses import replace
from typing import NamedTuple

from .operations import Definition
from .steps import STEPS

HOUR_US = 3_600_000_000
LONGEST_WINDOW_UNITS = 6


class Template(NamedTuple):
    """A query in which `{a}` and `{b}` stand for intervals, `{n}` for a count and `{limit}` for a value.

    `{view}` is the view that `view` defines. `margin_h` is the lookback that comes on top of the intervals.
    """

    sql: str
    is_incremental: bool = True
    survives_retention: bool = True
    margin_h: int = 0
    view: str = ""


def _unbounded(sql: str) -> Template:
    """Return a template whose results can depend on rows that are arbitrarily far away."""
    return Template(sql, survives_retention=False)


def _full(sql: str) -> Template:
    return Template(sql, is_incremental=False, survives_retention=False)


def _calendar(sql: str, margin_h: int) -> Template:
    """Return a template whose windows can be too long for the retention age."""
    return Template(sql, survives_retention=False, margin_h=margin_h)


_BUCKET = "time_bucket({a}, ts) AS start"
_TOTALS = "count(*) AS n, sum(value) AS total"
_ORDER = "PARTITION BY device, name ORDER BY ts, value"
_PAIR = "r.ts, r.device, r.value, d.value AS door"

TEMPLATES = {
    "filter": Template("SELECT ts, device, name, value * 2 AS value FROM readings WHERE value > {limit}"),
    "shifted": Template("SELECT ts + {a} AS ts, device, value FROM main.readings WHERE value > {limit}"),
    "shifted back": Template("SELECT ts - {a} AS start, name, value FROM readings WHERE value > {limit}"),
    "distinct": Template(f"SELECT DISTINCT device, {_BUCKET} FROM readings WHERE value > {{limit}}"),
    "buckets": Template(
        f"SELECT device, {_BUCKET}, {_TOTALS}, max(value) AS top, min(value) AS low FROM readings "
        "WHERE value IS DISTINCT FROM {limit} GROUP BY ALL"
    ),
    "fleet buckets": Template(
        f"SELECT {_BUCKET}, name, {_TOTALS}, sum((value > {{limit}})::INT) AS high FROM main.readings GROUP BY 1, 2"
    ),
    "having": Template(f"SELECT device, {_BUCKET}, {_TOTALS} FROM readings GROUP BY ALL HAVING max(value) > {{limit}}"),
    "offset buckets": Template(
        f"SELECT device, time_bucket({{a}}, ts, INTERVAL '7 min') AS start, {_TOTALS} FROM readings GROUP BY ALL"
    ),
    "window end": Template(
        f"SELECT device, time_bucket({{a}}, ts) + {{a}} AS start, {_TOTALS} FROM doors GROUP BY ALL"
    ),
    "two levels": Template(
        "SELECT time_bucket({b}, start) AS start, max(n) AS most FROM "
        f"(SELECT device, {_BUCKET}, count(*) AS n FROM readings GROUP BY ALL) GROUP BY ALL"
    ),
    "hours": Template(
        f"SELECT device, date_trunc('hour', ts) AS start, {_TOTALS} FROM readings GROUP BY ALL", margin_h=1
    ),
    "dates": _calendar(f"SELECT device, ts::DATE AS start, {_TOTALS} FROM readings GROUP BY ALL", 24),
    "local days": _calendar(
        f"SELECT device, time_bucket(INTERVAL '1 day', ts, 'Europe/Berlin') AS start, {_TOTALS} FROM readings "
        "GROUP BY ALL",
        3,
    ),
    "local hours": _calendar(
        f"SELECT time_bucket({{a}}, ts AT TIME ZONE 'Pacific/Auckland')::TIMESTAMPTZ AS start, {_TOTALS} "
        "FROM readings GROUP BY ALL",
        16,
    ),
    "months": _calendar(
        f"SELECT device, time_bucket(INTERVAL '1 month', ts) AS start, {_TOTALS} FROM readings GROUP BY ALL", 0
    ),
    "hop": Template(
        f"SELECT device, window_start AS start, {_TOTALS} FROM hop(readings, every := {{unit}}, length := {{a}}) "
        "GROUP BY ALL"
    ),
    "hop over a subquery": Template(
        f"SELECT window_start AS start, {_TOTALS} FROM hop(<<FROM readings WHERE value > {{limit}}>>, "
        "every := {unit}, length := {a}) GROUP BY ALL"
    ),
    "sessions": _unbounded(
        f"SELECT device, window_start AS start, epoch_us(max(ts)) AS last, {_TOTALS} "
        "FROM session(readings, gap := {a}, key := device) GROUP BY ALL"
    ),
    "sessions over a subquery": _unbounded(
        f"SELECT name, window_start AS start, {_TOTALS} FROM session(<<FROM main.readings WHERE value > {{limit}}>>, "
        "gap := {a}, key := name) GROUP BY ALL"
    ),
    "rows of sessions": _unbounded(
        "SELECT device, ts, epoch_us(window_start) AS began FROM session(readings, gap := {a}, key := (device, name))"
    ),
    "split sessions": Template(
        f"SELECT device, window_start AS start, {_TOTALS} "
        "FROM session(readings, gap := {a}, key := device, split := {b}) GROUP BY ALL"
    ),
    "lag": Template(f"SELECT ts, device, name, value - lag(value, {{n}}) OVER ({_ORDER}) AS step FROM readings"),
    "filtered lag": Template(
        f"SELECT ts, device, value, lag(value) OVER ({_ORDER}) AS before FROM readings WHERE value > {{limit}}"
    ),
    "fleet lag": Template(
        "SELECT ts, device, lag(device) OVER (PARTITION BY name ORDER BY ts, device) AS before FROM readings"
    ),
    "buckets of lag": Template(
        f"SELECT device, {_BUCKET}, sum(step) AS used FROM "
        f"(SELECT ts, device, value - lag(value) OVER ({_ORDER}) AS step FROM readings) GROUP BY ALL"
    ),
    "lag of buckets": _unbounded(
        "SELECT device, start, n - lag(n) OVER (PARTITION BY device ORDER BY start) AS change FROM "
        f"(SELECT device, {_BUCKET}, count(*) AS n FROM readings GROUP BY ALL)"
    ),
    "lead": _unbounded(f"SELECT ts, device, value, lead(value, {{n}}) OVER ({_ORDER}) AS after FROM readings"),
    "rows frame": Template(
        f"SELECT ts, device, sum(value) OVER ({_ORDER} ROWS {{n}} PRECEDING) AS total FROM readings"
    ),
    "centered rows frame": _unbounded(
        f"SELECT ts, device, sum(value) OVER ({_ORDER} ROWS BETWEEN 1 PRECEDING AND {{n}} FOLLOWING) AS total "
        "FROM readings WHERE value > {limit}"
    ),
    "range frame": Template(
        "SELECT ts, device, sum(value) OVER (PARTITION BY device ORDER BY ts RANGE {a} PRECEDING) AS total "
        "FROM readings"
    ),
    "centered range frame": Template(
        "SELECT ts, device, count(*) OVER (ORDER BY ts RANGE BETWEEN {a} PRECEDING AND {b} FOLLOWING) AS n "
        "FROM readings"
    ),
    "changes": Template(f"SELECT ts, device, value FROM readings QUALIFY value > lag(value) OVER ({_ORDER})"),
    "top of a bucket": Template(
        "SELECT ts, device, value FROM readings "
        "QUALIFY row_number() OVER (PARTITION BY time_bucket({a}, ts) ORDER BY value DESC, ts, device) <= {n}"
    ),
    "distinct on": Template(
        f"SELECT DISTINCT ON (device, start) device, {_BUCKET}, value FROM readings ORDER BY ts DESC, value"
    ),
    "equal times": Template(f"SELECT {_PAIR} FROM readings r JOIN doors d USING (device, ts)"),
    "band join": Template(
        f"SELECT {_PAIR} FROM readings r JOIN doors d ON r.device = d.device AND d.ts BETWEEN r.ts - {{a}} AND r.ts"
    ),
    "band join from doors": Template(
        f"SELECT {_PAIR} FROM doors d, readings r WHERE r.ts >= d.ts - {{a}} AND r.ts < d.ts + {{b}} "
        "AND r.value > {limit}"
    ),
    "left band join": Template(
        f"SELECT {_PAIR} FROM readings r LEFT JOIN doors d ON r.device = d.device "
        "AND d.ts > r.ts AND d.ts <= r.ts + {a}"
    ),
    "right band join": Template(
        f"SELECT {_PAIR} FROM doors d RIGHT JOIN readings r ON r.device = d.device "
        "AND d.ts BETWEEN r.ts - {a} AND r.ts + {b}"
    ),
    "anti join": Template(
        "SELECT r.ts, r.device FROM readings r ANTI JOIN doors d ON r.device = d.device "
        "AND d.ts BETWEEN r.ts - {a} AND r.ts"
    ),
    "join of buckets": Template(
        "SELECT device, start, r.n, d.n AS doors "
        f"FROM (SELECT device, {_BUCKET}, count(*) AS n FROM readings GROUP BY ALL) r "
        f"LEFT JOIN (SELECT device, {_BUCKET}, count(*) AS n FROM doors GROUP BY ALL) d USING (device, start)"
    ),
    "asof": Template(f"SELECT {_PAIR} FROM readings r ASOF JOIN doors d ON r.device = d.device AND r.ts >= d.ts"),
    "asof from doors": Template(
        "SELECT d.ts, d.device, epoch_us(r.ts) AS seen FROM doors d "
        "ASOF LEFT JOIN (FROM readings WHERE value > {limit}) r ON r.device = d.device AND r.ts < d.ts"
    ),
    "asof using": Template(f"SELECT {_PAIR} FROM readings r ASOF LEFT JOIN doors d USING (device, ts)"),
    "asof forward": _unbounded(
        f"SELECT {_PAIR} FROM readings r ASOF LEFT JOIN doors d ON r.device = d.device AND r.ts <= d.ts"
    ),
    "lookup": Template("SELECT ts, device, site, value FROM readings LEFT JOIN sites USING (device)"),
    "buckets by site": Template(
        f"SELECT site, {_BUCKET}, {_TOTALS} FROM sites s JOIN readings r ON s.device = r.device GROUP BY ALL"
    ),
    "lookup in a subquery": Template(
        "SELECT ts, device, value FROM readings WHERE device IN (SELECT device FROM sites WHERE site = 'north')"
    ),
    "lag by site": Template(
        "SELECT ts, site, lag(value) OVER (PARTITION BY site ORDER BY ts, value) AS before "
        "FROM readings JOIN sites USING (device)",
        survives_retention=False,
    ),
    "union": Template(
        f"SELECT device, {_BUCKET}, {_TOTALS} FROM (SELECT ts, device, value FROM readings "
        "UNION ALL SELECT ts + {b}, device, value FROM doors) GROUP BY ALL"
    ),
    "except": Template(f"SELECT device, {_BUCKET} FROM readings EXCEPT SELECT device, {_BUCKET} FROM doors"),
    "shadowing": Template(
        "WITH readings AS (SELECT ts + {b} AS ts, device, value FROM main.readings WHERE value > {limit}), "
        f"doors AS (FROM readings) SELECT device, {_BUCKET}, {_TOTALS} FROM doors GROUP BY ALL"
    ),
    "view": Template(
        f"SELECT device, {_BUCKET}, {_TOTALS} FROM {{view}} GROUP BY ALL",
        view="SELECT ts, device, value FROM readings WHERE value > {limit}",
    ),
    "wide": Template("SELECT ts, device, heat + power AS value FROM wide"),
    "buckets of wide": Template(
        f"SELECT device, {_BUCKET}, sum(heat) AS heat, max(power) AS power FROM wide GROUP BY ALL"
    ),
    "totals": _full(f"SELECT device, {_TOTALS} FROM readings GROUP BY ALL"),
    "running total": _full(
        "SELECT ts, device, sum(value) OVER (PARTITION BY device ORDER BY ts) AS total FROM readings "
        "WHERE NOT isnan(value)"
    ),
    "top": _full("SELECT ts, device, value FROM readings ORDER BY value DESC, ts, device LIMIT 5"),
    "scalar subquery": _full("SELECT ts, device FROM readings WHERE value > (SELECT min(value) FROM doors)"),
    "full join": _full("SELECT r.ts, r.device, d.device AS door FROM readings r FULL JOIN doors d USING (ts)"),
}

_HIGH = "count(*) AS n, count(*) FILTER (r.value > {limit}) AS high"
_FINAL_BUCKET = "r.device, time_bucket({a}, r.ts) AS start"
_BAND = "r.device = d.device AND d.ts BETWEEN r.ts - {b} AND r.ts + {unit}"

FINALS = (
    Template(f"SELECT {_FINAL_BUCKET}, {_HIGH} FROM main.readings r GROUP BY ALL"),
    Template("SELECT ts, device, value + {limit} AS value FROM readings"),
    Template(f"SELECT {_FINAL_BUCKET}, site, {_HIGH} FROM readings r LEFT JOIN sites USING (device) GROUP BY ALL"),
    Template(f"SELECT {_FINAL_BUCKET}, {_HIGH} FROM doors d JOIN readings r ON {_BAND} GROUP BY ALL"),
    Template(f"SELECT {_PAIR} FROM readings r LEFT JOIN doors d ON {_BAND}"),
    Template(
        f"SELECT {_FINAL_BUCKET}, sum(d.value) AS total FROM readings r ASOF LEFT JOIN doors d USING (device, ts) "
        "GROUP BY ALL"
    ),
    Template(f"SELECT {_FINAL_BUCKET}, sum(heat) AS heat FROM wide r GROUP BY ALL"),
)
"""Queries for `final=`. A closed window without results stays so, whenever the engine happens to look at it."""

FIRST_LINKS = (
    Template("SELECT ts, device, value FROM readings WHERE value > {limit}"),
    Template("SELECT time_bucket({a}, ts) AS ts, device, sum(value) AS value FROM readings GROUP BY ALL"),
    Template(f"SELECT ts, device, value - lag(value) OVER ({_ORDER}) AS value FROM readings"),
    Template("SELECT time_bucket({a}, ts) AS ts, name AS device, max(value) AS value FROM readings GROUP BY ALL"),
)
"""Tables with the columns `ts`, `device` and `value`, which `NEXT_LINKS` and steps read as `{source}`."""

NEXT_LINKS = (
    Template(f"SELECT device, {_BUCKET}, {_TOTALS} FROM {{source}} GROUP BY ALL"),
    Template("SELECT ts, device, lag(value) OVER (PARTITION BY device ORDER BY ts, value) AS before FROM {source}"),
    Template(
        f"SELECT {_PAIR} FROM {{source}} r JOIN doors d ON r.device = d.device AND d.ts BETWEEN r.ts - {{a}} AND r.ts"
    ),
    _full(f"SELECT {_TOTALS} FROM {{source}}"),
)


# These sums are not exact. The small term keeps them from the points where rounding changes.
_ROUNDED = "round({} + pi() / 1e7, 4) AS total"
_WINDOWS = "SELECT device, name, window_start AS start, covered_s,"
SERIES_TEMPLATES = {
    "resample": Template(
        f"SELECT device, name, ts, {_ROUNDED.format('value')} FROM resample(readings, {{unit}}, 'linear', {{b}})"
    ),
    "time_weighted_avg": Template(
        f"{_WINDOWS} {_ROUNDED.format('mean')} "
        "FROM time_weighted_avg(<<FROM readings WHERE value > {limit}>>, {a}, max_gap := {b})"
    ),
    "time_in_state": Template(
        f"SELECT device, name, window_start AS start, state, {_ROUNDED.format('duration_s')} FROM time_in_state("
        "readings, {a}, max_gap := {b}, since := '2027-03-28 01:07Z', until := '2027-04-30 00:00Z')"
    ),
    "counter_increase": Template(
        f"{_WINDOWS} resets, {_ROUNDED.format('increase')} FROM counter_increase(readings, {{a}}, max_gap := {{b}})"
    ),
    "lifetime total": Template(
        f"{_WINDOWS} resets, {_ROUNDED.format('increase')} "
        "FROM counter_increase(readings, {a}, max_gap := {b}, restarts := 'never')"
    ),
    "daily counter": Template(
        f"{_WINDOWS} resets, {_ROUNDED.format('increase')} "
        "FROM counter_increase(readings, {a}, max_gap := INTERVAL '26 hours', restarts := 'daily')",
        survives_retention=False,
        margin_h=26,
    ),
}
"""They are apart from TEMPLATES, because the seeds of the sabotages depend on the number of those."""

_LAG = f"lag(value) OVER ({_ORDER}) AS before"
_MOVING = "sum(value) OVER (PARTITION BY device ORDER BY ts RANGE {a} PRECEDING) AS moving"
_COUNTS = f"SELECT device, {_BUCKET}, count(*) AS n FROM {{}} GROUP BY ALL"
_HIGH_COUNTS = _COUNTS.replace("{}", "readings WHERE value > {limit}")
_DOOR_COUNTS = _COUNTS.replace("{}", "doors")
_ZONES = (
    "(SELECT device, CASE site WHEN 'north' THEN 'Europe/Berlin' WHEN 'south' THEN 'America/Havana' "
    "ELSE 'Pacific/Auckland' END AS zone FROM sites)"
)
BOUNDED_TEMPLATES = {
    "lag and moving sum": Template(f"SELECT ts, device, {_LAG}, {_MOVING} FROM readings WHERE value > {{limit}}"),
    "lags over several partitions": Template(
        f"SELECT ts, device, {_LAG}, {_MOVING}, lag(value, 2) OVER ({_ORDER}) AS older, "
        "max(ts) OVER (PARTITION BY device ORDER BY ts ROWS {n} PRECEDING) AS last, "
        "count(*) OVER (PARTITION BY device, time_bucket({b}, ts)) AS n, "
        "epoch_us(lag(ts, {n}) OVER (PARTITION BY device ORDER BY ts, name, value)) AS seen FROM readings"
    ),
    "buckets of two lags": Template(
        f"SELECT device, {_BUCKET}, sum(before) AS a, sum(older) AS b FROM (SELECT ts, device, {_LAG}, "
        f"lag(value, 3) OVER ({_ORDER}) AS older FROM readings WHERE value > {{limit}}) GROUP BY ALL"
    ),
    "full join using": Template(
        f"SELECT device, start, r.n, d.n AS doors FROM ({_HIGH_COUNTS}) r FULL JOIN ({_DOOR_COUNTS}) d "
        "USING (device, start)"
    ),
    "full join on": Template(
        "SELECT coalesce(d.start, r.start) AS start, r.device, r.n, d.n AS doors "
        f"FROM ({_HIGH_COUNTS}) r FULL JOIN ({_DOOR_COUNTS}) d ON r.device = d.device AND r.start = d.start"
    ),
    "rollup": Template(f"SELECT {_BUCKET}, device, name, {_TOTALS} FROM readings GROUP BY 1, ROLLUP (device, name)"),
    "grouping sets": Template(
        f"SELECT {_BUCKET}, device, name, {_TOTALS}, sum(count(*)) OVER (PARTITION BY device, start) AS twice "
        "FROM readings WHERE value > {limit} GROUP BY GROUPING SETS ((device, start, name), (start, device))"
    ),
    "unpivot": Template(
        f"UNPIVOT (SELECT device, {_BUCKET}, min(value) AS low, max(value) AS top FROM readings GROUP BY ALL) "
        "ON low, top INTO NAME name VALUE value"
    ),
    "lag of unpivoted rows": Template(
        f"SELECT ts, device, name, {_LAG} FROM (UNPIVOT (SELECT ts, device, value AS plain, 2 * value AS twice "
        "FROM readings) ON COLUMNS(* EXCLUDE (ts, device)))"
    ),
    "union by name": Template(
        f"SELECT device, {_BUCKET}, {_TOTALS} FROM (SELECT ts, device, value FROM readings "
        "UNION ALL BY NAME SELECT value, ts + {b} AS ts FROM doors) GROUP BY ALL"
    ),
    "bucket without an alias": Template(
        "SELECT device, time_bucket({a}, ts), count(*), sum(value) FROM readings WHERE value > {limit} GROUP BY ALL"
    ),
    "days in each site's zone": Template(
        f"SELECT device, time_bucket(INTERVAL '1 day', ts, zone) AS start, {_TOTALS} "
        f"FROM readings JOIN {_ZONES} USING (device) GROUP BY ALL",
        margin_h=3,
    ),
    "hours on each site's clock": Template(
        f"SELECT zone, time_bucket({{a}}, ts AT TIME ZONE coalesce(zone, 'UTC'))::TIMESTAMPTZ AS start, {_TOTALS} "
        f"FROM readings LEFT JOIN {_ZONES} USING (device) GROUP BY ALL",
        margin_h=16,
    ),
    "counter with a tolerance": Template(
        f"{_WINDOWS} resets, {_ROUNDED.format('increase')} "
        "FROM counter_increase(readings, {a}, max_gap := {b}, tolerance := {limit})"
    ),
}
"""Queries that were once refused under retention. Their scenarios always have one, and windows that fit into it."""


def fill_template(
    template: Template, name: str, unit_s: int, windows: random.Random, limit: int, source: str = ""
) -> tuple[Definition, ...]:
    """Return the definition of the table `name`, after that of its view if it has one."""
    if template.sql in STEPS:  # A changed step would apply only to new rows, so all its versions are equal.
        return (Definition(name, template.sql, "keyed", window_s=3 * unit_s, source=source),)
    a_s, b_s = (unit_s * windows.randint(2, LONGEST_WINDOW_UNITS) for _ in range(2))
    intervals = {key: f"INTERVAL '{seconds} s'" for key, seconds in (("a", a_s), ("b", b_s), ("unit", unit_s))}
    values = intervals | {"n": windows.randint(1, 3), "limit": limit, "view": f"{name}_view", "source": source}
    table = Definition(
        name,
        template.sql.format_map(values),
        is_incremental=template.is_incremental,
        survives_retention=template.survives_retention,
        lookback_us=(a_s + b_s) * 1_000_000 + template.margin_h * HOUR_US,
    )
    if template in FINALS:
        table = replace(table, kind="final", window_s=a_s if "time_bucket" in template.sql else 0)
    view = Definition(f"{name}_view", template.view.format_map(values), "view")
    return (view, table) if template.view else (table,)
