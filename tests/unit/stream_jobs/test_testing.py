"""Tests that `JobKit` runs steps as a worker does and rejects what the lake would reject."""

from datetime import UTC, datetime
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pytest

from edgewater.errors import RejectError
from stream_jobs.jobs.default_job import job as default_job
from stream_jobs.jobs.job import Job
from stream_jobs.testing import FIRST_TS_US, JobKit


def _job() -> Job:
    job = Job("j", {"gas": {"ts": "timestamp", "level": "int64"}})
    job.step(stream="gas", table="high")(lambda rows: rows.filter(pc.greater(rows["level"], 5)))
    return job


def test_feed_fills_in_default_columns_and_collects_results() -> None:
    kit = JobKit(_job())
    assert kit.tables["high"].num_rows == 0
    kit.feed("gas", [{"level": 6}, {"level": 7, "device": "pi"}, {"level": 1}])
    kit.feed("gas", pa.table({"level": [9], "ts": pa.array([datetime(2026, 1, 2, tzinfo=UTC)])}))
    kit.feed("gas", [])
    rows = kit.tables["high"].to_pylist()
    assert [(row["level"], row["device"], row["epoch"], row["seq"], row["row"]) for row in rows] == [
        (6, "device-1", 1, 1, 0), (7, "pi", 1, 1, 1), (9, "device-1", 1, 2, 0),
    ]  # fmt: skip
    assert rows[1]["ts"] == datetime.fromtimestamp(FIRST_TS_US / 1e6 + 1, UTC)
    assert rows[2]["ts"] == datetime(2026, 1, 2, tzinfo=UTC)
    assert kit.tables["high"].schema.field("device").type == pa.string()
    assert kit.dead_letters == []


def test_failing_step_dead_letters_only_its_batch() -> None:
    job = Job("j")

    @job.step(stream="doors", table="t")
    def never_b(rows: Any) -> Any:
        if "b" in rows["name"].to_pylist():
            raise LookupError("b")
        return rows

    kit = JobKit(job)
    kit.feed("doors", [{"name": name, "seq": seq} for name, seq in (("a", 1), ("a", 2), ("b", 2), ("c", 3))])
    (letter,) = kit.dead_letters
    assert kit.tables["t"]["name"].to_pylist() == ["a", "c"]
    assert letter.step == "never_b"
    assert letter.reason.endswith("LookupError: b\n")
    assert letter.rows["name"].to_pylist() == ["a", "b"]


@pytest.mark.parametrize(
    ("result", "reason"),
    [
        (pa.table({"a": [["x"]]}), "has type list<.*which a lake does not store"),
        (pa.table({"a": ["x"]}), "column 'a' of table t is long"),
        (pa.table({"A": [1]}), "has no column 'A' but 'a'"),
        (5, "the rows are of type int; give a pandas, Polars or Arrow table"),
        ({"u": pa.table({"a": [1]})}, "it returned rows for table 'u'; it declares t"),
    ],
)
def test_result_that_conflicts_with_the_table_schema_becomes_a_dead_letter(result: object, reason: str) -> None:
    results = iter([pa.table({"a": [1]}), result])
    job = Job("j")
    job.step(stream="s", table="t")(lambda rows: next(results))
    kit = JobKit(job)
    kit.feed("s", [{"x": 1}])
    kit.feed("s", [{"x": 1}])
    with pytest.raises(RejectError, match=reason):
        _ = kit.tables
    assert len(kit.dead_letters) == 1
    assert kit.tables["t"].to_pylist() == [{"a": 1}]


@pytest.mark.parametrize("options", [{}, {"key": "device"}, {"stored": True}], ids=["plain", "keyed", "stored"])
def test_tables_raise_the_error_of_a_step_until_the_test_has_read_its_dead_letter(options) -> None:
    job = Job("j")
    job.step(stream="readings", table="t", **options)(
        (lambda row, state: 1 / 0) if "key" in options else (lambda rows: 1 / 0)
    )
    kit = JobKit(job)
    assert kit.dead_letters == []  # This does not excuse later failures.
    kit.feed("readings", [{"name": "t", "value": 1.0}])

    with pytest.raises(RejectError, match=r"(?s)ZeroDivisionError.*read kit.dead_letters before"):
        _ = kit.tables
    assert len(kit.dead_letters) == 1
    assert kit.tables["t"].num_rows == 0


def test_step_gets_null_for_a_declared_column_that_the_rows_lack() -> None:
    job = Job("j", {"air": {"room": "string", "co2": "float64"}})
    job.step(stream="air", table="out")(lambda rows: rows.select(["room", "co2"]))
    kit = JobKit(job)
    kit.feed("air", [{"room": "hall"}])
    assert kit.tables["out"].to_pylist() == [{"room": "hall", "co2": None}]


def test_first_value_decides_the_type_of_a_column_and_another_type_goes_to_a_sibling() -> None:
    job = Job("j")
    job.step(stream="air", table="out")(lambda rows: rows)
    kit = JobKit(job)
    for values in ({"co2": None}, {"co2": 412.5}, {}, {"co2": "warming up"}):
        kit.feed("air", [{"room": "hall", **values}])

    assert kit.dead_letters == []
    assert kit.tables["out"]["co2"].to_pylist() == [None, 412.5, None, None]
    assert kit.tables["out"]["co2__text"].to_pylist() == [None, None, None, "warming up"]


