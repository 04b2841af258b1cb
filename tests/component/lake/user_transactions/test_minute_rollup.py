"""Tests that `readings_1m` equals a recomputation from `readings` after user transactions."""

import math
import random
from collections.abc import Iterator
from pathlib import Path

import pyarrow as pa
import pytest

import lake
from lake.tables.aggregate import partials_from
from lake.tables.schema import READINGS
from tests.support.data.lake_rows import START_US, readings
from tests.support.data.minutes import (
    assert_minutes_match_readings,
    ingest,
    list_minutes,
    open_lake_with_expired_readings,
)

_MINUTE_US = 60_000_000


@pytest.fixture
def here(tmp_path: Path) -> Iterator[lake.Lake]:
    with lake.open(tmp_path / "lake", create=True) as here:
        yield here


def _random_readings(rng: random.Random, seq: int) -> pa.Table:
    """Return readings that crowd a few minutes, also around 1970, with NaNs, nulls and unset clocks."""
    rows = [
        {
            "ts": rng.choice([START_US, START_US, 0, 1 << 58]) + rng.randrange(-8, 8) * _MINUTE_US // 4,
            "name": rng.choice(["a", "a", 'b"\n', None]),
            "value": rng.choice([*range(10), math.nan, None]),
            "device": rng.choice(["pi4", "pi4", "pi5", None]),
            "epoch": 1,
            "seq": seq,
            "row": row,
            "unset_clock": rng.choice([None] * 9 + ["boot"]),
        }
        for row in range(60)
    ]
    return pa.Table.from_pylist(rows, READINGS)


def _random_condition(rng: random.Random) -> tuple[str, list[object]]:
    return rng.choice(
        [
            ("value = ?", [rng.randrange(10)]),
            ("device = ? AND value > ?", ["pi4", rng.randrange(10)]),
            ('"row" % 7 = 3 -- a comment', []),
            (f"ts < make_timestamptz({rng.choice([0, START_US]) - 20_000_000}) AND name = 'a'", []),
            ("unset_clock IS NOT NULL OR isnan(value)", []),
        ]
    )


def test_minutes_equal_a_recomputation_after_random_transactions(here: lake.Lake, seed: int) -> None:
    rng = random.Random(seed)
    seqs = iter(range(1000))
    for _ in range(10):
        ingest(here, _random_readings(rng, next(seqs)))
        with here.transaction() as change:
            for action in rng.choices(["append", "delete", "overwrite", "replace", "ingest"], [3, 6, 4, 1, 3], k=3):
                rows = _random_readings(rng, next(seqs))
                if action == "append":
                    change.append("readings", rows)
                elif action == "delete":
                    change.delete("readings", *_random_condition(rng))
                elif action == "ingest":
                    ingest(here, rows)
                else:
                    change.overwrite("readings", rows, *(_random_condition(rng) if action == "overwrite" else ()))
        assert_minutes_match_readings(here)


def test_append_creates_the_minutes(here: lake.Lake) -> None:
    with here.transaction() as change:
        change.append("readings", readings(10).select(["ts", "device", "name", "value"]))
    assert here.query("SELECT name, sum FROM readings_1m ORDER BY name").dicts() == [
        {"name": "a", "sum": 20.0},
        {"name": "b", "sum": 25.0},
    ]


def test_readings_ingested_during_a_correction_are_counted_once(here: lake.Lake) -> None:
    ingest(here, readings(10))
    with here.transaction() as change:
        rows = change.query("SELECT * REPLACE (value + 100 AS value) FROM readings WHERE value < 4").arrow()
        change.overwrite("readings", rows, "value < 4")
        ingest(here, readings(6, seq=2))
    assert change.removed == {"readings": 4}
    assert here.snapshot().rows("readings") == 16
    assert_minutes_match_readings(here)


def test_concurrent_deletes_from_different_files_of_one_minute_both_count(here: lake.Lake) -> None:
    for seq in (1, 2, 3):
        ingest(here, readings(4, seq=seq))
    with here.transaction() as first:
        first.delete("readings", "seq = 1")
        here.transact(lambda second: second.delete("readings", "seq = 2"))
    assert here.snapshot().rows("readings") == 4
    assert_minutes_match_readings(here)


def test_transaction_that_writes_the_minutes_itself_gets_no_others(here: lake.Lake) -> None:
    with here.transaction() as change:
        change.append("readings", readings(10))
        change.append("readings_1m", partials_from(readings(10)))
    assert_minutes_match_readings(here)


def test_rebuild_reads_and_rewrites_only_the_files_of_the_affected_minutes(here: lake.Lake) -> None:
    def ingest_hour(hour: int) -> None:
        rows = readings(4, seq=hour)
        times = pa.array([START_US + hour * 60 * _MINUTE_US] * 4, READINGS.field("ts").type)
        ingest(here, rows.set_column(0, "ts", times))

    ingest_hour(2)
    unrelated = {
        Path(file): Path(file).read_bytes()
        for table in ("readings", "readings_1m")
        for file in here.snapshot().files(table)
    }
    ingest_hour(1)
    ingest_hour(3)
    for file in unrelated:
        file.write_bytes(b"reading this file fails")
    with here.transaction() as change:
        change.delete("readings", "seq IN (1, 3) AND value = 0")
    for file, content in unrelated.items():
        file.write_bytes(content)
    assert change.removed == {"readings": 2}
    assert_minutes_match_readings(here)


def test_minutes_that_start_before_the_retention_cutoff_stay(tmp_path: Path) -> None:
    with open_lake_with_expired_readings(tmp_path) as here:
        with here.transaction() as change:
            rows = change.query("SELECT * REPLACE (100.0::DOUBLE AS value) FROM readings").arrow()
            change.overwrite("readings", rows)
        assert list_minutes(here) == [(4, 1), (6, 1), (6, 1), (6, 100), (6, 100), (2, 100)]
