"""Generate rows and queries in PostgreSQL's dialect, like those that BI tools write, from a seed.

Expressions are built by type from templates, in which `{int}` stands for any expression of that type.
"""

import random
import re
from datetime import UTC, datetime, timedelta

import pyarrow as pa

ZONES = ["UTC", "Europe/Berlin", "Asia/Kolkata", "America/St_Johns"]

_DEVICES = ["pump_1", "pumpx1", "Pump_1", "boiler", "50%", "a.b", "a\\b", "o'hara", "", "two\nlines", "12"]
_VALUES = [0.0, 0.5, 1.5, 2.5, -2.5, 0.285, 1.005, 0.1, 0.3, 20.0, -7.25, 0.00042, 1234.5678, 99.995]
# The clocks change in Berlin at the first two. The others end a year, a leap day and a week.
_TIMES = ["2026-03-29 01:00", "2026-10-25 01:00", "2027-01-01 00:00", "2024-03-01 00:00", "2026-03-02 00:00"]

_CONSTANTS = {
    "unit": "'second'|'minute'|'hour'|'day'|'week'|'month'|'quarter'|'year'|'DAY'",
    "field": "year|quarter|month|week|day|dow|isodow|doy|hour|minute|second|milliseconds|microseconds|isoyear",
    "zone": "|".join(f"'{zone}'" for zone in ZONES),
    "stride": "'15 minutes'|'1 hour'|'1 day'|'7 days'|'90 seconds'",
    "span": "INTERVAL '1 day'|INTERVAL '-90 minutes'|INTERVAL '1 month'|INTERVAL '2' hour|(3 * INTERVAL '1 week')",
    "like": r"'%pump\_1%'|'pump_1'|'%\%'|'a\\b'|'%o%'|'_'|'P%'|'a\.b'|'two_lines'|E'%\\_%'",
    "similar": r"'pump_1'|'pump\_1'|'%(1|r)'|'a.b'|'[a-p]+%'|'p.*'|'%'|'\d{2}'|'two%'|'[^p]%'|'(pump)?_+'",
    "format": """'YYYY-MM-DD'|'YYYY-MM-DD HH24:MI:SS.US'|'DD.MM.YY HH12:MI AM'|'Mon DD, YYYY'|'FMMonth FMDD'|'Day'
        |'IYYY-"W"IW-ID'|'YYYY-"Q"Q'|'MONTH dy DDD D W WW'|'yyyymmddhh24miss.ms'|'FMHH12 pm %'|'YYYY-MM-DD"T"HH24'""",
    "number_format": "'FM999,999,990.00'|'999999999.99'|'FM999999999'|'000000000'|'FM999999999.99'|'999G999G990D0'",
    "divisor": "2|7|-3|60",
    "small": "0|1|2|3",
    "direction": "|ASC|DESC|DESC|DESC NULLS LAST|NULLS FIRST",
    "compare": "=|<>|<|>=",
}
_LEAVES = {
    "int": "seq|line|id|7|-3|(due - DATE '2026-02-20')|length(device)",
    "numeric": "1.5|0.1|-2.25|seq::numeric|'0.12345'::numeric|value::numeric|CAST(value AS decimal(12, 2))|1e2",
    "float": "value|value|ratio::float|16777217::float|(ratio * 3)|CAST(seq AS double precision)",
    "text": r"device|device|'pump_1'|E'a\x41\102\t'",
    "time": """ts|ts|ts|due::timestamptz|TIMESTAMPTZ '2026-03-29 03:30+02'|to_timestamp(1774746000)
        |TO_TIMESTAMP('2026-03-02 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')
        |to_timestamp('25.10.26 2:30 pm', 'DD.MM.YY HH12:MI am')
        |to_timestamp('2026-03-01T10:00:00.5 +05:30', 'YYYY-MM-DD"T"HH24:MI:SS.MS TZH:TZM')""",
    "local": "ts::timestamp|TIMESTAMP '2026-10-25 02:30'|'2026-03-01 10:00:00+02'::timestamp",
    "date": "due|DATE '2026-03-29'|TO_DATE('2026-03-02', 'YYYY-MM-DD')|to_date('5 March 2024', 'DD Month YYYY')",
    "bool": "running|(ratio = 0.1)|(value IS NULL)",
}
_TEMPLATES = {
    "int": [
        "({int} + {int})", "({int} * {divisor})", "({int} / {divisor})", "({int} / nullif({int}, 0))",
        "({int} % {divisor})", "CAST({float} AS bigint)", "({numeric})::int8", "coalesce({int}, {int})", "abs({int})",
        "CASE WHEN {bool} THEN {int} ELSE {int} END", "({date} - {date})", "({bool})::int", "({int})::text::int8",
        "CAST(extract({field} FROM {time}) AS integer)", "(SELECT max(line) / 2 FROM meters m WHERE m.id < meters.id)",
    ],
    "numeric": [
        "({numeric} + {int})", "({numeric} * 1.8)", "({numeric} / {divisor})", "({int} / 2.0)", "({int} / 0.1)",
        "round({numeric})", "round({numeric}, {small})", "trunc({numeric}, {small})", "floor({numeric})",
        "ceil({numeric})", "round(({float})::numeric, {small})", "CAST({float} AS numeric(18, 2))",
        "extract({field} FROM {time})", "extract({field} FROM {local})", "greatest({numeric}, {numeric})",
        "(floor(extract(epoch FROM {time}) / 300) * 300 - 1700000000)", "(extract(epoch FROM {time} - {time}) / 3600)",
        "(round({numeric}, 3) % 2)", "(value::numeric * value::numeric)", "round({int}, 1)",
        "coalesce({numeric}, {int})", "CASE WHEN {bool} THEN {numeric} ELSE {numeric} END",
    ],
    "float": [
        "({float} + {int})", "({float} * 1.5)", "({float} / {divisor})", "({int} / nullif({float}, 0))",
        "round({float})", "floor({float})", "({int})::float", "(round({int}) / 2)", "date_part('second', {time})",
        "(date_part('hour', {time}) / 5)", "coalesce({float}, 0)", "(sign({float}) / 2)", "({float})::text::float8",
    ],
    "text": [
        "lower({text})", "({text} || {int})", "({text} || {float})", "concat({text}, {bool}, {float})",
        "({float})::text", "round({numeric}, 2)::text", "CAST({time} AS varchar)", "({text})::varchar(3)",
        "({date})::text", "({bool})::text", "to_char({time}, {format})", "to_char({local}, {format})",
        "to_char({date}, {format})", "to_char({time}, 'HH24:MI OF TZH:TZM')", "to_char(value, {number_format})",
        "to_char(value::numeric, {number_format})", "to_char(seq, {number_format})", "({time} - {time})::text",
        "substring({text} FROM line FOR {small})", "substr({text}, line)", "({span})::text",
    ],
    "time": [
        "date_trunc({unit}, {time})", "date_trunc({unit}, {time}, {zone})", "date_trunc({unit}, {date})",
        "({time} + {span})", "({time} - {span})", "date_bin({stride}, {time}, TIMESTAMPTZ '2001-01-01 00:07+00')",
        "date_bin({stride}, {time}, '2030-01-01')", "({local} AT TIME ZONE {zone})", "({local})::timestamptz",
        "to_timestamp(to_char({time}, 'YYYYMMDD HH24MISS'), 'YYYYMMDD HH24MISS')",
    ],
    "local": [
        "({time} AT TIME ZONE {zone})", "date_trunc({unit}, {local})", "({date} + {span})", "({time})::timestamp(0)",
        "date_bin({stride}, {local}, TIMESTAMP '2001-01-01')", "({date} AT TIME ZONE {zone})",
    ],
    "date": ["CAST({time} AS date)", "({local})::date", "({date} + line)"],
    "bool": [
        "({int} {compare} {int})", "({float} {compare} {numeric})", "({time} {compare} {time})",
        "({time} {compare} {date})", "({time} {compare} {local})", "({text} LIKE {like})", "({text} NOT LIKE {like})",
        "({text} ILIKE {like})", "({text} SIMILAR TO {similar})", "({text} NOT SIMILAR TO {similar})",
        "({text} LIKE 'a!_%' ESCAPE '!')", "({text} ~ 'p_')", "(NOT {bool})", "({bool} OR {bool})",
        "({int} IN (1, 2, 7))", "({time} BETWEEN '2026-01-01' AND '2026-10-25 02:30')",
    ],
}  # fmt: skip
_AGGREGATES = """count(*)|count({any}) / 2|sum({int}) / 4|sum(line) / count(*)|avg({int})|round(avg({int}))
    |round(avg({int}), 1)|max({numeric})|sum({float})|min({time})|round(100.0 * count(value) / count(*), 1)
    |sum(CASE WHEN {bool} THEN 1 ELSE 0 END) * 100 / count(*)|string_agg(device, ',' ORDER BY seq {direction}, id)
    |percentile_cont(0.25) WITHIN GROUP (ORDER BY value DESC)|avg(line)::int|stddev(seq)"""
