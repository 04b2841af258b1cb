"""The three stages from which the series macros are built: readings, spans, and pieces of windows.

Each device and name is one series. A *span* lasts from one of its readings to the next, and a *piece* is the part of a
span within one window and within the period from `since` to `until`. The SQL refers to the macros' parameters `rows`,
`every`, `max_gap`, `timezone`, `since` and `until`. Conditions on those are constant, so DuckDB's optimizer removes
them. The macros of values that hold also have `rows_again`, which `lake/planner/repeatable_inputs.py` sets.

Guarantees: a piece depends only on the readings within `max_gap` of it, which the planner relies on. A counter's
readings themselves depend on the rows within `max_gap` before them (see `overtaken_rows.py`).
"""

# ruff: noqa: S608 - the SQL is put together from constants

from lake.query.macros.local_clock import DUCKDB_BUCKET, SESSION_ZONE, follows_clock, short_window_offset, window_start

UNAVAILABLE_TEXTS = ("unavailable", "unknown")
"""The texts, in any case, with which a device says that a reading has no value."""
FINITE_NUMBER = "CASE WHEN isfinite(value::DOUBLE) THEN value::DOUBLE END"
GAP_DAYS = 30
COUNTER_GAP_DAYS = 35
"""A meter that is read monthly needs 31 days, and is not always read on the same day."""
_GAP_US = "epoch_us(coalesce(max_gap::INTERVAL, CASE WHEN since IS NOT NULL THEN INTERVAL {} DAY END))"
GAP_US = _GAP_US.format(GAP_DAYS)
"""The length of the longest span, or NULL for no limit. With `since` there is one, so that old rows are not read."""
COUNTER_GAP_US = _GAP_US.format(COUNTER_GAP_DAYS)
NO_ROWS = "edgewater_no_rows"
"""The default of `rows_again`, which is an empty table."""

_SINCE = "since::TIMESTAMPTZ"
_UNTIL = "until::TIMESTAMPTZ"
_ORDER = 'epoch, seq, "row"'
_OPTIONAL_COLUMNS = 'NULL AS unset_clock, NULL AS received_at, NULL AS text, NULL AS epoch, NULL AS seq, NULL AS "row"'

_ZONE = f"coalesce(timezone, {SESSION_ZONE})"
_CLOCK = f"CASE WHEN {follows_clock('every')} THEN {_ZONE} ELSE 'UTC' END"
"""The zone on whose clock the windows are equally long. A *step* is a window's start on that clock."""
_OFFSET = f"CASE WHEN {follows_clock('every')} THEN INTERVAL 0 HOUR ELSE {short_window_offset(_ZONE)} END"


def is_unavailable(text: str) -> str:
    """Return the condition that `text` is one of `UNAVAILABLE_TEXTS`."""
    return f"lower({text}::VARCHAR) IN {UNAVAILABLE_TEXTS}"


def select_readings(
    value: str, merge: str, *, ends: str = "false", later_wins: str = "true", holds: str = "false", gap_us: str = GAP_US
) -> str:
    """Return a SELECT of `device`, `name`, `ts`, `value` and the last `received_at`, for each series and time.

    It has the readings within the longest span of the period. All arguments are SQL.

    Args:
        value: The value of an input row. The row is skipped if that is NULL, unless it meets the condition `ends`.
        merge: The aggregate for values with equal times whose order is unknown.
        ends: The condition that a row without a value ends the previous one. It becomes a reading of NULL.
        later_wins: The condition that of rows with equal times, the one that the device stored last counts.
        holds: The condition that a value holds until the next, so that no reading after the period matters.
        gap_us: The length of the longest span.
    """
    last_time = f"CASE WHEN {holds} THEN {_UNTIL} ELSE {_UNTIL} + to_microseconds({gap_us}) END"
    rows = f"{_select_valid_rows('rows', value, ends, gap_us)} AND ({last_time} IS NULL OR ts <= {last_time})"
    if holds != "false":
        rows = _skip_superseded_rows(rows, f"{_select_valid_rows('rows_again', value, ends, gap_us)} AND {holds}")

    # Values that come from one row, such as an array's, have no order among them. A row that lacks the order of the
    # others was written by a transaction. It wins, as it does in `wide` and `latest`.
    return f"""
        SELECT device, name, ts, max(received_at) AS received_at,
            CASE WHEN NOT ({later_wins}) OR min(hash({_ORDER})) = max(hash({_ORDER})) THEN {merge}(reading)
                WHEN bool_and(has_order) THEN arg_max_null(reading, ({_ORDER}, reading))
                ELSE {merge}(CASE WHEN NOT has_order THEN reading END) END AS value
        FROM ({rows})
        GROUP BY device, name, ts"""


