"""Numbers of 128 bits or more, and bit strings, leave a query with their value or not at all."""

import io
import zipfile

import pytest

from edgewater.errors import RejectError
from lake.derived.result_types import cast_results, find_storable_columns
from lake.output.excel_output import write_excel
from lake.output.output_formats import format_cells, write_json
from lake.query.engine import run_query


@pytest.mark.parametrize(
    ("value", "sql_type"),
    [
        (2**127 - 1, "UHUGEINT"),
        (-(2**127), "HUGEINT"),
        (2**64 - 1, "UBIGINT"),
        (-(2**200), "BIGNUM"),
        ("0010110", "BIT"),
    ],
)
@pytest.mark.parametrize("shape", ["x", "[x]", "{'BIT': (1, x)}", "MAP {x: [x]}"])
def test_text_csv_json_and_excel_have_the_exact_value(value: object, sql_type: str, shape: str) -> None:
    result = run_query([], f"SELECT {shape} AS n FROM (SELECT ?::{sql_type} AS x); -- end", [str(value)])
    table = result.arrow()
    lines = io.StringIO()
    write_json(table.schema, table.to_batches(), lines)
    workbook = io.BytesIO()
    write_excel(table.schema, table.to_batches(), workbook)
    with zipfile.ZipFile(workbook) as archive:
        sheets = "".join(archive.read(name).decode() for name in archive.namelist())
    for output in (next(format_cells(table))[0], result.csv(), lines.getvalue(), sheets):
        assert str(value) in output


@pytest.mark.parametrize("shape", ["x", "[{'a': x}]"])
def test_unsigned_number_that_would_turn_negative_is_refused(shape: str) -> None:
    with pytest.raises(RejectError, match=f"UHUGEINT {2**127} is too large .* cast it to VARCHAR"):
        run_query([], f"SELECT {shape} FROM (SELECT {2**127}::UHUGEINT AS x)")


def test_casts_keep_the_order_of_rows_and_the_names_of_columns_and_fields() -> None:
    sql = (
        "SELECT i::BIGNUM AS a, {'BIGNUM': 'BIT'::ENUM('BIT'), 'BIT': '1'::BIT} AS a FROM range(9, 11) r(i) ORDER BY 1"
    )
    table = run_query([], sql).arrow()
    assert table.column_names == ["a", "a"]
    assert table[0].to_pylist() == ["9", "10"]
    assert table[1][0].as_py() == {"BIGNUM": "BIT", "BIT": "1"}


def test_stored_table_has_small_unsigned_results_as_numbers_and_bits_as_text() -> None:
    sql = "SELECT 7::UHUGEINT AS bucket, '01'::BIT AS flags, 5::BIGNUM AS total"
    columns = find_storable_columns(run_query([], sql).schema, "results")
    assert run_query([], cast_results(sql, columns)).dicts() == [{"bucket": 7, "flags": "01", "total": "5"}]
