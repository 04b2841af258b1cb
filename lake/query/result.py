"""The result of a query, and its conversions to Arrow, pandas, Polars, CSV, JSON and a table to look at.

Only `render()` and the table for Jupyter omit rows or truncate cells. The text formats also handle timestamps outside
the years 1 to 9999.
"""

import html
import io
from collections.abc import Collection, Iterator
from datetime import datetime, timezone
from importlib import import_module
from typing import Any, Protocol, TextIO

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.install_advice import advise_install_package
from edgewater.limits import TIME_US_MAX, TIME_US_MIN
from edgewater.text.plurals import count_of
from edgewater.text.tables import escape_text, format_table
from lake.output.output_formats import check_decimal_digits, format_cells, is_number, write_csv, write_json

_ROWS_PRINTED = 40
_DAY_US = 86_400_000_000
_HUGEINT = pa.decimal128(38, 0)
"""The type in which DuckDB hands over its 128-bit integers, such as the result of `sum` and `count_if`."""


class BatchStream(Protocol):
    """Record batches with their schema, from a local query or a remote one."""

    schema: pa.Schema

    def __iter__(self) -> Iterator[pa.RecordBatch]: ...


class Result:
    """The rows and columns that a query returned.

    It implements the Arrow stream interface, so other libraries accept it directly: `polars.DataFrame(result)`.

    Example:
        >>> result = Result(pa.table({"device": ["p1"], "bar": [2.5]}))
        >>> len(result), result.columns
        (1, ['device', 'bar'])
        >>> print(result.json(), end="")
        {"device": "p1", "bar": 2.5}
    """

    def __init__(self, table: pa.Table, note: str = "") -> None:
        self._table = table
        self._note = note

    def __len__(self) -> int:
        return int(self._table.num_rows)

    def __repr__(self) -> str:
        return f"<Result of {count_of(len(self), 'row')}: {', '.join(map(escape_text, self.columns))}>"

    def __str__(self) -> str:
        text = self.render(_ROWS_PRINTED, hint=".df(), .pl(), .arrow() give all")
        return f"{text}\nnote: {self._note}" if self._note else text

    def _repr_html_(self) -> str:
        """Jupyter's hook for showing an object."""
        from lake.output.html_table import format_html_table

        table = format_html_table(self._table)
        return f"{table}<p>{html.escape(self._note)}</p>" if self._note else table

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        """The Arrow PyCapsule interface."""
        return self._table.__arrow_c_stream__(requested_schema)

    @property
    def note(self) -> str:
        """What the result may lack because its rows have expired or a table is paused, or an empty string."""
        return self._note

    @property
    def columns(self) -> list[str]:
        """The names of the columns."""
        return list(self._table.column_names)

    @property
    def schema(self) -> pa.Schema:
        """The names and types of the columns."""
        return self._table.schema

    def arrow(self) -> pa.Table:
        """Return the result as a `pyarrow.Table`."""
        return self._table

    def dicts(self) -> list[dict[str, Any]]:
        """Return a dict for each row. Timestamps outside the range of `datetime` are clamped to it.

        Times are local, with a fixed offset, so that they compare and subtract correctly when the clocks change.
        """
        table = self._table
        for index, field in enumerate(table.schema):
            if pa.types.is_timestamp(field.type) and field.type.unit == "us":
                margin_us = 0 if field.type.tz in (None, "UTC") else _DAY_US  # The local time has to fit as well.
                number = pc.min_element_wise(table[index].cast(pa.int64()), TIME_US_MAX - margin_us, skip_nulls=False)
                number = pc.max_element_wise(number, TIME_US_MIN + margin_us, skip_nulls=False)
                table = table.set_column(index, field, number.cast(field.type))

        rows = list(table.to_pylist())
        for name in {field.name for field in table.schema if _has_local_times(field.type)}:
            for row in rows:
                row[name] = _fix_offsets(row[name])
        return rows

    def df(self) -> Any:
        """Return the result as a `pandas.DataFrame`. Raise ModuleNotFoundError if pandas is not installed.

        Sums and counts of integers are `int64`, or `Int64` if one is null. Beyond 64 bits, they are `Decimal`.
        """
        pandas = _import_optional("pandas")
        columns = [_narrow_integers(column) for column in self._table.columns]
        frame = pa.table(columns, names=self.columns, metadata=self.schema.metadata).to_pandas()

        # Beside a null, pandas makes floats, which round and cannot be multiplied by a Decimal.
        nullable_types = {pa.int64(): pandas.Int64Dtype()}
        for index, column in enumerate(columns):
            if column.null_count and column.type != self.schema.field(index).type:
                frame.isetitem(index, column.to_pandas(types_mapper=nullable_types.get).array)
        return frame

    def pl(self) -> Any:
        """Return the result as a `polars.DataFrame`. Raise ModuleNotFoundError if Polars is not installed."""
        check_decimal_digits(self._table, "Polars")
        return _import_optional("polars").from_arrow(self._table)

    pandas = df
    polars = pl

    def write_csv(self, output: TextIO) -> None:
        """Write CSV with a header line to `output`.

        Nulls are empty, timestamps are ISO 8601 in the query's time zone, and bytes are hex.
        """
        write_csv(self.schema, self._table.to_batches(), output)

    def csv(self) -> str:
        """Return the output of `write_csv()` as a string."""
        output = io.StringIO()
        self.write_csv(output)
        return output.getvalue()

    def write_json(self, output: TextIO) -> None:
        """Write one JSON object per row to `output`. Bytes are hex; NaN and infinities are strings."""
        write_json(self.schema, self._table.to_batches(), output)

    def json(self) -> str:
        """Return the output of `write_json()` as a string."""
        output = io.StringIO()
        self.write_json(output)
        return output.getvalue()

    def render(
        self,
        rows_max: int = 1000,
        cell_characters_max: int = 64,
        *,
        width: int | None = None,
        ellipsis: str = "…",
        total: str | None = None,
        hint: str = "--format csv or json gives all",
        whole: Collection[str] = (),
    ) -> str:
        """Format the result as an aligned table, with floats to 10 digits. The last lines say what was left out.

        Args:
            rows_max: The maximum number of rows to show.
            cell_characters_max: Longer cells are truncated.
            width: The maximum width of a line. By default there is none.
            ellipsis: The mark at the end of a truncated cell.
            total: The total number of rows to report, if the result has only some of them.
            hint: Advice on how to see what was left out.
            whole: Columns that are not truncated to fit `width`. Numbers and times never are.
        """
        if not self.columns:
            return "(no columns)"

        visible = self._table.slice(0, rows_max)
        numeric = [is_number(field.type) for field in visible.schema]
        rows = [list(map(escape_text, self.columns)), *format_cells(visible)]
        uncut = [
            is_numeric or pa.types.is_temporal(field.type) or field.name in whole
            for field, is_numeric in zip(visible.schema, numeric, strict=True)
        ]
        text = format_table(
            rows, numeric, width=width, whole=uncut, cell_width_max=cell_characters_max, ellipsis=ellipsis
        )

        lines = list(text.lines)
        if not len(self):
            lines.append("(no rows)")
        if len(self) > rows_max or total:
            total = total or f"{len(self):,}"
            lines.append(f"({visible.num_rows:,} of {total} rows; {hint}, LIMIT and WHERE choose)")
        if text.columns_left_out:
            names = ", ".join(map(escape_text, self.columns[-text.columns_left_out :]))
            lines.append(f"(no room for {names}; {hint})")
        elif text.cells_cut:
            lines.append(f"({ellipsis} is cut; {hint})")
        return "\n".join(lines)


def _has_local_times(kind: pa.DataType) -> bool:
    if pa.types.is_timestamp(kind):
        return kind.tz not in (None, "UTC")
    return any(_has_local_times(kind.field(index).type) for index in range(kind.num_fields))


def _fix_offsets(value: object) -> object:
    """Replace the named zones of the times in `value`. Python ignores the offsets of two times in one named zone."""
    if isinstance(value, datetime) and (offset := value.utcoffset()) is not None:
        return value.replace(tzinfo=timezone(offset), fold=0)
    if isinstance(value, dict):
        return {key: _fix_offsets(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return type(value)(map(_fix_offsets, value))
    return value


def _narrow_integers(column: pa.ChunkedArray) -> pa.ChunkedArray:
    """Return a column of 128-bit integers as `int64` if all of its values fit, and any other column as it is."""
    if column.type != _HUGEINT:
        return column
    try:
        return column.cast(pa.int64())
    except pa.ArrowInvalid:
        return column


def _import_optional(package: str) -> Any:
    try:
        return import_module(package)
    except ModuleNotFoundError as error:
        if error.name != package:
            raise
        raise ModuleNotFoundError(
            f"this needs {package}, which is not installed: {advise_install_package(package)}", name=package
        ) from None