@pytest.mark.parametrize(
    ("stream", "rows", "message"),
    [
        ("gas", [{"level": 1.5}], "column 'level' of stream gas: .*; give values of one type"),
        ("gas", [{"levle": 1}], r"rows of stream gas have columns \['levle'\]; it has \['ts', 'level'\]"),
        ("doors", [{"a": 1}, {"a": "x"}], "stream doors: column 'a': .*; give values of one type"),
        ("doors", [{"a": ["x"]}], "has type list<.*which no device sends; use one of"),
        ("doors", pa.table({"a": pa.array([1], pa.int8())}), "has type int8, which no device sends"),
    ],
)
def test_feed_rejects_rows_that_no_device_could_send(stream: str, rows: Any, message: str) -> None:
    with pytest.raises(RejectError, match=message):
        JobKit(_job()).feed(stream, rows)


def test_assert_any_cut_detects_a_step_that_depends_on_batch_boundaries() -> None:
    job = Job("j")
    job.step(stream="s", table="counts")(lambda rows: pa.table({"n": [rows.num_rows]}))
    rows = [{"x": number} for number in range(3)]
    with pytest.raises(AssertionError, match="cut before row 1"):
        JobKit(job).assert_any_cut("s", rows)
    JobKit(_job()).assert_any_cut("gas", [{"level": number} for number in range(12)])


def test_kit_runs_the_default_job() -> None:
    kit = JobKit(default_job)
    kit.feed("readings", [{"name": "t", "value": 1}, {"name": "t", "value": 3.0}])
    assert kit.tables["readings"]["value"].to_pylist() == [1.0, 3.0]
    assert kit.tables["readings_1m"].select(["count", "sum"]).to_pylist() == [{"count": 2, "sum": 4.0}]
    kit.feed("Doors", [{"open": True, "code": 1 << 60}])
    assert kit.tables["doors"].select(["open", "code"]).to_pylist() == [{"open": True, "code": 1 << 60}]
    kit.feed("dead_letters", [{"payload": "1;x", "reason": "no number", "place": "a.csv:2"}])
    (letter,) = kit.tables["dead_letters"].to_pylist()
    assert (letter["payload"], letter["reason"], letter["topic"]) == (b"1;x", "no number", "a.csv:2")
    assert (letter["job"], letter["partition"]) == (None, None)
    kit.feed("READINGS", [{"open": True}])
    assert "would go to table readings, which is Edgewater's own" in kit.dead_letters[0].reason


def test_queries_count_all_feeds_whose_names_and_devices_differ() -> None:
    job = Job("counting")
    job.sql("counts", "SELECT device, name, count(*) AS n FROM readings GROUP BY ALL")
    job.sql("minutes", "SELECT device, name, sum(count)::BIGINT AS n FROM readings_1m GROUP BY ALL")
    kit = JobKit(job)
    for device, names in (("x", "ab"), ("y", "c"), ("x", "bca")):
        kit.feed("readings", [{"device": device, "name": name, "value": 1.0} for name in names])
    for table in ("counts", "minutes"):
        counts = {row["device"] + row["name"]: row["n"] for row in kit.tables[table].to_pylist()}
        assert counts == {"xa": 2, "xb": 2, "xc": 1, "yc": 1}


def test_rows_of_wide_are_fed_as_readings_without_their_nulls() -> None:
    numbers, texts = Job("numbers"), Job("texts")
    numbers.step(stream="readings", table="numbers")(lambda rows: rows.select(["name", "value"]))
    texts.step(stream="readings_text", table="texts")(lambda rows: rows.select(["name", "value"]))
    kit = JobKit(numbers, texts)
    rows = [{"flow": 2, "on": True, "mode": "eco"}, {"flow": 3, "on": None}]
    kit.feed("wide", rows)
    assert kit.tables["numbers"].to_pydict() == {"name": ["flow", "on", "flow"], "value": [2.0, 1.0, 3.0]}
    assert kit.tables["texts"].to_pylist() == [{"name": "mode", "value": "eco"}]
    kit.assert_any_cut("wide", rows)
    with pytest.raises(RejectError, match="column 'picture' of wide has type binary; give numbers or strings"):
        kit.feed("wide", [{"picture": b"x"}])


def test_step_over_wide_gets_the_fed_rows_in_the_order_of_time() -> None:
    job = Job("j")

    @job.step(stream="wide", table="rises", key="device", state={"last": 0.0})
    def rise(row: dict[str, Any], state: dict[str, Any]) -> dict[str, Any]:
        last, state["last"] = state["last"], row["volume"]
        return {"rise": row["volume"] - last, "mode": row["mode"]}

    kit = JobKit(job)
    kit.feed("wide", [{"ts": datetime(2026, 1, day, tzinfo=UTC), "volume": day**2, "mode": "eco"} for day in (3, 1, 2)])
    assert kit.tables["rises"].select(["rise", "mode"]).to_pydict() == {"rise": [1, 3, 5], "mode": ["eco"] * 3}
    assert kit.dead_letters == []