_QUERIES = [
    "SELECT {any}, {any}, {any} FROM public.meters ORDER BY id",
    "SELECT id, {any} AS Result FROM meters WHERE {bool} ORDER BY id",
    "SELECT id FROM meters ORDER BY {key} {direction}, id LIMIT 12",
    "SELECT {key} AS k, {aggregate}, {aggregate} FROM meters GROUP BY 1 ORDER BY 1 {direction}",
    "SELECT {group}, {aggregate} FROM meters GROUP BY {group} HAVING sum(line) / 2 <> 1 ORDER BY {group} DESC",
    "SELECT rank() OVER (ORDER BY {key} {direction}), sum(line) OVER (ORDER BY id) / 2 FROM meters ORDER BY id",
    """WITH totals AS (SELECT device, avg(line) AS mean, sum(seq) AS total, max({int}) AS most FROM meters GROUP BY 1)
        SELECT round(mean), total / 4, most / 4, t.mean::int FROM totals t ORDER BY device {direction}""",
    """SELECT a.x / 2, b.line / 2 FROM (SELECT id, {number} AS x FROM meters) a
        LEFT JOIN public.meters b ON b.id = a.id / 2 ORDER BY a.id""",
    "SELECT id, generate_series(1, line, 2) AS n FROM meters ORDER BY 1, 2",
    "SELECT n / 2, n::float / 4 FROM generate_series({divisor}, -4, -3) n ORDER BY n",
    """SELECT day, count(id) FROM generate_series({day}, {day}, {step}) AS g(day)
        LEFT JOIN meters ON date_trunc('day', ts) = day GROUP BY day ORDER BY day""",
    "SELECT {int} FROM meters UNION SELECT line / 2 FROM meters ORDER BY 1 {direction}",
]
_CONSTANTS |= {
    "aggregate": _AGGREGATES,
    "any": "{int}|{numeric}|{numeric}|{float}|{text}|{text}|{time}|{local}|{date}|{bool}",
    "number": "{int}|{numeric}|{float}",
    "key": "(id * 0 + {int})|(left(device, 0) {concatenation} {text})|({bool} AND id >= 0)|date_trunc({unit}, ts)",
    "day": "DATE '2026-03-27'|DATE '2026-03-31'|TIMESTAMPTZ '2026-03-30 00:00'|TIMESTAMP '2026-03-28'",
    "step": "INTERVAL '1 day'|'12 hours'|'-1 day'::interval",
}
_GROUPS = "seq / 3|to_char(ts, {format})|date_bin({stride}, ts, '2001-01-01')|round(value)|extract({field} FROM ts)"
_PLACE = re.compile(r"\{([a-z_]+)\}")
_ALTERNATIVE = re.compile(r"\s*\|(?![a-z]\))")
"""A bar separates alternatives, except in the pattern `(1|r)`."""


