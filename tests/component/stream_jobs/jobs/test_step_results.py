"""Tests that the table of a step without state does not depend on how its rows are split into batches."""

import random
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from typing import Any

import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.compute as pc
import pytest

from edgewater import Job
from edgewater.testing import JobKit

START = datetime(2026, 1, 1, tzinfo=UTC)
FACTORS = {"a": 1.5, "b": 1.5, "c": 2.0}
COLUMNS = {"ts": "timestamp", "name": "dictionary", "value": "float64", "pulses": "int64", "open": "bool"}
ROWS = 8

Row = dict[str, Any]


def in_pandas(compute: Callable[[pd.DataFrame], Any], **options: Any) -> Callable[[pa.Table], Any]:
    return lambda rows: rows.to_pandas(**options).assign(out=compute)[["ts", "out"]]


def pivot(rows: pa.Table) -> Any:
    return rows.to_pandas().pivot(index="ts", columns="name", values="value").rename(columns={"flow": "out"})


def join_parts(rows: pa.Table) -> Any:
    yield pa.table({"ts": rows["ts"][:1], "out": pc.dictionary_encode(rows["device"][:1])})
    yield pd.DataFrame({"ts": rows["ts"][1:].to_pylist(), "out": rows["device"][1:].to_pylist()})


def list_high_rows(rows: pa.Table) -> list[Row]:
    return [{"ts": row["ts"], "out": row["device"]} for row in rows.to_pylist() if row["pulses"] == 2]


def build_arrow_columns(rows: pa.Table) -> Any:
    high = list_high_rows(rows)
    return pa.table({name: [row[name] for row in high] for name in ("ts", "out")})


def build_pandas_columns(rows: pa.Table) -> Any:
    high = list_high_rows(rows)
    return pd.DataFrame({"ts": pd.to_datetime([row["ts"] for row in high]), "out": [row["out"] for row in high]})


def for_c(value: Any) -> Callable[[Row], Any]:
    return lambda row: value if row["device"] == "c" else None


def get_high_device(row: Row) -> Any:
    return row["device"] if row["pulses"] == 2 else None


CASES: dict[str, tuple[Callable[[pa.Table], Any], Callable[[Row], Any]]] = {
    "factor by device": (
        in_pandas(lambda frame: frame["device"].map(FACTORS) * 2),
        lambda row: FACTORS[row["device"]] * 2,
    ),
    "joined names": (in_pandas(lambda frame: frame["device"] + frame["name"]), lambda row: row["device"] + row["name"]),
    "text or NaN": (in_pandas(lambda frame: frame["device"].map({"c": "cellar"})), for_c("cellar")),
    "boolean or NaN": (in_pandas(lambda frame: frame["device"].map({"c": True})), for_c(True)),
    "number or NaN": (
        in_pandas(lambda frame: frame["device"].map(lambda name: 0.5 if name == "c" else None)),
        for_c(0.5),
    ),
    "time or NaT": (
        in_pandas(lambda frame: pd.to_datetime(frame["device"].map({"c": START.isoformat()}))),
        for_c(START),
    ),
    "category or NaN": (in_pandas(lambda frame: frame["device"].map({"c": "x"}).astype("category")), for_c("x")),
    "integers with nulls": (
        lambda rows: rows.to_pandas().assign(out=lambda frame: frame["open"])[["ts", "pulses", "out"]],
        lambda row: row["open"],
    ),
    "Arrow types in pandas": (
        in_pandas(lambda frame: frame["pulses"], types_mapper=pd.ArrowDtype),
        lambda row: row["pulses"],
    ),
    "column that a batch lacks": (pivot, lambda row: row["value"] if row["name"] == "flow" else None),
    "index of groups": (
        lambda rows: rows.to_pandas().groupby(["ts", "device"], observed=False).agg(out=("value", "max")),
        lambda row: row["value"],
    ),
    "empty pandas": (build_pandas_columns, get_high_device),
    "empty Arrow": (build_arrow_columns, get_high_device),
    "empty Polars": (lambda rows: pl.DataFrame(list_high_rows(rows)), get_high_device),
    "Polars text": (
        lambda rows: pl.DataFrame(rows).select("ts", out=pl.col("device").str.to_uppercase()),
        lambda row: row["device"].upper(),
    ),
    "Arrow text": (
        lambda rows: pa.table({"ts": rows["ts"], "out": pc.utf8_upper(rows["name"])}),
        lambda row: row["name"].upper(),
    ),
    "whole floats in dicts": (
        lambda rows: [{"ts": row["ts"], "out": 0.5 if row["device"] == "c" else 1} for row in rows.to_pylist()],
        lambda row: 0.5 if row["device"] == "c" else 1.0,
    ),
    "several parts": (join_parts, lambda row: row["device"]),
}
"""A step, and the value of `out` that it computes for one row."""


def generate_rows(generator: random.Random) -> list[Row]:
    devices = ["a", "b", "c", *generator.choices("abc", k=ROWS - 3)]
    pulses = [None, 1, 2, *generator.choices([None, 1, 2], k=ROWS - 3)]
    generator.shuffle(devices)
    generator.shuffle(pulses)
    return [
        {
            "ts": START + timedelta(seconds=index),
            "device": devices[index],
            "name": "flow" if index % 3 else "level",
            "value": generator.choice([1.0, 2.5]),
            "pulses": pulses[index],
            "open": generator.choice([None, True, False]),
        }
        for index in range(ROWS)
    ]


def run_in_batches(step: Callable[[pa.Table], Any], rows: list[Row], cuts: list[int]) -> pa.Table:
    job = Job("j", streams={"meters": COLUMNS})
    job.step(stream="meters", table="out")(step)
    kit = JobKit(job)
    for start, stop in pairwise([0, *cuts, len(rows)]):
        kit.feed("meters", pa.Table.from_pylist(rows).slice(start, stop - start))
    assert [letter.reason for letter in kit.dead_letters] == []
    return kit.tables["out"].select(sorted(kit.tables["out"].column_names))


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.extended) for seed in range(1, 6))])
@pytest.mark.parametrize("case", CASES)
def test_any_split_into_batches_gives_the_same_table(case: str, seed: int) -> None:
    step, compute = CASES[case]
    generator = random.Random(seed)
    rows = generate_rows(generator)

    whole = run_in_batches(step, rows, [])
    expected = [(row["ts"], compute(row)) for row in rows if compute(row) is not None]
    assert [(row["ts"], row["out"]) for row in whole.to_pylist() if row["out"] is not None] == expected
    if "pulses" in whole.column_names:
        assert whole["pulses"].type == pa.int64()

    for cuts in ([*range(1, ROWS)], sorted(generator.sample(range(1, ROWS), 3))):
        assert run_in_batches(step, rows, cuts) == whole, cuts


def test_column_that_appears_in_a_later_batch_is_not_a_difference_between_cuts() -> None:
    job = Job("j")
    job.step(stream="readings", table="out")(
        lambda rows: rows.to_pandas().assign(name=lambda frame: frame["name"].map({"t": "temp"}))[["name", "value"]]
    )
    JobKit(job).assert_any_cut("readings", [{"name": "x", "value": 1.0}, {"name": "t", "value": 2.0}])
