"""Tests of the list of tables and views."""

import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pyarrow as pa
import pytest

import lake
from lake.query.errors import QueryCancelledError, QueryTimeoutError
from lake.query.limits import QueryLimits
from lake.snapshot import unwrap_snapshot
from lake.views.table_listing import list_tables
from stream_jobs.engine.registration import register_job
from tests.support.data.catalog_lake import TABLES, VIEWS, fill_catalog_lake
from tests.support.data.lake_rows import readings
from tests.support.data.registered_jobs import HOURLY, build_job, refresh


@pytest.fixture
def here(tmp_path: Path) -> Iterator[lake.Lake]:
    with lake.open(tmp_path, create=True) as opened:
        yield opened


def list_columns(here: lake.Lake) -> dict[str, list[str]]:
    return {table.name: table.schema.names for table in list_tables(unwrap_snapshot(here.snapshot()))}


def test_every_listed_table_has_the_schema_of_its_query(here: lake.Lake) -> None:
    fill_catalog_lake(here)
    tables = list_tables(unwrap_snapshot(here.snapshot()))
    assert [table.name for table in tables if table.is_view] == VIEWS
    assert [table.name for table in tables if not table.is_view] == TABLES
    assert [table.name for table in tables if table.is_internal] == ["job_catalog", "job_tables"]
    register_job(here._commits, build_job("other", hourly=HOURLY))
    assert list_columns(here)["hourly"] == ["device", "start", "total"]
    refresh(here._commits)
    for table in list_tables(unwrap_snapshot(here.snapshot())):
        assert table.schema == here.query(f"FROM {table.name}").arrow().schema, table.name


def test_views_follow_new_readings_and_changed_definitions(here: lake.Lake) -> None:
    assert list_columns(here)["wide"] == ["device", "ts"]
    register_job(here._commits, build_job(kind="view", mine="SELECT * EXCLUDE (ts) FROM wide"))
    assert list_columns(here)["mine"] == ["device"]
    here._commits.write({"readings": readings(1, names=["level"])}, [])
    assert list_columns(here)["mine"] == ["device", "level"]
    register_job(here._commits, build_job(kind="view", mine="SELECT ts FROM wide"))
    assert list_columns(here)["mine"] == ["ts"]


def test_table_hides_the_built_in_view_of_its_name(here: lake.Lake) -> None:
    here._commits.write({"wide": pa.table({"width": [1]})}, [])
    assert [(t.schema.names, t.is_view) for t in list_tables(unwrap_snapshot(here.snapshot())) if t.name == "wide"] == [
        (["width"], False)
    ]


def test_unreadable_view_is_listed_with_its_reason(here: lake.Lake) -> None:
    here._commits.write(
        {"job_tables": pa.table({"name": ["old"], "query": ["FROM gone"], "job": ["a"], "reads": [""]})}, []
    )
    (table,) = [table for table in list_tables(unwrap_snapshot(here.snapshot())) if table.error]
    assert (table.name, table.schema.names) == ("old", [])
    assert "gone" in table.error


def test_cancelled_listing_raises_instead_of_listing_views_as_unreadable(here: lake.Lake) -> None:
    here._commits.write({"not_listed_before": pa.table({"id": [1]})}, [])
    cancel = threading.Event()
    cancel.set()
    with pytest.raises(QueryCancelledError):
        list_tables(unwrap_snapshot(here.snapshot()), QueryLimits(cancel=cancel))


def test_views_share_a_time_limit_that_has_already_started(here: lake.Lake) -> None:
    here._commits.write({"never_listed": pa.table({"id": [1]})}, [])
    with pytest.raises(QueryTimeoutError, match="took longer than 30 s"):
        list_tables(unwrap_snapshot(here.snapshot()), QueryLimits(30, started_s=time.monotonic() - 30))
