"""Tests of the view `latest`, and of the summaries that it reads. The query oracle checks its rows in more states."""

import itertools
import random
import shutil
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import lake
from edgewater.errors import RejectError
from lake.derived.planner import plan_in_snapshot
from lake.maintenance import summary_writer
from lake.query.engine import run_query
from lake.snapshot import unwrap_snapshot
from lake.snapshots.saved_queries import JOB_TABLES, SCHEMA
from lake.tables.schema import READINGS, READINGS_TEXT
from lake.views import wide_range
from lake.views.latest_view import build_candidates
from tests.support.data.data_files import list_data_files
from tests.support.faults.lake_keeper import ClockAhead

START = datetime(2020, 1, 1, tzinfo=UTC)
VALUES = "SELECT device, value FROM latest ORDER BY device"


def reading(second: int | None, value: object, **others: object) -> dict[str, Any]:
    ts = None if second is None else START + timedelta(seconds=second)
    return {"device": "a", "name": "x", "ts": ts, "value": value, "epoch": 1, "seq": 1, "row": 0} | others


def series(device: str, seconds: range) -> dict[str, pa.Table]:
    return {"readings": pa.Table.from_pylist([reading(at, at, device=device) for at in seconds], READINGS)}


@pytest.fixture
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[lake.Lake]:
    monkeypatch.setattr(summary_writer, "ROWS_MIN", 10)
    with lake.open(tmp_path, create=True) as opened:
        yield opened


def test_latest_prefers_values_then_set_clocks_then_time_then_provenance(here: lake.Lake) -> None:
    numbers = [
        reading(3, 1, name="null"), reading(5, None, name="null"), reading(2, None, name="only null"),
        reading(4, 2, name="clock"), reading(9, -1, name="clock", unset_clock="boot"),
        reading(9, 3, name="only unset", unset_clock="boot"),
        reading(1, 4, name="no time"), reading(None, 9, name="no time"), reading(None, 5, name="only no time"),
        reading(1, 6, name="tie", epoch=2), reading(1, 9, name="tie", seq=7),
        reading(1, 7, name="both"), reading(1, 9, name="text"), reading(2, 8, name="number"),
    ]  # fmt: skip
    texts = [reading(1, "7", name="both"), reading(2, "error", name="text"), reading(1, "error", name="number")]
    here.commit(
        {
            "readings": pa.Table.from_pylist(numbers, READINGS),
            "readings_text": pa.Table.from_pylist(texts, READINGS_TEXT),
        }
    )
    assert {row["name"]: (row["value"], row["text"]) for row in here.query("FROM latest").dicts()} == {
        "null": (1, None), "clock": (2, None), "only unset": (3, None), "no time": (4, None), "only no time": (5, None),
        "tie": (6, None), "both": (7, "7"), "text": (None, "error"), "number": (8, None),
    }  # fmt: skip


@pytest.mark.parametrize(
    "rows",
    [
        pytest.param([(9000, 0, 0), (10, 10, 1)], id="one odd row"),
        pytest.param([(0, 0, 0), (9000, 10, 0), (3620, 20, 1)], id="a clock that stays fast"),
        pytest.param([(9000, 0, 0), (500, 10, 0), (800, 10, 1)], id="a forecast"),
        pytest.param([(10, 10, 1), (9000, 10, 0)], id="good and bad rows in one batch"),
        pytest.param([(60, 0, 1), (61, 0, 0), (10, 10, 0)], id="a minute is not ahead"),
        pytest.param([(9000, None, 1), (10, 10, 0)], id="no arrival time"),
        pytest.param([(0, None, 0), (9000, 10, 1)], id="a fast clock after appended history"),
    ],
)
def test_row_that_is_ahead_wins_only_if_it_arrived_later(here: lake.Lake, rows: list[tuple[int, Any, int]]) -> None:
    """The rows are the seconds of `ts` and of `received_at`, and the value 1 for the winner."""
    numbers = [reading(second, value, received_at=reading(arrival, 0)["ts"]) for second, arrival, value in rows]
    here.commit({"readings": pa.Table.from_pylist(numbers, READINGS)})
    assert here.query(VALUES).dicts() == [{"device": "a", "value": 1}]


def test_appended_row_without_provenance_wins_in_wide_latest_and_minutes(here: lake.Lake) -> None:
    with here.transaction() as change:
        change.append("readings", pa.Table.from_pylist([reading(0, 9)], READINGS))
    with here.transaction() as change:
        change.append("readings", pa.table({"device": ["a"], "name": ["x"], "ts": [START], "value": [2.0]}))
    sql = "SELECT x, value, last FROM wide, latest, readings_1m"
    assert here.query(sql).dicts() == [{"x": 2, "value": 2, "last": 2}]


def query_candidates(opened: lake.Lake) -> list[dict[str, Any]]:
    snapshot = opened.snapshot()
    relations, select = build_candidates(unwrap_snapshot(snapshot), "readings", snapshot.files("readings"))
    return run_query(relations, f"FROM ({select}) ORDER BY ALL", is_checked=True).dicts()