def _select_valid_rows(table: str, value: str, ends: str, gap_us: str) -> str:
    """Return a SELECT of the rows of `table` that count, from the longest span before the period on."""
    # A row with an unset clock would begin a span of decades.
    rows = f"""
        SELECT device, name, ts::TIMESTAMPTZ AS ts, {value} AS reading, {ends} AS is_end, {_ORDER},
            epoch IS NOT NULL AND seq IS NOT NULL AS has_order, TRY_CAST(received_at AS TIMESTAMPTZ) AS received_at
        FROM (FROM query_table({table}) UNION ALL BY NAME SELECT {_OPTIONAL_COLUMNS} WHERE false)
        WHERE ts IS NOT NULL AND unset_clock IS NULL"""
    first_time = f"{_SINCE} - to_microseconds({gap_us})"
    return f"FROM ({rows}) WHERE (reading IS NOT NULL OR is_end) AND (since IS NULL OR ts >= {first_time})"


def _skip_superseded_rows(rows: str, rows_again: str) -> str:
    """Return a SELECT of the `rows`, without those before each series' last time before the period in `rows_again`.

    Finding that time needs neither a sort nor memory for the rows. A plain equality lets DuckDB apply a caller's
    filter on `device` or `name` to both sides.
    """
    last_times = f"""
        WITH {NO_ROWS} AS (SELECT NULL AS device, NULL AS name, NULL AS ts, NULL AS value WHERE false)
        SELECT device, name, max(ts) AS last_ts FROM ({rows_again}) WHERE ts < {_SINCE} GROUP BY device, name"""
    return f"""
        SELECT candidate.* FROM ({rows}) candidate LEFT JOIN ({last_times}) held
            ON candidate.device = held.device AND candidate.name = held.name
        WHERE held.last_ts IS NULL OR candidate.ts >= held.last_ts"""


def select_spans(readings: str, *, holds: str = "false", gap_us: str = GAP_US) -> str:
    """Return a SELECT of the `readings` with `span_number`, `next_value`, and `next_ts`, at which each one's span ends.

    `next_ts` is NULL after the last reading and before a gap. But if there is an `until`, and the condition `holds` is
    true, such a span lasts for as long as a span may. `previous_ts` is the time of the reading before, at any distance.
    """
    following = "lead(ts) OVER series"
    return f"""
        SELECT *, lead(value) OVER series AS next_value, row_number() OVER series AS span_number,
            lag(ts) OVER series AS previous_ts,
            CASE WHEN {holds} AND until IS NOT NULL
                    THEN least({following}, make_timestamptz(epoch_us(ts) + {gap_us}), {_UNTIL})
                WHEN {gap_us} IS NULL OR epoch_us({following}) - epoch_us(ts) <= {gap_us} THEN {following}
            END AS next_ts
        FROM ({readings}) WINDOW series AS (PARTITION BY device, name ORDER BY ts)"""


def select_pieces(spans: str) -> str:
    """Return a SELECT with a row for each of the `spans` and each window in the period that it touches.

    The spans need only `ts` and `next_ts`, and keep all their columns. They get `span_us`, `window_start`, and the
    piece's bounds `from_us` and `to_us`. A piece is empty unless `to_us > from_us`.
    """
    clipped = f"""
        SELECT *, greatest(ts, {_SINCE}) AS from_ts, least(coalesce(next_ts, ts), {_UNTIL}) AS to_ts FROM ({spans})
        WHERE from_ts <= to_ts AND (until IS NULL OR from_ts < {_UNTIL})"""
    steps = f"SELECT *, {_find_step('from_ts')} AS from_step, {_find_step('to_ts')} AS to_step FROM ({clipped})"
    starts = f"SELECT *, {_find_start('from_step')} AS from_start FROM ({steps})"

    # A step within an hour that is skipped or repeated can begin after a reading with a later local time.
    first_step = "CASE WHEN from_start > from_ts THEN from_step - every::INTERVAL ELSE from_step END"
    # The [start, end] of each window that a span touches. Within one window, the span's own end is enough.
    windows = f"""
        CASE WHEN from_step = to_step AND from_start <= from_ts THEN [[from_start, NULL]]
        ELSE [[{_find_start("start")}, {_find_start("(start + every::INTERVAL)")}]
            FOR start IN generate_series({first_step}, to_step, every::INTERVAL)] END"""
    return f"""
        SELECT *, bounds[1] AS window_start, epoch_us(greatest(from_ts, bounds[1])) AS from_us,
            epoch_us(least(to_ts, bounds[2])) AS to_us, epoch_us(next_ts) - epoch_us(ts) AS span_us
        FROM (SELECT *, unnest({windows}) AS bounds FROM ({starts}))"""


def _find_step(time: str) -> str:
    # `timezone()` takes most of a macro's time, even for UTC.
    local = f"CASE WHEN {_CLOCK} = 'UTC' THEN make_timestamp(epoch_us({time})) ELSE timezone({_ZONE}, {time}) END"
    return f"{DUCKDB_BUCKET}(every::INTERVAL, {local}, {_OFFSET})"


def _find_start(step: str) -> str:
    return f"CASE WHEN {_CLOCK} = 'UTC' THEN make_timestamptz(epoch_us({step})) ELSE {window_start(step, _ZONE)} END"
