"""A query may call only the table functions that are listed as allowed."""

import duckdb
import pytest

from edgewater.errors import RejectError
from lake.query.macros.definitions import MACROS
from lake.query.syntax.hidden_writes import reject_hidden_writes
from lake.query.syntax.table_functions import ALLOWED_TABLE_FUNCTIONS, REFUSED_TABLE_FUNCTIONS


def test_every_table_function_and_macro_is_classified_once() -> None:
    with duckdb.connect() as connection:
        for macro in MACROS:
            connection.execute(macro)
        sql = "SELECT function_name FROM duckdb_functions() WHERE function_type LIKE 'table%'"
        names = {name for (name,) in connection.sql(sql).fetchall()}

    assert names - ALLOWED_TABLE_FUNCTIONS == REFUSED_TABLE_FUNCTIONS, "classify them in table_functions.py"


@pytest.mark.parametrize(
    "template",
    [
        "FROM {}()",
        'FROM system.main."{}" /* comment */ ()',
        "SUMMARIZE FROM {}()",
        "SELECT (SELECT 1 FROM range(1), LATERAL {}())",
        "WITH unused AS (FROM {}()) SELECT 1",
        "FROM query('FROM query(''FROM {}()'')')",
        "SELECT json_serialize_plan('FROM {}()', optimize := false)",
    ],
)
def test_only_allowed_functions_pass_wherever_they_are_called(template: str) -> None:
    reject_hidden_writes(template.format("DuckDB_Tables"))

    for name in [*REFUSED_TABLE_FUNCTIONS, "added_by_a_later_duckdb"]:
        with pytest.raises(RejectError, match=name):
            reject_hidden_writes(template.format(name.upper()))


@pytest.mark.parametrize(
    "sql", ["FROM query(?)", "SELECT json_serialize_plan(text)", "SELECT text.json_serialize_plan('SELECT 1')"]
)
def test_computed_sql_is_refused(sql: str) -> None:
    with pytest.raises(RejectError, match="takes one string literal"):
        reject_hidden_writes(sql)


def test_misspelled_table_function_gets_a_suggestion() -> None:
    with pytest.raises(RejectError, match="did you mean resample"):
        reject_hidden_writes("FROM resampel(readings)")
