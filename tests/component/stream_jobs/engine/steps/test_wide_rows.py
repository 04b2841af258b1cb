"""A step over `wide` gets the rows, keys and hashes of the view, without planning its pivot."""

import math
import random
from typing import Any

import pyarrow as pa
import pytest

from edgewater import Job
from edgewater.protocol.time_units import datetime_to_us, us_to_datetime
from lake.query.engine import QueryLimits
from lake.tables.schema import READINGS_TEXT
from lake.transaction_log.regions import AFTER_ALL, EVERYTHING, Span
from stream_jobs.engine.steps import wide_rows
from stream_jobs.engine.steps.protocol import StepDescription
from stream_jobs.engine.steps.row_labels import HASH, KEY
from stream_jobs.engine.steps.step_input import StepInput
from tests.support.cases import extended_except
from tests.support.data.keyed_steps import FIRST, StepHarness, Totals, catch_up


def open_wide(harness: StepHarness, key: tuple[str, ...] = ("device",)) -> StepInput:
    return StepInput(harness.lake.snapshot(), StepDescription("step", "wide", ("results",), key), QueryLimits())


def read_rows(source: StepInput, span: Span) -> Any:
    return wide_rows.read_wide_rows(source.query, source.plan.sources["wide"].readings, source.step.key, span, 1000)


def send_texts(harness: StepHarness, rows: list[dict[str, Any]]) -> None:
    harness.lake.write({"readings_text": pa.Table.from_pylist(rows, READINGS_TEXT)})


@pytest.mark.parametrize(("key", "more_names"), [(("device",), 110), (("mode_text", "t_2", "ts"), 0)])
def test_rows_keys_and_hashes_equal_those_of_the_view(
    harness: StepHarness, seed: int, key: tuple[str, ...], more_names: int
) -> None:
    choose = random.Random(seed).choice

    def make_rows(names: list[Any], values: list[Any]) -> list[dict[str, Any]]:
        rows = []
        for name in names * 12:
            unset_clock = choose([None] * 9 + ["boot/1"])
            rows += harness.make_rows(
                choose(range(4)),
                device=choose(["a", "b", None]),
                name=name,
                value=choose(values),
                unset_clock=unset_clock,
            )
        return rows

    names = ["t", "T", "ts", "mode", "slot", 'it\'s "ü"', "nul\0", None, *(f"r{n}" for n in range(more_names))]
    numbers = [1.5, 2.0, -0.0, math.nan, math.inf, None]
    harness.commit(make_rows(names, numbers))
    send_texts(harness, make_rows(["mode", "text", None], ["on", "", None]))
    harness.hold([*make_rows(names[:3], numbers), *harness.make_rows(9, name=None)])

    source = open_wide(harness, key)
    start_us = datetime_to_us(FIRST) + 1
    for span in (EVERYTHING[0], Span(start_us, AFTER_ALL, ("a",)), Span(start_us, AFTER_ALL, ("absent",))):
        expected = source.query(f'FROM ({source.select((span,))}) ORDER BY "{KEY}", ts, device')
        rows = read_rows(source, span)
        assert rows.schema == expected.schema
        assert [*map(repr, rows.to_pylist())] == [*map(repr, expected.to_pylist())]


def test_the_hash_of_a_row_is_the_one_in_checkpoints_of_earlier_releases(harness: StepHarness) -> None:
    harness.send(1, value=1.5)
    send_texts(harness, harness.make_rows(1, name="mode", value="on"))
    assert read_rows(open_wide(harness), EVERYTHING[0])[HASH].to_pylist() == [1055099851846166933]


def test_new_late_and_committed_rows_and_idle_calls_need_no_pivot(
    harness: StepHarness, input_queries: list[str]
) -> None:
    job = Totals(stream="wide", idle="1 hour", on_idle=lambda _row, _state: {"total": 0.0}).job
    engine = harness.start(job, watermark=lambda _: us_to_datetime(harness.clock.time_us()))
    for send, minute in ((harness.commit, 1), (harness.hold, 3), (harness.hold, 2), (harness.commit, 4)):
        send(harness.make_rows(minute, name="pressure"))
        catch_up(engine)
    harness.clock.advance(7200)
    catch_up(engine)

    assert harness.column("SELECT total FROM totals ORDER BY ts") == [1, 2, 3, 4, 0]
    assert input_queries
    assert not [sql for sql in input_queries if "pressure" in sql]


@pytest.mark.parametrize("key", extended_except(["device", "mode"], "mode"))
def test_results_equal_a_window_query_while_both_ways_to_read_alternate(
    harness: StepHarness, seed: int, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    chance = random.Random(seed)
    job = Job("sums")

    @job.step(stream="wide", table="sums", key=key, state={"total": 0.0})
    def add(row: Any, state: Any) -> Any:
        state["total"] += row["t"] or 0
        return {"total": state["total"], "origin": row["device"]}

    harness.commit([*harness.make_rows(0), *harness.make_rows(0, name="mode")])
    engine = harness.start(job)
    for now in range(0, 300, 20):
        monkeypatch.setattr(wide_rows, "_READINGS_MAX", chance.choice([1, 1000, 1000]))
        rows = []
        for name in chance.choices(["t", "t", "mode", f"new_{now // 150}"], k=3):
            minute = now - chance.choice([0, 0, 0, 20, 100])
            rows += harness.make_rows(minute, device=chance.choice("ab"), name=name, value=chance.choice([1.0, 2.0]))
        chance.choice([harness.hold, harness.commit])(rows)
        if chance.random() < 0.2:
            harness.delete(f"seq > 2 AND seq % 5 = {chance.randrange(5)}")
        if chance.random() < 0.2:
            engine = harness.start(job)
        catch_up(engine)

        total = f"sum(coalesce(t, 0)) OVER (PARTITION BY {key} ORDER BY ts, device)"
        expected = harness.query(f"SELECT ts, device, {total} FROM wide ORDER BY ALL")
        assert harness.query("SELECT ts, origin, total FROM sums ORDER BY ALL") == expected
