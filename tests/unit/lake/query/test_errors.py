"""Tests of turning DuckDB's errors into helpful messages."""

import pytest

from lake.query.errors import NAMES_MAX, explain_query_error

RELATIONS = {"readings": ["ts", "name", "value"], "readings_1m": ["minute", "mean"]}


_PLACE = "LINE 1: FROM reading\n             ^"


@pytest.mark.parametrize(
    ("reason", "text"),
    [
        (
            f'Catalog Error: Table with name reading does not exist!\nDid you mean "pg_index"?\n\n{_PLACE}',
            f"there is no table reading; did you mean readings?\n\n{_PLACE}\ntables: readings, readings_1m",
        ),
        (
            'Binder Error: Values list "r" does not have a column named "valu"',
            "there is no column valu; did you mean value?\ncolumns: ts, name, value",
        ),
        (
            'Binder Error: Referenced column "pi 4" not found in FROM clause!\nCandidate bindings: "name"',
            "there is no column pi 4; text is written in single quotes\ncolumns: ts, name, value",
        ),
        (
            'Catalog Error: Table Function with name "x" is not in the catalog, but exists in y.\n\nPlease install y',
            "there is no function x",
        ),
        (
            'IO Error: No files found that match the pattern "/t/a.parquet"\n\nLINE 1: ... FROM read_parquet(',
            "the file /t/a.parquet is not there any more; take a newer snapshot, or see `edgewater lake doctor`",
        ),
        ("Parser Error: syntax error at end of input", "syntax error at end of input"),
        ("Unheard Error: of", "Unheard Error: of"),
        ("Invalid Input Error: \x1b[2J\tx", "\\x1b[2J  x"),
    ],
)
def test_explanation_keeps_the_position_and_replaces_suggestions(reason: str, text: str) -> None:
    assert explain_query_error(reason, "SELECT 1 FROM readings r", RELATIONS) == f"the query failed: {text}"


def test_permission_error_says_what_a_query_may_read() -> None:
    text = explain_query_error('Permission Error: Cannot access file "/etc/passwd"', "", RELATIONS)
    assert text == 'a query reads the lake\'s tables and nothing else: Cannot access file "/etc/passwd"'


def test_out_of_memory_and_out_of_disk_get_different_messages() -> None:
    memory = explain_query_error(
        "Out of Memory Error: failed to allocate data of size 16.0 MiB (1/2 used)\n\n* SET x", "", {}
    )
    assert memory.startswith("the query needs more memory than allowed: failed to allocate data of size 16.0 MiB")
    assert "SET" not in memory
    disk = explain_query_error(
        "Out of Memory Error: failed to offload data block of size 1\nmax_temp_directory_size", "", {}
    )
    assert disk.startswith("the query needs more temporary disk space than allowed: ")


def test_long_list_of_names_is_truncated() -> None:
    many = {f"t{index:03}": ["a"] for index in range(NAMES_MAX + 5)}
    text = explain_query_error("Catalog Error: Table with name x does not exist!", "", many)
    assert text.endswith(" and 5 more")