def test_summaries_have_the_same_candidates_as_their_files(here: lake.Lake, seed: int) -> None:
    """The fields have so few values that the newest summary has every kind of row beside every kind of older one."""
    choices = random.Random(seed)
    times = [None, *(START + timedelta(seconds=second) for second in (0, 1, 2, 100, 200))]
    options = {"ts": times, "received_at": times, "value": [1, 2, None], "unset_clock": [None, "boot"], "seq": [1, 2]}
    for _ in range(3):
        rows = []
        for device, name in itertools.product([None, *"abcd"], map(str, range(200))):
            for _ in range(choices.randrange(3)):
                fields = {column: choices.choice(values) for column, values in options.items()}
                rows += [reading(0, 0, device=device, name=name) | fields] * summary_writer.SHRINKAGE_MIN
        here.commit({"readings": pa.Table.from_pylist(rows, READINGS)})
    expected = query_candidates(here)

    here.maintain()

    assert len(unwrap_snapshot(here.snapshot()).summaries("readings")) == 3
    assert query_candidates(here) == expected


def test_old_file_with_a_summary_is_not_read(here: lake.Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(wide_range, "LAKE_ROWS_MIN", 0)
    here.commit(series("stopped", range(20)))
    (old,) = here.snapshot().files("readings")
    assert here.maintain() == ["readings: summarized the 1 reading in a file of 20 rows"]
    for start in (100, 200):
        here.commit(series("running", range(start, start + 5)))
    assert here.maintain() == []
    Path(old).write_bytes(b"")
    assert here.query(VALUES).dicts() == [{"device": "running", "value": 204}, {"device": "stopped", "value": 19}]
    assert here.query("SELECT x FROM wide ORDER BY ts DESC LIMIT 1").dicts() == [{"x": 204}]
    assert unwrap_snapshot(here.snapshot()).devices() == ["running", "stopped"]


def test_summary_of_0_2_counts_as_missing_and_is_written_again(here: lake.Lake, tmp_path: Path) -> None:
    here.commit(series("a", range(20)))
    here.maintain()
    (summary,) = tmp_path.glob("summaries/readings/*")
    summary.rename(summary.with_name(summary.name.removeprefix("v2-"))).write_bytes(b"never read")
    assert here.query(VALUES).dicts() == [{"device": "a", "value": 19}]
    here.maintain()
    assert [*unwrap_snapshot(here.snapshot()).summaries("readings").values()] == [str(summary)]


def test_damaged_summary_is_named_and_can_be_deleted(here: lake.Lake, tmp_path: Path) -> None:
    here.commit(series("a", range(20)))
    here.maintain()
    (summary,) = tmp_path.glob("summaries/readings/*")
    summary.write_bytes(b"damaged")
    for view in ("wide", "latest"):
        with pytest.raises(RejectError, match=f"summaries/readings/{summary.name}"):
            here.query(f"FROM {view}")
    shutil.rmtree(tmp_path / "summaries")
    assert here.query(VALUES).dicts() == [{"device": "a", "value": 19}]
    here.maintain()
    assert len(unwrap_snapshot(here.snapshot()).summaries("readings")) == 1


def test_summary_is_deleted_with_its_data_file(here: lake.Lake, tmp_path: Path) -> None:
    here.commit(series("a", range(20)))
    here.maintain()
    with here.transaction() as change:
        change.delete("readings", "value > 15")
    assert here.query(VALUES).dicts() == [{"device": "a", "value": 15}]
    here.maintain()
    assert len([*tmp_path.glob("summaries/readings/*")]) == 2
    here.close()
    with lake.open(tmp_path, clock=ClockAhead(2)) as later:
        later.maintain()
    (summary,), (data,) = tmp_path.glob("summaries/readings/*"), list_data_files(tmp_path / "tables/readings")
    assert summary.name == f"v2-{data.name}"


def test_maintenance_passes_over_files_that_it_cannot_summarize(here: lake.Lake) -> None:
    here.commit(series("a", range(20)))
    Path(here.snapshot().files("readings")[0]).write_bytes(b"damaged")
    here.commit({"readings": pa.Table.from_pylist([reading(0, 0, name=f"n{n}") for n in range(20)], READINGS)})
    too_many, damaged = here.maintain()
    assert "too many different readings" in too_many
    assert "cannot summarize" in damaged
    assert not unwrap_snapshot(here.snapshot()).summaries("readings")


@pytest.mark.parametrize(
    "own",
    [
        {"latest": pa.table({"mine": [1]})},
        {JOB_TABLES: pa.table([["latest"], ["SELECT 1 AS mine"], ["job"], [""]], SCHEMA)},
    ],
)
def test_table_or_saved_query_named_latest_hides_the_view(here: lake.Lake, own: dict[str, pa.Table]) -> None:
    here.commit(series("a", range(2)) | own)
    assert here.query("FROM latest").dicts() == [{"mine": 1}]
    plan = plan_in_snapshot(unwrap_snapshot(here.snapshot()), "copy", "FROM latest")
    assert "readings" not in {scan.source.name for scan in plan.scans}


def test_plan_of_a_derived_table_reads_the_tables_behind_latest(here: lake.Lake) -> None:
    plan = plan_in_snapshot(unwrap_snapshot(here.snapshot()), "copy", "FROM latest")
    assert {scan.source.name for scan in plan.scans} == {"readings", "readings_text"}
    # An earlier row becomes the latest when that is deleted, so no time bounds the input.
    assert all(scan.reach is None for scan in plan.scans)


def test_empty_text_replaces_a_text_but_not_a_number(here: lake.Lake) -> None:
    numbers = pa.Table.from_pylist([reading(1, 7, name="speed")], READINGS)
    texts = [reading(1, "jam", name="reason"), reading(2, "", name="reason"), reading(2, "", name="speed")]
    here.commit({"readings": numbers, "readings_text": pa.Table.from_pylist(texts, READINGS_TEXT)})

    latest = {row["name"]: (row["value"], row["text"]) for row in here.query("FROM latest").dicts()}
    assert latest == {"reason": (None, ""), "speed": (7, None)}
