"""Tests that `JobKit`, which recomputes its tables, has the tables and refusals of engines that keep running."""

import random
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

from edgewater import Job
from edgewater.errors import RejectError, StopError
from edgewater.system.clock import ManualClock
from edgewater.testing import JobKit
from lake.commits import open_commits
from lake.tables.schema import READINGS
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sql_engine import SqlEngine
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.step_engine import StepEngine
from tests.support.data.registered_jobs import HOURLY, add_step, build_job

FIRST = datetime(2026, 1, 1, tzinfo=UTC)
SITES = [{"device": "a", "site": "north"}, {"device": "b", "site": "south"}]
ROW = {"name": "power", "value": 1.0}


def build_jobs() -> tuple[Job, Job]:
    """Return a job with every kind of derived table, and one that reads its tables."""
    plant, report = Job("plant"), Job("report")
    plant.sql("power", "SELECT ts, device, value FROM readings WHERE name = 'power'")
    plant.sql("counts", "SELECT device, ts::DATE AS day, sum(1) AS n FROM readings GROUP BY ALL", stored=True)
    plant.sql("costs", "SELECT ts, device, power * price AS cost FROM wide", stored=True)
    plant.sql(
        "bills",
        """SELECT site, time_bucket(INTERVAL '10 min', ts) AS start, sum(value) AS total
        FROM sites JOIN readings USING (device) GROUP BY ALL""",
        final="1 min",
    )

    def pause(row: Any, state: Any) -> Any:
        return {"device": "all", "total": state["total"]}

    @plant.step(stream="power", table="pauses", key="device", state={"total": 0.0}, idle="3 min", on_idle=pause)
    def add_power(row: Any, state: Any) -> None:
        state["total"] += row["value"]

    @report.step(stream="costs", table="spent", key="device", state={"total": 0.0})
    def add_cost(row: Any, state: Any) -> Any:
        state["total"] += row["cost"]
        return {"total": state["total"]}

    report.sql("pause_counts", "SELECT ts::DATE AS day, count(*) AS n FROM pauses GROUP BY ALL", stored=True)
    return plant, report


def make_readings(chance: random.Random, number: int) -> list[dict[str, Any]]:
    """Return what is received in the twenty minutes with this number. One time is late, and one clock is not set."""
    rows = []
    for index, minute in enumerate(sorted(chance.sample(range(20), 6))):
        received_at = FIRST + timedelta(minutes=20 * number + minute)
        batch = {
            "ts": received_at - timedelta(minutes=30.5 if index == 2 else 0),
            "received_at": received_at,
            "device": "ab"[index % 2],
            "epoch": 1,
            "seq": 6 * number + index + 1,
            "unset_clock": "boot" if index == 3 else None,
        }
        values = {"power": float(chance.randrange(100)), "price": 0.5}
        rows += [batch | {"row": row, "name": name, "value": values[name]} for row, name in enumerate(values)]
    return rows


def describe(rows: pa.Table) -> tuple[dict[str, str], list[str]]:
    return {field.name: str(field.type) for field in rows.schema}, sorted(
        repr(sorted(r.items())) for r in rows.to_pylist()
    )


def test_kit_has_the_tables_of_engines_that_follow_the_same_rows(tmp_path: Path, seed: int) -> None:
    chance, jobs = random.Random(seed), build_jobs()
    kit = JobKit(*jobs)
    kit.load("sites", SITES)
    clock = ManualClock(int(FIRST.timestamp() * 1e6))

    def watermark(_: object) -> datetime:
        return datetime.fromtimestamp(clock.time_us() / 1e6, UTC)

    with open_commits(tmp_path, create=True) as lake:
        lake.write({"sites": pa.Table.from_pylist(SITES)})
        for job in jobs:
            register_job(lake, job)
        engines = [
            SqlEngine(lake, clock, watermark),
            *(StepEngine(lake, clock, LocalRunner(j), watermark) for j in jobs),
        ]
        for number in range(5):
            if number < 3:
                rows = make_readings(chance, number)
                kit.feed("readings", rows)
                lake.write({"readings": pa.Table.from_pylist(rows, READINGS)})
            clock.advance(20 * 60)
            for engine in engines:
                while engine.step():
                    pass
        kit.advance("1 h")
        assert kit.dead_letters == []
        assert {*kit.tables} == {*jobs[0].tables, *jobs[1].tables, "bills_late"}
        for name, rows in kit.tables.items():
            assert rows.num_rows, name
            assert describe(rows) == describe(lake.snapshot().query(f"FROM {name}").arrow()), name
    assert kit.tables["counts"].schema.field("n").type == pa.int64()
    assert sum(kit.tables["counts"]["n"].to_pylist()) == 30  # Six rows have no time.
    assert {*kit.tables["pauses"]["row_key"].to_pylist()} == {'["a"]', '["b"]'}


