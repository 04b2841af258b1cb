"""A scan that is sorted in ranges has the rows and the order of one ORDER BY, locally and through the console."""

import random
import threading
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest
from pyarrow.fs import LocalFileSystem

import lake
from edgewater.errors import LimitError, RejectError, StopError
from edgewater_server.console.users import set_password
from lake.commits import open_commits
from lake.planner import scan_ranges
from lake.planner.scans import prepare_scan_ranges
from lake.query import memory_budget, query_sequence
from lake.query.errors import QueryCancelledError, QueryTimeoutError
from lake.query.limits import QueryLimits
from lake.query.query_sequence import run_sequence, stream_sequence
from lake.snapshot import unwrap_snapshot
from lake.tables.aggregate import partials_from
from lake.tables.staging import PositionUpdate
from tests.support.cases import as_extended
from tests.support.data.lake_rows import readings
from tests.support.services.served_console import PASSWORD, serve_console

START = datetime(2026, 5, 1, tzinfo=UTC)
TIME = pa.timestamp("us", tz="UTC")
DEVICES = ["", "a", "B", "it's ?", "ä", None]
TIMES = [datetime(1800, 1, 1, tzinfo=UTC), *(START + timedelta(microseconds=n) for n in range(4)), None]
RANGE_BYTES = 1500
"""At this size every row is sampled, so the ranges are the same in each run."""
ORDERS = {
    "null_keys": "device, ts, seq",
    "no_device": "ts, seq",
    "no_ts": "device, seen, seq",
    "dates": "device, day, seq",
    "numbered_devices": "device, ts, seq",
    "texts": "device, ts",
    "pictures": "device, ts",
    "spectra": "device, ts",
    "readings": "device, ts, epoch, seq, row, name",
    "readings_1m": "device, minute, name",
}


def build_tables(rng, part):
    """Return a third of the rows of each of the users' tables. The keys of all parts overlap."""
    seq = rng.sample(range(part, 120, 3), 40)
    devices = rng.choices(DEVICES, k=40)
    times = pa.array(rng.choices(TIMES, k=40), TIME)
    camera = {"device": ["gate"] * 2, "ts": pa.array([START + timedelta(hours=n) for n in (part + 3, part)], TIME)}
    return {
        "null_keys": pa.table({"device": devices, "ts": times, "seq": seq}),
        "no_device": pa.table({"ts": times, "seq": seq}),
        "no_ts": pa.table({"device": devices, "seen": times, "seq": seq}),
        "dates": pa.table({"device": devices, "day": times.cast(pa.date32()), "seq": seq}),
        "numbered_devices": pa.table({"device": rng.choices([-1, 2, 10, None], k=40), "ts": times, "seq": seq}),
        "texts": pa.table({**camera, "text": [f"{part}" * 2000, "ü" * 1000]}),
        "pictures": pa.table({**camera, "picture": [bytes(2000), rng.randbytes(2000)]}),
        "spectra": pa.table({**camera, "spectrum": [[0.0] * 250, [float(part)] * 250]}),
        "sites": pa.table({"device": devices, "seq": seq}),
    }


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    """Return a stack's folder. Its lake has several files in each table, and uncommitted readings."""
    directory = tmp_path_factory.mktemp("stack")
    rng = random.Random(1)
    with lake.open(directory / "lake", create=True) as opened:
        for part in range(3):
            batches = [readings(12, seq=9 - part, device=device, step_us=20_000_000) for device in ("pi5", "pi3")]
            rows = pa.concat_tables(batches)
            opened.commit({**build_tables(rng, part), "readings": rows, "readings_1m": partials_from(rows)})

    with open_commits(directory) as commits:
        origin = commits.read_position("readings", 0).transaction
        position = PositionUpdate(
            job="readings", partition=0, origin_transaction=origin, offset=1, topic_id="t", last_record_crc=1, state=b""
        )
        rows = pa.concat_tables([readings(6, device=device, step_us=20_000_000) for device in ("pi4", "pi3")])
        assert commits.expose_uncommitted({"readings": rows}, [position])
    return directory


@pytest.fixture(scope="module")
def local(directory):
    with lake.open(directory) as opened:
        yield opened


@pytest.fixture(scope="module")
def console(directory):
    with serve_console(directory) as served:
        yield served


@pytest.fixture(autouse=True)
def started(monkeypatch):
    """Make the ranges tiny, and return a list that gets the limits of each range that is streamed.

    A local scan that needs only one query is not streamed.
    """
    started = []
    stream_query = query_sequence.stream_query

    def record(relations, sql, parameters, limits, **keywords):
        started.append(limits)
        return stream_query(relations, sql, parameters, limits, **keywords)

    monkeypatch.setattr(scan_ranges, "RANGE_BYTES", RANGE_BYTES)
    monkeypatch.setattr(query_sequence, "stream_query", record)
    return started


def sort_at_once(local, table, **keywords):
    return local.query(f"FROM {table} ORDER BY {ORDERS[table]}", **keywords).arrow()


def prepare(local, table, limits):
    return prepare_scan_ranges(unwrap_snapshot(local.snapshot()), table, None, None, None, None, limits)


