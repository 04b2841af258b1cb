"""Read the latest rows of `wide` with a query whose size does not depend on the number of columns.

DuckDB needs milliseconds for each column to plan the view's pivot, however few rows there are. Here it returns the
values of each row as lists, and Arrow spreads those over the columns. The rows, keys and hashes equal the view's.

Limits: lists cannot spill to disk, so the number of readings is bounded. With more, the view's planning pays off.
"""

from collections.abc import Callable, Sequence

import pyarrow as pa
import pyarrow.compute as pc

from lake.derived.sources import HAS_TIME
from lake.snapshots.wide_view import WideColumn, select_readings
from lake.tables.row_regions import span_condition
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL, Span

from .row_labels import HASH, KEY, TIME, find_salt, finish_hash, hash_columns, hash_value, name_key

_READINGS_PER_COLUMN_MAX = 1000
_READINGS_MAX = 200_000


def read_wide_rows(
    query: Callable[..., pa.Table], columns: Sequence[WideColumn], key: Sequence[str], span: Span, rows_max: int
) -> pa.Table | None:
    """Return the rows in `span` with KEY, TIME and HASH, sorted by key and time. Return None if they are too many.

    `query` is called like `StepInput.query()`.
    """
    readings_max = min(_READINGS_PER_COLUMN_MAX * len(columns), _READINGS_MAX)
    layout = pa.table(
        {
            "name": pa.array([column.reading for column in columns], pa.string()),
            "is_text": pa.array([column.is_text for column in columns], pa.bool_()),
            "salt": pa.array([find_salt(column.name) for column in columns], pa.int64()),
            "slot": pa.array(range(len(columns)), pa.int32()),
        }
    )

    packed = query(_select_packed(columns, key, span, readings_max + 1), layout=layout)
    if packed.num_rows > rows_max or pc.sum(packed["readings"], min_count=0).as_py() > readings_max:
        return None
    return _unpack(packed, columns)


def _select_packed(columns: Sequence[WideColumn], key: Sequence[str], span: Span, readings_max: int) -> str:
    """Return a SELECT with a row for each device and time. `readings` counts each of its readings at least once."""
    key_values = {"device": "device", "ts": "ts"}
    for slot, column in enumerate(columns):
        if column.name in key:
            key_values[column.name] = f"any_value({'text' if column.is_text else 'value'}) FILTER (slot = {slot})"

    where = f"{HAS_TIME} AND {span_condition(span, 'ts', 'device')}"
    where += f" AND epoch_us(ts) BETWEEN {BEFORE_ALL} AND {AFTER_ALL - 1}"
    cells = f"""SELECT device, ts, slot, salt, count(*) AS readings,
            arg_max(value, CASE WHEN NOT is_text THEN place END) AS value,
            arg_max(text, CASE WHEN is_text THEN place END) AS text
        FROM ({select_readings(columns, where)} LIMIT {readings_max}) LEFT JOIN "edgewater layout" USING (name)
        GROUP BY device, ts, slot, salt"""  # noqa: S608 - names are quoted

    cell_hash = f"xor({hash_value('value', 'salt')}, {hash_value('text', 'salt')})"
    row_hash = finish_hash(f"xor({hash_columns(['device', 'ts'])}, bit_xor({cell_hash}))")
    return f"""SELECT device, ts, {name_key(key_values[name] for name in key)} AS "{KEY}", epoch_us(ts) AS "{TIME}",
            {row_hash} AS "{HASH}", sum(readings)::BIGINT AS readings, list(struct_pack(slot, value, text)) AS cells
        FROM ({cells}) GROUP BY device, ts ORDER BY "{KEY}", ts, device"""  # noqa: S608 - names are quoted


def _unpack(packed: pa.Table, columns: Sequence[WideColumn]) -> pa.Table:
    count = packed.num_rows
    lists = packed["cells"].combine_chunks()
    slots, numbers, texts = lists.flatten().flatten()

    # The values go into one array that has the columns one after another. A reading without a name has no slot.
    targets = pc.add(pc.multiply(slots, count), pc.list_parent_indices(lists)).cast(pa.int32())
    padding = pa.nulls(max(count * len(columns) - len(targets), 0), pa.int32())
    sources = pc.call_function("inverse_permutation", [pa.concat_arrays([targets, padding])])
    numbers = numbers.take(sources)
    texts = texts.take(sources)

    arrays = {"device": packed["device"], "ts": packed["ts"]}
    for slot, column in enumerate(columns):
        values = texts if column.is_text else numbers
        arrays[column.name] = values.slice(slot * count, count)
    return pa.table(arrays | {name: packed[name] for name in (KEY, TIME, HASH)})
