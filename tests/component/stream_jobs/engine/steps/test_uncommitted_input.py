"""Rows that a step takes from memory have the order, the keys and the hashes that a query gives them."""

import random
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest

from edgewater.protocol.time_units import datetime_to_us
from lake.query.connection_cache import close_cached_databases
from lake.query.engine import QueryLimits
from lake.transaction_log.regions import AFTER_ALL, Span
from stream_jobs.engine.steps.protocol import StepDescription
from stream_jobs.engine.steps.row_labels import HASH, KEY
from stream_jobs.engine.steps.step_input import StepInput
from stream_jobs.engine.steps.uncommitted_input import label_rows
from tests.support.data.keyed_steps import FIRST, StepHarness, rows_of


@pytest.mark.parametrize(
    ("key", "devices", "committed_minute", "needs_query"),
    [
        (("device",), ("a", "c"), 0, False),
        (("name", "value"), None, 0, False),
        (("device",), None, 1, True),
        (("ts",), None, 0, True),
    ],
)
def test_newest_rows_equal_those_of_a_query(
    harness: StepHarness,
    input_queries: list[str],
    seed: int,
    key: tuple[str, ...],
    devices: tuple[str, ...] | None,
    committed_minute: int,
    needs_query: bool,
) -> None:
    harness.send(committed_minute)
    harness.hold([row | {"row": 0} for row in rows_of(random.Random(seed), 60)])  # Names and values order the ties.
    harness.hold(harness.make_rows(1, name='é"\n', value=-0.0) + harness.make_rows(2, unset_clock="boot"))
    region = (Span(datetime_to_us(FIRST + timedelta(minutes=1)), AFTER_ALL, devices),)

    def read(*, has_few_new_rows: bool) -> list[str]:
        source = StepInput(harness.lake.snapshot(), StepDescription("step", "readings", ("out",), key), QueryLimits())
        source.has_few_new_rows = has_few_new_rows
        starts = {key: first for key, (first, _) in source.find_time_ranges(region).items()}
        return [repr(row) for row in source.read(region, starts, None).to_pylist()]

    rows = read(has_few_new_rows=True)
    assert any("readings" in sql for sql in input_queries) == needs_query
    assert rows == read(has_few_new_rows=False) != []


@pytest.mark.parametrize("count", [0, 1, 1000, 1001])
def test_few_and_many_rows_get_the_key_and_the_hash_that_earlier_releases_stored(count: int) -> None:
    row = {"device": 'é"', "ts": datetime(2026, 1, 1, tzinfo=UTC), "value": 1.5, "text": None}
    rows = pa.Table.from_pylist([row] * 1001).slice(0, count)

    for _ in range(2):
        labelled = label_rows(rows, ["device", "value"], "ts", [])
        assert labelled[KEY] == pa.chunked_array([['["é\\"",1.5]'] * count], pa.string())
        assert labelled[HASH] == pa.chunked_array([[4412729057524014723] * count], pa.int64())
        close_cached_databases()  # The parsed statement outlives the instance.
