"""Write readings as a worker does, and compare `readings_1m` with an independent recomputation."""

from contextlib import closing
from pathlib import Path

import pyarrow as pa

import lake
from edgewater.system.clock import ManualClock
from lake.tables.aggregate import partials_from
from lake.tables.schema import READINGS_TEXT
from tests.support.data.lake_rows import START_US, readings
from tests.support.oracle.answers import describe_difference, to_answer
from tests.support.oracle.reference import Reference


def ingest(data_lake: lake.Lake, rows: pa.Table) -> None:
    """Commit readings together with their partial rows."""
    data_lake.commit({"readings": rows, "readings_1m": partials_from(rows)})


def assert_minutes_match_readings(data_lake: lake.Lake) -> None:
    snapshot = data_lake.snapshot()
    rows = snapshot.scan("readings")
    with closing(Reference()) as reference:
        reference.append("aggregated", rows)
        reference.append("readings", rows.slice(0, 0))
        reference.append("readings_text", READINGS_TEXT.empty_table())
        reference.refresh_views()
        assert describe_difference(to_answer(snapshot.scan("readings_1m")), reference.query("FROM readings_1m")) is None


def open_lake_with_expired_readings(folder: Path) -> lake.Lake:
    """Return a lake with a reading of 1 every 10 s for 300 s from START_US, of which the first 125 s have expired.

    Minutes start at 40 s, 100 s and so on, so the third minute has lost half of its readings.
    """
    data_lake = lake.open(folder, create=True, clock=ManualClock(START_US + 3725 * 1_000_000))
    rows = readings(30, names=["a"], step_us=10_000_000, values=[1.0] * 30)
    ingest(data_lake, rows.slice(0, 13))
    ingest(data_lake, rows.slice(13))
    data_lake.maintain({"readings": 3600})
    assert data_lake.snapshot().rows("readings") == 17
    return data_lake


def list_minutes(data_lake: lake.Lake) -> list[tuple[int, float]]:
    """Return the count and the mean of each minute, in order."""
    return [(row["count"], row["mean"]) for row in data_lake.query("FROM readings_1m ORDER BY minute").dicts()]