@pytest.mark.parametrize("table", ORDERS)
def test_ranges_equal_one_order_by(local, started, table):
    assert local.table(table).scan().arrow() == sort_at_once(local, table)
    assert len(started) > 2


def test_each_key_can_begin_a_range_in_any_zone(local, started, monkeypatch):
    monkeypatch.setattr(scan_ranges, "RANGE_BYTES", 1)
    monkeypatch.setattr(scan_ranges, "_SAMPLES_PER_RANGE", 1)
    zone = "Europe/Amsterdam"
    assert local.table("null_keys").scan(timezone=zone).arrow() == sort_at_once(local, "null_keys", timezone=zone)
    assert len(started) == len(local.query("SELECT DISTINCT device, ts FROM null_keys"))


@pytest.mark.parametrize("table", ["null_keys", "dates"])
def test_ranges_equal_one_order_by_if_arrow_reads_the_files_as_from_an_object_store(local, table):
    queries = []
    for (relation,), sql, parameters, limits in prepare(local, table, QueryLimits()):
        urls = [f"file://{path}" for path in relation.files]
        queries.append(([replace(relation, files=urls, filesystem=LocalFileSystem())], sql, parameters, limits))
    assert run_sequence(queries, QueryLimits()) == sort_at_once(local, table)


def test_ranges_equal_one_order_by_on_a_small_machine(local, monkeypatch):
    monkeypatch.setattr(memory_budget, "is_machine_small", lambda: True)
    assert local.table("null_keys").scan().arrow() == sort_at_once(local, "null_keys")


def test_uncommitted_rows_are_sorted_among_the_others(local):
    devices = local.table("readings").scan(["device"]).arrow()["device"].to_pylist()
    assert devices == ["pi3"] * 42 + ["pi4"] * 6 + ["pi5"] * 36


def test_ranges_keep_the_columns_and_the_filters(local, started, monkeypatch):
    monkeypatch.setattr(scan_ranges, "RANGE_BYTES", 256)
    sql = "SELECT seq FROM null_keys WHERE device = ? AND ts >= ? AND ts < ? ORDER BY ts, seq"
    arguments = ["it's ?", TIMES[0], TIMES[4]]
    assert local.table("null_keys").scan(["seq"], *arguments).arrow() == local.query(sql, arguments).arrow()
    assert len(started) > 1


def test_scan_without_rows_has_its_columns(local):
    assert local.table("null_keys").scan(device="absent").arrow() == sort_at_once(local, "null_keys").slice(0, 0)


@pytest.mark.parametrize("table", ["texts", "spectra", *as_extended("pictures")])
def test_ranges_are_sized_by_the_decoded_values_that_are_selected(local, started, table):
    local.table(table).scan(["ts"])
    assert not started

    local.table(table).scan()
    assert len(started) == 6


@pytest.mark.parametrize("name", ["sites", "wide"])
def test_view_or_table_without_a_time_is_one_query(local, name):
    assert len(prepare(local, name, QueryLimits())) == 1


def test_ranges_do_not_see_a_commit_between_them(tmp_path):
    with lake.open(tmp_path, create=True) as opened:
        opened.commit({"readings": readings(40)})
        expected = sort_at_once(opened, "readings")
        with stream_sequence(prepare(opened, "readings", QueryLimits()), 5) as result:
            batches = [next(iter(result))]
            opened.commit({"readings": readings(40, seq=2)})
            batches += result
    assert pa.Table.from_batches(batches) == expected


def test_limit_on_the_size_applies_to_all_ranges_together(local, monkeypatch):
    monkeypatch.setattr(QueryLimits, "result_bytes", 5000)
    with pytest.raises(LimitError, match="the answer's size"):
        local.table("pictures").scan()


def test_last_range_has_only_the_time_that_is_left(local):
    limits = QueryLimits(timeout_s=1000)
    *queries, (relations, sql, parameters, shared) = prepare(local, "pictures", limits)
    expired = replace(shared, started_s=shared.started_s - 1000, is_confined=True)
    with pytest.raises(QueryTimeoutError):
        run_sequence([*queries, (relations, sql, parameters, expired)], limits)


def test_cancelled_scan_never_looks_complete(local):
    limits = QueryLimits(cancel=threading.Event(), is_confined=True)
    with stream_sequence(prepare(local, "pictures", limits), 1) as result:
        next(iter(result))
        limits.cancel.set()
        with pytest.raises(QueryCancelledError):
            list(result)
        with pytest.raises(RejectError, match="no further rows"):
            list(result)


@pytest.mark.parametrize("table", ["null_keys", "readings", *as_extended("pictures", "readings_1m")])
def test_console_sorts_in_confined_ranges_with_one_deadline(local, console, started, table):
    assert console.open().table(table).scan().arrow() == sort_at_once(local, table)

    assert len(started) > 2
    (limits,) = set(started)
    assert limits.is_confined
    assert limits.started_s is not None


def test_limited_viewer_cannot_scan(directory, console, started):
    set_password(directory, "customer", PASSWORD, "look")
    table = console.open(user="customer").table("readings")
    set_password(directory, "customer", PASSWORD, devices="pi3")

    with pytest.raises(StopError, match="only view and download the data of its own devices"):
        table.scan(device="pi3")
    assert not started
