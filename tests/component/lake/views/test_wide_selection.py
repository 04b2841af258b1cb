"""Test that jobs get a complete `wide`, or an error, in a lake with more names than a person's query shows."""

import random
from datetime import timedelta

import pytest

from edgewater import Job
from edgewater.errors import StopError
from edgewater.testing import JobKit
from lake.tables.schema import READINGS, READINGS_TEXT
from lake.views import wide_selection
from lake.views.wide_usage import needs_all_columns
from tests.component.lake.snapshots.test_wide_view import START, rows, snapshot_of


@pytest.fixture
def small_limits(monkeypatch):
    monkeypatch.setattr(wide_selection, "NAMES_MAX", 3)
    monkeypatch.setattr(wide_selection, "COMPLETE_COLUMNS_MAX", 6)


def compute_tables(job, names):
    kit = JobKit(job)
    kit.feed("readings", [{"ts": START, "device": "plc", "name": f"tag{tag}", "value": tag} for tag in range(names)])
    return {name: table.to_pylist() for name, table in kit.tables.items()}


def add_summing_step(job, stream):
    @job.step(stream=stream, table="totals", key="device", state={})
    def total(row, state):
        return {"total": sum(value for name, value in row.items() if name.startswith("tag"))}


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("FROM wide", True),
        ("SELECT w.* FROM devices JOIN main.WIDE w USING (device)", True),
        ("SELECT max(COLUMNS('tag.*')) FROM wide", True),
        ("SELECT to_json(w) FROM wide w", True),
        ("SELECT (SELECT to_json(wide)) FROM wide", True),
        ("SELECT #3 FROM wide", True),
        ("SELECT c FROM wide w(a, b, c)", True),
        ("SELECT ts FROM wide NATURAL JOIN recipes", True),
        ("SELECT v FROM wide UNPIVOT (v FOR n IN (COLUMNS('tag.*')))", True),
        ("WITH everything AS (FROM wide) SELECT to_json(everything) FROM everything", True),
        ("FROM hop(wide, ts, INTERVAL 1 HOUR, INTERVAL 1 MINUTE)", True),
        ("FROM query_table('wide')", True),
        ("FROM query('FROM wide')", True),
        ("SELECT avg(tag1) FROM hop(wide, ts, INTERVAL 1 HOUR, INTERVAL 1 MINUTE)", False),
        ("SELECT device, count(*), max(w.tag1 * 2) FROM wide w GROUP BY ALL ORDER BY ALL", False),
        ("FROM (SELECT ts, tag1 FROM wide)", False),
        ("WITH known AS (FROM devices) SELECT tag1 FROM wide JOIN known USING (device)", False),
        ("FROM readings", False),
    ],
)
def test_query_needs_all_columns_unless_it_names_those_that_it_uses(query, expected):
    assert needs_all_columns("result", query) == expected


def test_steps_tables_and_views_get_every_column(small_limits):
    job = Job("plant")
    add_summing_step(job, "wide")
    job.sql("stored", "FROM wide", stored=True)
    job.sql("viewed", "FROM wide")

    tables = compute_tables(job, names=6)
    assert [row["total"] for row in tables["totals"]] == [15]
    expected = [{"device": "plc", "ts": START} | {f"tag{tag}": tag for tag in range(6)}]
    assert tables["stored"] == tables["viewed"] == expected


def test_step_over_too_many_columns_fails_and_the_advised_view_works(small_limits):
    job = Job("plant")
    add_summing_step(job, "wide")
    with pytest.raises(StopError, match=r"all 7 columns of wide.*'plc' has 7 names.*in a view"):
        compute_tables(job, names=7)

    job = Job("plant")
    job.sql("chosen", "SELECT device, ts, tag5, tag6 FROM wide")
    add_summing_step(job, "chosen")
    assert [row["total"] for row in compute_tables(job, names=7)["totals"]] == [11]


@pytest.mark.parametrize("pattern", ["COLUMNS('tag.*')", "* LIKE 'tag%'"])
def test_pattern_matches_the_columns_of_all_devices(small_limits, tmp_path, pattern):
    readings = rows(READINGS, *((f"unit-{tag}", 0, f"tag{tag}", 1.0) for tag in range(5)))
    result = snapshot_of(tmp_path, readings=readings).query(f"SELECT {pattern} FROM wide")
    assert result.columns == [f"tag{tag}" for tag in range(5)]


def test_hundreds_of_columns_equal_a_plain_pivot_within_little_memory(tmp_path, seed):
    generator = random.Random(seed)
    numbers = [("a", generator.randrange(3), f"n{tag % 500}", generator.random()) for tag in range(1500)]
    texts = [("a", generator.randrange(4), f"n{tag}", f"text {tag}") for tag in range(0, 500, 7)]
    flood = [("flood", 9, f"other{tag}", 1.0) for tag in range(1000)]
    snapshot = snapshot_of(
        tmp_path, readings=rows(READINGS, *numbers, *flood), readings_text=rows(READINGS_TEXT, *texts)
    )

    expected = {("flood", START + timedelta(seconds=9)): {"values_not_shown": 1000}}
    for device, second, name, value in numbers + texts:
        row = expected.setdefault((device, START + timedelta(seconds=second)), {"values_not_shown": 0})
        row[f"{name}_text" if isinstance(value, str) else name] = value

    actual = {}
    for row in snapshot.query("FROM wide", memory_bytes=300_000_000).dicts():
        key = row.pop("device"), row.pop("ts")
        actual[key] = {name: value for name, value in row.items() if value is not None}
    assert actual == expected
