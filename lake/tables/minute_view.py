"""Whether `readings_1m` is a stored table or a view over `readings`, and the SQL of that view.

The choice is the state of one consumer position, so it is committed together with the files that a switch adds or
removes (see `user_transactions/minute_switch.py`). While it is a view, writers add no files to the table, and readers
ignore the files that an older release may still add.

A lake that a worker creates starts with an *automatic* view, which maintenance may replace by the table. Its first
transaction also writes `AUTOMATIC_POSITION`. The view is automatic until a later one writes either position.

The view has one partial row for each reading. Queries merge them like stored ones.

Limits: the state has the last `_SWITCHES_MAX` switches, for snapshots that are older than the last one.
"""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import StopError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.streams import MINUTES
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.records import Column

if TYPE_CHECKING:
    from lake.transaction_log.log_state import LogState, PositionState

__all__ = [
    "AUTOMATIC_POSITION",
    "MINUTES",
    "MINUTE_COLUMN",
    "MINUTE_US",
    "VIEW_POSITION",
    "Positions",
    "add_minute_column",
    "build_partials_sql",
    "convert_file_list",
    "encode_switch",
    "floor_to_minute",
    "forbid_switch_after",
    "get_last_switch",
    "is_automatic_view",
    "is_view",
]

MINUTE_US = 60_000_000
VIEW_POSITION = "readings_1m/view", 0
AUTOMATIC_POSITION = "readings_1m/automatic", 0
MINUTE_COLUMN = Column("edgewater minute", "timestamp")

_SWITCHES_MAX = 100
_INT64_MIN = -(1 << 63)
_MINUTE_MAX_US = ((1 << 63) - 1) // MINUTE_US * MINUTE_US

# Times at the ends of 64 bits are clamped as in `aggregate.partials_from()`, because `time_bucket()` would overflow.
_CLAMPED_SQL = f"least(greatest(ts, make_timestamptz({-_MINUTE_MAX_US})), make_timestamptz({_MINUTE_MAX_US}))"
# DuckDB skips row groups for a filter on this expression. It does not for integer arithmetic, or a CASE that clamps.
_MINUTE_SQL = f"CASE WHEN ts IS NULL THEN ts ELSE time_bucket(INTERVAL 1 MINUTE, {_CLAMPED_SQL}, to_timestamp(0)) END"
_NUMBER_SQL = "CASE WHEN NOT isnan(value) THEN value END"
_COLUMN_SQL = {
    "minute": quote_identifier(MINUTE_COLUMN.name),
    "device": "device",
    "name": "name",
    "count": "(NOT isnan(value))::BIGINT",
    "nan_count": "isnan(value)::BIGINT",
    **dict.fromkeys(("sum", "min", "max", "mean"), _NUMBER_SQL),
    "m2": "CASE WHEN NOT isnan(value) THEN value - value END",  # NaN for an infinity, otherwise 0.
    **{
        column: source
        for end in ("first", "last")
        for column, source in (
            *((f"{end}_{name}", quote_identifier(name)) for name in ("ts", "epoch", "seq", "row")),
            (end, "value"),
        )
    },
}

type Positions = Mapping[tuple[str, int], PositionState]


class _State(msgspec.Struct, frozen=True):
    """What the last switch chose, and the transactions of the switches before it."""

    is_view: bool = False
    earlier: tuple[int, ...] = ()


def is_view(positions: Positions, transaction: int | None = None) -> bool:
    """Return True if `readings_1m` is a view as of `transaction`, or by default after all commits."""
    state, switches = _decode(positions)
    undone = 0 if transaction is None else sum(switch > transaction for switch in switches)
    return state.is_view != bool(undone % 2)


def is_automatic_view(positions: Positions) -> bool:
    """Return True if `readings_1m` is still the view that the lake started with, and nobody has chosen it."""
    mark = positions.get(AUTOMATIC_POSITION)
    return mark is not None and mark.transaction == get_last_switch(positions) and is_view(positions)


def get_last_switch(positions: Positions) -> int:
    """Return the transaction of the last switch, or 0."""
    position = positions.get(VIEW_POSITION)
    return 0 if position is None else position.transaction


def forbid_switch_after(transaction: int) -> Callable[[LogState], str | None]:
    """Return the condition for a commit whose changes to `readings` or `readings_1m` were planned at `transaction`."""
    return lambda log_state: "minutes" if get_last_switch(log_state.chains) > transaction else None


def encode_switch(positions: Positions) -> bytes:
    """Return the state that reverses the current choice."""
    state, switches = _decode(positions)
    return msgspec.json.encode(_State(not state.is_view, switches[-_SWITCHES_MAX:]))


def _decode(positions: Positions) -> tuple[_State, tuple[int, ...]]:
    """Return the state and the transactions of all switches. Raise StopError if it is invalid."""
    position = positions.get(VIEW_POSITION)
    if position is None or position.state.base is None:
        return _State(), ()
    try:
        state = msgspec.json.decode(position.state.base.inline or b"", type=prepare_type(_State))
    except DECODE_ERRORS as error:
        raise StopError(f"cannot tell whether {MINUTES} is a view ({error}); upgrade Edgewater") from None
    return state, (*state.earlier, position.transaction)


def add_minute_column(scan: str) -> str:
    """Return the FROM clause item `scan`, which reads readings, with `MINUTE_COLUMN` added.

    DuckDB passes a filter on that column down to the files only if no other SELECT lies in between.
    """
    return f"(SELECT *, {_MINUTE_SQL} AS {quote_identifier(MINUTE_COLUMN.name)} FROM {scan})"  # noqa: S608 - constants


def build_partials_sql(readings: str, file_column: str | None = None) -> str:
    """Return a SELECT of the partial rows of the SELECT `readings`, which has `MINUTE_COLUMN`.

    `file_column` is passed through.
    """
    columns = [f"{sql} AS {quote_identifier(name)}" for name, sql in _COLUMN_SQL.items()]
    columns += [] if file_column is None else [quote_identifier(file_column)]
    return f"SELECT {', '.join(columns)} FROM ({readings}) WHERE value IS NOT NULL AND unset_clock IS NULL"  # noqa: S608 - constants


def floor_to_minute(ts: pa.ChunkedArray) -> pa.ChunkedArray:
    """Round timestamps down to the minute.

    Arrow's `floor_temporal` is ten times slower, and needs the system's time zones even for UTC.
    """
    microseconds = ts.cast(pa.int64())
    is_negative = pc.less(microseconds, 0)
    if pc.any(is_negative).as_py():
        # Integer division truncates towards zero. Times before 1970 must round down, without overflowing 64 bits.
        least = pc.max_element_wise(microseconds, _INT64_MIN + MINUTE_US - 1, skip_nulls=False)
        microseconds = pc.if_else(is_negative, pc.subtract(least, MINUTE_US - 1), microseconds)
    return pc.multiply(pc.divide(microseconds, MINUTE_US), MINUTE_US).cast(ts.type)


def convert_file_list(files: pa.Table) -> pa.Table:
    """Return the file list of `readings` with bounds for the view's keys and times in place of its own."""
    kept = {"path", "size_bytes", "num_records", "min.device", "max.device", "min.name", "max.name"}
    columns = {name: files[name] for name in files.column_names if name in kept}
    for bound in ("min", "max"):
        if f"{bound}.ts" in files.column_names:
            times = columns[f"{bound}.first_ts"] = columns[f"{bound}.last_ts"] = files[f"{bound}.ts"]
            columns[f"{bound}.minute"] = floor_to_minute(times)
    return pa.table(columns)