@pytest.mark.parametrize(
    ("jobs", "message"),
    [
        ([build_job(recent="FROM readings WHERE ts > now()")], "now"),
        ([build_job(hours=HOURLY), build_job("other", hours=HOURLY)], "table hours is a stored query of job plant"),
        ([build_job(hours=HOURLY), add_step(Job("other"), "t", "hours")], "gets only what devices send"),
    ],
)
def test_kit_refuses_the_jobs_that_a_lake_refuses(jobs: list[Job], message: str) -> None:
    with pytest.raises(StopError, match=message):
        JobKit(*jobs)


@pytest.mark.parametrize("kind", ["view", "stored", "final"])
def test_query_that_fails_on_the_rows_raises_when_tables_are_read(kind: str) -> None:
    kit = JobKit(build_job(kind=kind, numbers="SELECT ts, name::INTEGER AS number FROM readings"))
    kit.feed("readings", [ROW])
    with pytest.raises(RejectError, match=r"table numbers: .*Could not convert string 'power'"):
        kit.tables["numbers"]


def test_tables_are_empty_until_their_lookup_table_is_loaded() -> None:
    query = "SELECT ts, site FROM readings JOIN sites USING (device)"
    kit = JobKit(build_job(located=query), build_job("other", "view", viewed=query))
    kit.feed("readings", [ROW | {"device": "b"}])
    assert (kit.tables["located"].num_rows, kit.tables["viewed"].num_rows) == (0, 0)
    kit.load("sites", SITES)
    assert [kit.tables[name]["site"].to_pylist() for name in ("located", "viewed")] == [["south"], ["south"]]


def test_dead_letters_of_a_stateful_step_have_its_name_and_the_row_or_result() -> None:
    job = Job("plant")

    @job.step(stream="readings", table="inverses", key="device")
    def invert(row: Any, state: Any) -> Any:
        return {"inverse": 1 / row["value"] if row["value"] >= 0 else "negative"}

    kit = JobKit(job)
    kit.feed("readings", [ROW | {"value": value} for value in (2.0, 0.0, -1.0)])
    raised, rejected = kit.dead_letters
    assert kit.tables["inverses"]["inverse"].to_pylist() == [0.5]
    assert (raised.step, rejected.step) == ("invert", "invert")
    summary, heading, frame, line, *_ = raised.reason.splitlines()
    assert summary.startswith("step invert: ZeroDivisionError")
    assert heading == "Traceback (most recent call last):"
    assert frame.endswith("in invert")
    assert '1 / row["value"]' in line
    assert raised.rows.select(["ts", "value"]).to_pylist() == [{"ts": FIRST + timedelta(seconds=1), "value": 0.0}]
    assert rejected.rows["inverse"].to_pylist() == ["negative"]


def test_codec_that_fails_raises_when_tables_are_read() -> None:
    job = Job("plant")
    job.step(stream="readings", table="t", key="device", state=[], codec=(repr, list))(lambda row, state: None)
    kit = JobKit(job)
    kit.feed("readings", [ROW])
    with pytest.raises(RejectError, match="the codec returned str; return bytes"):
        kit.tables["t"]


def test_assert_any_cut_detects_a_query_that_depends_on_the_order_of_arrival() -> None:
    job = build_job(kind="view", newest="SELECT last(value) AS value FROM readings JOIN sites USING (device)")
    kit = JobKit(job)
    kit.load("sites", SITES)
    with pytest.raises(AssertionError, match="with the rows before 1 late"):
        kit.assert_any_cut("readings", [ROW | {"device": "a", "value": value} for value in (1.0, 2.0, 3.0)])
