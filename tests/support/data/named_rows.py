"""Rows for tests in which only the names of readings and streams matter."""

from datetime import UTC, datetime

import pyarrow as pa

from lake.tables.schema import READINGS, READINGS_TEXT


def readings_named(*names: str) -> pa.Table:
    """Return one row of `readings` for each name."""
    return _rows(READINGS, names, 1.0)


def texts_named(*names: str) -> pa.Table:
    """Return one row of `readings_text` for each name."""
    return _rows(READINGS_TEXT, names, "on")


def stream_rows() -> pa.Table:
    """Return one row of another stream, as the default job writes it."""
    return readings_named("").drop_columns(["name"])


def _rows(schema: pa.Schema, names: tuple[str, ...], value: object) -> pa.Table:
    now = datetime.now(UTC)
    common = dict.fromkeys(schema.names) | {"ts": now, "received_at": now, "device": "a", "epoch": 1, "seq": 1}
    rows = [common | {"row": row, "name": name, "value": value} for row, name in enumerate(names)]
    return pa.Table.from_pylist(rows, schema)
