"""Readings, dashboards and pages for the tests of what the console shows."""

import time
from datetime import UTC, datetime

import pyarrow as pa

import lake
from lake.commits import open_commits
from lake.devices.registry import update_registry
from lake.tables.aggregate import partials_from
from tests.support.data.lake_rows import readings, receive_on_time


def build_points(device, name, points):
    """Return the rows for `points`, which are pairs of a Unix time and a number or a text."""
    times, values = zip(*points, strict=True)
    rows = readings(len(times), device=device, names=[name], seq=time.time_ns())
    times_us = pa.array([int(at * 1e6) for at in times], rows["ts"].type)
    rows = receive_on_time(rows.set_column(rows.column_names.index("ts"), "ts", times_us))
    is_text = isinstance(values[0], str)
    return rows.set_column(rows.column_names.index("value"), "value", pa.array(values, None if is_text else "double"))


def write_points(directory, device, name, points):
    rows = build_points(device, name, points)
    is_text = pa.types.is_string(rows["value"].type)
    with lake.open(directory / "lake", create=True) as here:
        here.commit({"readings_text": rows} if is_text else {"readings": rows, "readings_1m": partials_from(rows)})


def register(directory, entries):
    with open_commits(directory / "lake") as commits:
        update_registry(commits, entries, datetime.now(UTC))
