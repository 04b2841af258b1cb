"""Tests of validating `where` conditions and of pruning files by them."""

from datetime import UTC, date, datetime
from typing import Any

import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from edgewater.errors import LimitError, RejectError
from lake.query.engine import Relation, open_in_memory_session, run_query
from lake.staging.predicates import CHARACTERS_MAX, find_candidate_files, parse_predicate
from lake.transaction_log.records import Column

COLUMNS = (Column("a", "long"), Column("b", "string"), Column("ts", "timestamp"), Column("v", "double"))


def _time(day: int) -> datetime:
    return datetime(2026, 1, day, tzinfo=UTC)


@pytest.mark.parametrize(
    ("where", "reason"),
    [
        ("", r"it gives struct<>; a condition is true or false"),
        ("b", r"it gives string; a condition is true or false"),
        ("a", r"it gives int64; a condition is true or false"),
        ("NULL", r"it gives null; a condition is true or false"),
        ("a >", r"syntax error at or near \"\)\""),
        ("true; DROP TABLE t", r"syntax error at or near \";\""),
        ("true) UNION ALL (SELECT true", r"it is more than one expression"),
        ("a = 1) AS x, (2 = 2", r"it is more than one expression"),
        ("a = 1) FROM t WHERE (true", r"it is more than one expression"),
        ("a > 1 FROM t", r"syntax error at or near \"FROM\""),
        ("a IN (SELECT 1)", r"it has a subquery; take its values first, with t.query, and give them as parameters"),
        ("EXISTS (FROM t)", r"it has a subquery"),
        ("row_number() OVER () > 1", r"it has a window function; a condition looks at one row"),
        ("COLUMNS(*) > 3", r"it has a \*; name the columns"),
        ("a > random()", r"the function random is not deterministic, or has a side effect"),
        ("v = 1 OR nextval('s') > 2", r"the function nextval is not deterministic"),
        ("count(a) > 1", r"WHERE clause cannot contain aggregates"),
        ("unnest([true, false])", r"UNNEST not supported here"),
        ("c > 1", r"there is no column c\n\nLINE 1: c > 1\n        \^\ncolumns: a, b, ts, v"),
        ("true) WHERE (false", r"it is more than one expression"),
        ("true) ORDER BY (1", r"it is more than one expression"),
        ("true) LIMIT (1", r"it is more than one expression"),
        ("other.a > 1", r"other"),
        ("a > ?", r"Values were not provided for the following parameters: 1"),
        ("read_text('/etc/passwd') IS NULL", r"read_text"),
    ],
)
def test_invalid_condition_is_rejected_with_the_reason(where: str, reason: str) -> None:
    with pytest.raises(RejectError, match=reason):
        parse_predicate("t", where, (), COLUMNS)


def test_concurrent_sessions_see_only_their_own_tables() -> None:
    columns = (Column("a", "long"),)
    one, other = (Relation("t", columns, None, rows=pa.table({"a": [value]})) for value in (1, 2))
    with open_in_memory_session([one]) as ask, open_in_memory_session([other]) as ask_other:
        assert [each("SELECT a FROM t", None)["a"].to_pylist() for each in (ask, ask_other, ask)] == [[1], [2], [1]]
        with pytest.raises(RejectError):
            ask("SELECT * FROM read_text(?)", [__file__])


def test_condition_must_be_a_short_string_with_positional_parameters() -> None:
    with pytest.raises(LimitError, match="give its values as parameters"):
        parse_predicate("t", "a = 1" + " " * CHARACTERS_MAX, (), COLUMNS)
    with pytest.raises(RejectError, match="where must be a condition as a string"):
        parse_predicate("t", 7, (), COLUMNS)  # type: ignore[arg-type]
    with pytest.raises(RejectError, match=r"write \? for each, in order"):
        parse_predicate("t", "a = $1", (1,), COLUMNS)


def _files() -> pa.Table:
    """Return a file list with one file of low values, one of high values and one without statistics."""
    return pa.table(
        {
            "path": ["low", "high", "unknown"],
            "min.a": pa.array([1, 100, None], pa.int64()),
            "max.a": pa.array([10, 200, None], pa.int64()),
            "min.b": ["a", "m", None],
            "max.b": ["c", "z", None],
            "min.ts": pa.array([_time(1), _time(20), None], pa.timestamp("us", tz="UTC")),
            "max.ts": pa.array([_time(2), _time(21), None], pa.timestamp("us", tz="UTC")),
            "min.v": pa.array([1.0, 100.0, None]),
            "max.v": pa.array([10.0, 200.0, None]),
        }
    )


