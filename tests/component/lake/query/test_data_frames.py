"""Convert results to the frames of pandas and Polars. `make test` does not install Polars."""

import io

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from edgewater.errors import RejectError
from lake.output.output_formats import write_parquet
from lake.query.engine import run_query
from lake.query.result import Result


def test_parquet_and_polars_take_38_digits_and_refuse_39() -> None:
    result = run_query([], f"SELECT [{10**38 - 1}::HUGEINT] AS n")
    file = io.BytesIO()
    write_parquet(result.schema, result.arrow().to_batches(), file)
    assert pq.read_table(file).to_pylist() == result.pl().to_dicts() == [{"n": [10**38 - 1]}]
    result = run_query([], f"SELECT [{10**38 + 1}::HUGEINT] AS n")
    with pytest.raises(RejectError, match="which Parquet cannot hold"):
        write_parquet(result.schema, result.arrow().to_batches(), io.BytesIO())
    with pytest.raises(RejectError, match="which Polars cannot hold"):
        result.pl()


def test_result_converts_to_data_frames_under_both_method_names() -> None:
    result = Result(pa.table({"n": [1, 2]}))
    assert result.arrow()["n"].to_pylist() == [1, 2]
    assert [list(frame["n"]) for frame in (result.df(), result.pandas(), result.pl(), result.polars())] == [[1, 2]] * 4
    assert (type(result.df()).__module__.partition(".")[0], type(result.pl()).__module__.partition(".")[0]) == (
        "pandas",
        "polars",
    )
