"""A small lake with every kind of table and every stored type, for tests of how tables and columns are listed."""

import datetime as dt

import pyarrow as pa

import lake
from stream_jobs.engine.registration import register_job
from tests.support.data.lake_rows import readings
from tests.support.data.registered_jobs import build_job

_ORDERS = pa.table(
    {
        "id": pa.array([1], pa.int64()),
        "line": pa.array([2], pa.int32()),
        "shift": pa.array([3], pa.int16()),
        "weight": pa.array([1.5], pa.float64()),
        "ratio": pa.array([0.5], pa.float32()),
        "paid": [True],
        "note": ["pg_class"],
        "scan": [b"\0"],
        "due": [dt.date(2026, 1, 2)],
        "placed": pa.array([0], pa.timestamp("us", "UTC")),
    }
)
ORDER_COLUMNS = {
    "id": "bigint",
    "line": "integer",
    "shift": "smallint",
    "weight": "double precision",
    "ratio": "real",
    "paid": "boolean",
    "note": "text",
    "scan": "bytea",
    "due": "date",
    "placed": "timestamp with time zone",
}
"""PostgreSQL's type of each column of the table `pg_orders`, whose name only looks like one of the catalog."""
TABLES = [
    "clock_corrections",
    "dead_letters",
    "job_catalog",
    "job_tables",
    "pg_orders",
    "pgxorders",
    "readings",
    "readings_1m",
    "readings_text",
    "skipped",
]
VIEWS = ["device_readings", "devices", "latest", "readings_1h", "readings_all", "totals", "wide"]


def fill_catalog_lake(data_lake: lake.Lake) -> None:
    """Write TABLES and define VIEWS. `pgxorders` matches the pattern `pg_orders` unless the underscore is escaped."""
    tables = {"readings": readings(4, names=("temperature", "Flow Rate")), "pg_orders": _ORDERS}
    data_lake._commits.write(tables | {"pgxorders": _ORDERS.select(["id"])}, [])
    totals = "SELECT device, sum(seq) AS total, avg(value)::DECIMAL(9, 2) AS mean FROM readings GROUP BY device"
    register_job(data_lake._commits, build_job(kind="view", totals=totals))