@pytest.mark.parametrize(
    ("where", "parameters", "paths"),
    [
        ("a > 50", (), "high unknown"),
        ("50 > a", (), "low unknown"),
        ("a >= 10 AND a <= 10", (), "low unknown"),
        ("t.a = ? OR b = 'q'", (5,), "low high unknown"),
        ("a = ? AND b = ?", (5, "b"), "low unknown"),
        ("a = ? AND b = ?", (5, "q"), "unknown"),
        ("a IN (5, 6)", (), "low unknown"),
        ("A BETWEEN 150 AND 160", (), "high unknown"),
        ("v < 1.5e0", (), "low unknown"),
        ("ts >= '2026-01-10'", (), "high unknown"),
        ("ts >= TIMESTAMPTZ '2026-01-10 00:00:00+00' + INTERVAL 1 DAY", (), "high unknown"),
        ("ts < ?", (_time(5),), "low unknown"),
        ("ts < ?", (date(2026, 1, 5),), "low unknown"),
        ("b >= 'x'", (), "high unknown"),
        # Only a plain comparison in the column's own sort order can prune files.
        ("NOT (a > 50)", (), "low high unknown"),
        ("a + 0 > 50", (), "low high unknown"),
        ("b = 5", (), "low high unknown"),
        ("b COLLATE NOCASE = 'Q'", (), "low high unknown"),
        ("a = true", (), "low high unknown"),
        ("a IS NULL", (), "low high unknown"),
        ("a <> 5", (), "low high unknown"),
        ("a NOT IN (5)", (), "low high unknown"),
        ("v = 'NaN'::DOUBLE OR a = 3", (), "low high unknown"),
    ],
)
def test_files_are_pruned_only_by_comparisons_with_constants(
    where: str, parameters: tuple[Any, ...], paths: str
) -> None:
    found = find_candidate_files(parse_predicate("t", where, parameters, COLUMNS), COLUMNS, _files())
    assert " ".join(found["path"].to_pylist()) == paths


_ATOMS = st.one_of(
    st.tuples(
        st.sampled_from(["a {} {}", "{1} {0} a"]),
        st.sampled_from(["<", "<=", "=", ">", ">=", "<>"]),
        st.integers(-3, 9),
    ).map(lambda t: t[0].format(t[1], t[2])),
    st.tuples(st.sampled_from(["<", "<=", "=", ">", ">="]), st.sampled_from("abcd")).map(
        lambda t: f"b {t[0]} '{t[1]}'"
    ),
    st.tuples(st.integers(-3, 9), st.integers(-3, 9)).map(lambda t: f"a BETWEEN {t[0]} AND {t[1]}"),
    st.lists(st.integers(-3, 9), min_size=1, max_size=3).map(lambda t: f"a IN ({', '.join(map(str, t))})"),
    st.sampled_from(["b = 5::VARCHAR", "v < 2.5", "v >= 1", "a IS NULL", "a = NULL"]),
)
_WHERE = st.recursive(
    _ATOMS,
    lambda inner: st.one_of(
        st.tuples(inner, inner).map(lambda t: f"({t[0]} AND {t[1]})"),
        st.tuples(inner, inner).map(lambda t: f"({t[0]} OR {t[1]})"),
        inner.map(lambda t: f"NOT ({t})"),
    ),
    max_leaves=5,
)
_ROWS = st.lists(
    st.tuples(st.none() | st.integers(-3, 9), st.none() | st.sampled_from("abcd"), st.none() | st.floats(-3, 9)),
    min_size=1,
    max_size=4,
)


@settings(max_examples=15, deadline=None)
@given(where=_WHERE, files=st.lists(_ROWS, min_size=1, max_size=5))
def test_pruning_never_drops_a_file_with_a_match(where: str, files: list[list[tuple[Any, Any, Any]]]) -> None:
    columns = (Column("a", "long"), Column("b", "string"), Column("v", "double"))
    types = (pa.int64(), pa.string(), pa.float64())
    listed: dict[str, list[Any]] = {"path": [str(at) for at in range(len(files))]}
    for at, column in enumerate(columns):
        values = [[row[at] for row in rows if row[at] is not None] for rows in files]
        listed[f"min.{column.name}"] = pa.array([min(each, default=None) for each in values], types[at])
        listed[f"max.{column.name}"] = pa.array([max(each, default=None) for each in values], types[at])
    kept = find_candidate_files(parse_predicate("t", where, (), columns), columns, pa.table(listed))["path"].to_pylist()
    everything = pa.table(
        {
            "file": [str(at) for at, rows in enumerate(files) for _ in rows],
            **{
                column.name: pa.array([row[at] for rows in files for row in rows], types[at])
                for at, column in enumerate(columns)
            },
        }
    )
    relation = Relation("t", (Column("file", "string"), *columns), None, rows=everything)
    matched = run_query([relation], f"SELECT DISTINCT file FROM t WHERE {where}").arrow()["file"].to_pylist()
    assert set(matched) <= set(kept)
