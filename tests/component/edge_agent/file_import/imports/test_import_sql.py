"""Test `edgewater import --sql`."""

from collections import Counter
from pathlib import Path

import pytest

from edgewater.cli.main import main
from edgewater.errors import StopError
from tests.support.fakes.import_harness import MemoryImportHarness

AT_US = 1_767_225_600_000_000


@pytest.fixture
def harness(tmp_path: Path) -> MemoryImportHarness:
    return MemoryImportHarness(tmp_path)


def select(device="'a'", ts="TIMESTAMP '2026-01-01'", name="'n'", value="1") -> str:
    return f"SELECT {device} AS device, {ts} AS ts, {name} AS name, {value} AS value"


def test_query_runs_again_and_its_rows_are_compared_replaced_and_undone(harness):
    path = harness.directory / "levels.csv"
    sql = select(ts="to_timestamp(1767225600 + s)", value="v") + f" FROM '{path}'"
    harness.send_live(("a", "n", AT_US, 1.0))
    path.write_text("s,v\n0,1\n1,2\n")
    assert harness.run_query_import(sql).live.skipped == 1
    path.write_text("s,v\n0,1\n1,2\n2,3\n")
    assert harness.run_query_import(sql).skipped == 2
    path.write_text("s,v\n2,4\n")
    assert "is 4.0 here and 3.0 in import 2" in harness.run_query_import(sql).subject
    harness.run_query_import(sql, "replace")
    assert sorted(value for *_, value in harness.rows().elements()) == [1, 2, 4]
    for import_id in (1, 2, 3):
        harness.undo(import_id)
    assert harness.rows() == Counter([("a", "n", AT_US, 1)])


@pytest.mark.parametrize(
    ("ts", "value", "stored"),
    [
        ("DATE '2026-01-01'", "'007'", ["007"]),
        ("TIMESTAMPTZ '2026-01-01 01:00:00+01'", "'on'", ["on"]),
        ("TIMESTAMP_NS '2026-01-01'", "true", [1]),
        ("TIMESTAMP_S '2026-01-01'", "1.25::DECIMAL(5, 2)", [1.25]),
        ("TIMESTAMP_MS '2026-01-01'", "9007199254740993", [9007199254740992, "9007199254740993"]),
    ],
)
def test_types_of_the_columns_decide_what_is_stored(harness, ts, value, stored):
    harness.run_query_import(select(ts=ts, value=value))
    assert harness.rows() == Counter(("a", "n", AT_US, item) for item in stored)


def test_invalid_rows_become_dead_letters_and_null_is_no_reading(harness):
    rows = [select(), select(value="NULL"), select(device="NULL"), select(device="'a b'"), select(ts="NULL")]
    rows += [select(ts="TIMESTAMP 'infinity'"), select(name="''"), select(name="repeat('n', 129)")]
    harness.run_query_import(" UNION ALL ".join(rows))
    assert (harness.rows().total(), harness.dead_letters().total()) == (1, 6)


def test_names_that_exceed_one_batch_even_when_compressed_are_split(harness):
    harness.run_query_import(select(name="sha256(range::TEXT) || sha256(range || 'x')") + " FROM range(9000)")
    assert len(harness.rows()) == 9000


@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        ("SELECT 1 AS value", "needs device, ts, name and value"),
        (select(ts="1767225600"), "not a timestamp"),
        (select(device="7"), "device is not text"),
        (select(value="[1]"), "cast it to DOUBLE"),
        (select() + " WHERE false", "gives no readings"),
        ("FROM 'no-such-file.csv'", "No files found"),
        ("CREATE TABLE t (a INT)", "one SELECT"),
        (select(value="CASE WHEN range < 9000 THEN 1 ELSE error('late') END") + " FROM range(9001)", "late"),
    ],
)
def test_refused_query_writes_nothing(harness, sql, reason):
    with pytest.raises(StopError, match=reason):
        harness.run_query_import(sql)
    assert not harness.list_imports()
    assert not harness.rows()


@pytest.mark.parametrize(
    ("ts", "timezone", "hours"),
    [
        ("epoch_ms(1767225600000)", "UTC", 0),
        ("to_timestamp(1767225600)", "", 0),
        ("to_timestamp(1767225600)", "UTC", 0),
        ("TIMESTAMP '2026-01-01'", "America/Chicago", 6),
        ("DATE '2026-01-01'", "+01:00", -1),
    ],
)
def test_time_without_a_zone_is_in_the_zone_of_the_option(harness, ts, timezone, hours):
    harness.run_query_import(select(ts=ts), timezone=timezone, project_zone="Europe/Vienna")
    assert harness.rows() == Counter([("a", "n", AT_US + hours * 3_600_000_000, 1)])


def test_repeated_hour_follows_the_order_and_skipped_hour_is_a_dead_letter(harness):
    times = ["2026-10-25 02:30", "2026-10-25 02:10", "2026-03-29 02:30", "infinity"]
    harness.run_query_import(select(ts=f"unnest({times})::TIMESTAMP"), timezone="Europe/Vienna")
    day_us = AT_US + 297 * 86_400_000_000
    assert harness.rows() == Counter(("a", "n", day_us + minutes * 60_000_000, 1) for minutes in (30, 70))
    assert harness.dead_letters().total() == 2


@pytest.mark.parametrize(
    ("ts", "options", "reason"),
    [
        ("TIMESTAMP '2026-01-01'", [], "add --timezone America/Chicago for local times, or --timezone UTC"),
        ("DATE '2026-01-01'", [], "ts has no zone"),
        ("'2026-01-01 08:00'::TIMESTAMPTZ", ["--timezone", "America/Chicago"], "ts has a zone already"),
    ],
)
def test_command_outside_utc_refuses_to_guess_the_zone(tmp_path, monkeypatch, capsys, ts, options, reason):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("EDGEWATER_PROJECT__TIMEZONE", "America/Chicago")
    assert main(["import", "--sql", select(ts=ts), "--preview", *options]) != 0
    assert reason in "".join(capsys.readouterr())
