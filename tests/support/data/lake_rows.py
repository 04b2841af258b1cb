"""Sample readings for lake tests."""

from collections.abc import Sequence
from pathlib import Path

import pyarrow as pa

import lake
from lake.tables.schema import READINGS

START_US = 1_790_000_000_000_000


def readings(
    count: int,
    *,
    seq: int = 1,
    device: str = "pi4",
    names: Sequence[str] = ("a", "b"),
    step_us: int = 1_000_000,
    values: Sequence[float | None] | None = None,
) -> pa.Table:
    """Return one batch of `count` readings that cycle through `names`. Row i has the value i by default."""
    return pa.table(
        {
            "ts": pa.array([START_US + i * step_us for i in range(count)], pa.timestamp("us", tz="UTC")),
            "name": pa.array([names[i % len(names)] for i in range(count)]).dictionary_encode(),
            "value": pa.array([float(i) for i in range(count)] if values is None else values, pa.float64()),
            "device": pa.array([device] * count, pa.string()).dictionary_encode(),
            "epoch": pa.array([1] * count, pa.int64()),
            "seq": pa.array([seq] * count, pa.int64()),
            "row": pa.array(range(count), pa.int32()),
            "function": pa.array(["host"] * count, pa.string()).dictionary_encode(),
            "function_version": pa.array(["0" * 16] * count, pa.string()).dictionary_encode(),
            "received_at": pa.array([START_US] * count, pa.timestamp("us", tz="UTC")),
            "trace": pa.nulls(count, pa.string()),
            "unset_clock": pa.nulls(count, pa.string()),
        }
    ).select(READINGS.names)


def receive_on_time(rows: pa.Table) -> pa.Table:
    """Let each row arrive at its `ts`. Those of `readings()` all arrive at START_US, so most are from the future."""
    return rows.set_column(rows.column_names.index("received_at"), "received_at", rows["ts"])


def landed_rows(directory: str | Path) -> int:
    """Return the number of readings in the latest snapshot. It uses file statistics, so it is cheap to poll."""
    with lake.open(directory) as data_lake:
        return data_lake.snapshot().rows("readings")