def generate_rows(rng: random.Random, count: int = 40) -> pa.Table:
    """Return the rows of the table `meters`. Every column but `id` has NULLs."""

    def draw(values: list, kind: pa.DataType) -> pa.Array:
        return pa.array([None if rng.random() < 0.1 else rng.choice(values) for _ in range(count)], kind)

    starts = [datetime.fromisoformat(text).replace(tzinfo=UTC) for text in _TIMES]
    offsets_s = [0, -0.000001, 0.5, 1800, -1800, 3599.25, rng.randrange(-90_000, 90_000), rng.randrange(10**7)]
    times = [start + timedelta(seconds=offset_s) for start in starts for offset_s in offsets_s]
    return pa.table(
        {
            "id": pa.array(range(count), pa.int64()),
            "device": draw(_DEVICES, pa.string()),
            "ts": draw(times, pa.timestamp("us", "UTC")),
            "value": draw([*_VALUES, *(round(rng.uniform(-100, 100), 3) for _ in range(5))], pa.float64()),
            "seq": draw(list(range(-9, 30)), pa.int64()),
            "line": draw(list(range(-2, 6)), pa.int32()),
            "ratio": draw([0.1, 0.5, 2.5, -1.75], pa.float32()),
            "running": draw([True, False], pa.bool_()),
            "due": draw([time.date() for time in times], pa.date32()),
        }
    )


def generate_query(rng: random.Random) -> str:
    """Return a SELECT of the table `meters`, whose rows have a defined order."""

    def choose(alternatives: str) -> str:
        return rng.choice(_ALTERNATIVE.split(alternatives))

    def expand(template: str, depth: int) -> str:
        return _PLACE.sub(lambda match: fill(match[1], depth), template)

    def fill(kind: str, depth: int) -> str:
        if kind == "concatenation":
            return "||"
        if kind in _CONSTANTS:
            return expand(choose(_CONSTANTS[kind]), depth)
        if depth == 0 or rng.random() < 0.15:
            return choose(_LEAVES[kind])
        return expand(rng.choice(_TEMPLATES[kind]), depth - 1)

    query = rng.choice(_QUERIES).replace("{group}", expand(choose(_GROUPS), 0))
    return expand(query, rng.choice([1, 2, 2, 3]))
