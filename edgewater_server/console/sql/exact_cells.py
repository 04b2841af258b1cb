"""Write the cells of the SQL page, which keep every digit of a number and tell NULL from an empty text."""

import math
from collections.abc import Iterator

import pyarrow as pa

from edgewater.text.numbers import format_exact
from lake.output.json_lines import to_json_value
from lake.output.output_formats import format_cells


def format_exact_cells(table: pa.Table, characters_max: int) -> Iterator[list[str | None]]:
    """Like `format_cells()`, but no number is rounded, and NULL is None."""
    nulls = [column.is_null().to_pylist() for column in table.columns]
    for index, field in enumerate(table.schema):
        if pa.types.is_floating(field.type):
            # Arrow's text of a FLOAT is 0.1, where Python would widen it to 0.10000000149011612.
            texts = [text and _format_float(float(text)) for text in table[index].cast(pa.string()).to_pylist()]
            table = table.set_column(index, field.name, pa.array(texts, pa.string()))

    for row, cells in enumerate(format_cells(table, characters_max)):
        yield [None if is_null[row] else cell for cell, is_null in zip(cells, nulls, strict=True)]


def _format_float(value: float) -> str:
    return format_exact(value) if math.isfinite(value) else str(to_json_value(value))
