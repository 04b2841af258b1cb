"""Batches are split by the size of their text, which can be far larger than the batch."""

import duckdb
import pyarrow as pa
import pytest

from lake.query import batch_sizes
from lake.query.errors import QueryTooLargeError

LONG = "x" * 500


@pytest.mark.parametrize(
    "expression",
    [
        "repeat(chr(1), 200)",
        f"'{LONG}'::ENUM('{LONG}')",
        f"{{'{LONG}': true}}",
        f"union_value({LONG} := true)",
        "repeat([false], 100)",
        "repeat([false], 100)::BOOLEAN[100]",
        "MAP {1: repeat([false], 100)}",
    ],
)
def test_text_of_each_piece_fits_and_a_row_that_cannot_is_refused(expression: str, monkeypatch) -> None:
    with duckdb.connect() as connection:
        rows = connection.sql(f"SELECT range, {expression} AS value FROM range(101)").to_arrow_table()
    monkeypatch.setattr(batch_sizes, "TEXT_BYTES_MAX", 20_000)
    monkeypatch.setattr(batch_sizes, "TEXT_ROW_BYTES_MAX", 20_000)

    pieces = [piece.to_pylist() for piece in batch_sizes.split_for_text(rows.to_batches())]

    assert [row for piece in pieces for row in piece] == rows.to_pylist()
    assert max(len(str(piece)) for piece in pieces) <= 20_000

    monkeypatch.setattr(batch_sizes, "TEXT_ROW_BYTES_MAX", 500)
    with pytest.raises(QueryTooLargeError, match="one row of the result"):
        list(batch_sizes.split_for_text(rows.slice(50, 1).to_batches()))


def test_maps_that_are_keys_of_maps_are_refused_when_their_quotes_would_take_gigabytes() -> None:
    column = pa.array(['"'])
    for _ in range(30):
        column = pa.MapArray.from_arrays([0, 1], column, pa.array([1]))

    with pytest.raises(QueryTooLargeError):
        list(batch_sizes.split_for_text([pa.record_batch({"value": column})]))
