"""Tests that a declared stream is an empty table until its first rows, which are stored as if it had none."""

import pyarrow as pa
import pytest

import edgewater
from edgewater.system.clock import ManualClock
from edgewater.testing import JobKit
from lake.commits import open_commits
from lake.names.checker import check_names
from lake.names.references import Kind, Reference
from lake.refresh.placeholders import is_placeholder
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sources.reader import read_stored_sources
from stream_jobs.engine.sql_engine import SqlEngine
from stream_jobs.hosting.mapped_streams import MappedStreamWatch
from stream_jobs.jobs.declared_streams import build_stream_schema
from stream_jobs.jobs.job import Job
from tests.support.data.lake_rows import START_US, readings
from tests.support.data.registered_jobs import HOURLY, build_job

UNATTENDED = "SELECT r.ts, r.device FROM readings r LEFT JOIN visits v USING (device) WHERE v.reason IS NULL"


@pytest.fixture
def lake(tmp_path):
    with open_commits(tmp_path / "lake", create=True) as commits:
        yield commits


@pytest.fixture
def declare(lake, tmp_path):
    file = tmp_path / "edgewater.toml"
    watch = MappedStreamWatch(lake, file)

    def save(columns, stream="visits"):
        keys = f'name = "visits"\ntopic = "visits/+"\ndevice = "{{1}}"\nstream = "{stream}"\ncolumns = {{ {columns} }}'
        file.write_text(f"[[mappings]]\n{keys}\n")
        watch.check()

    return save


def build_visit(device, reason, kind):
    row = {"ts": START_US, "device": device, "reason": reason, "received_at": START_US, "seq": 1}
    return pa.Table.from_pylist([row], build_stream_schema({"reason": kind}))


def get_types(lake):
    return {column.name: column.type for column in lake.snapshot().columns("visits")}


def count_stored(lake, table):
    engine = SqlEngine(lake, ManualClock(START_US), self_check=False)
    while engine.step():
        continue
    return lake.snapshot(merged=False).rows(table)


@pytest.mark.parametrize(("reason", "kind"), [("repair", "string"), (7, "int64")])
def test_stored_join_has_results_before_the_first_row_of_a_stream_and_follows_that_row(lake, declare, reason, kind):
    rows = readings(4)
    lake.write({"readings": rows})
    register_job(lake, build_job("plant", "stored", unattended=UNATTENDED))
    declare('reason = "string"')
    assert count_stored(lake, "unattended") == rows.num_rows

    devices = rows["device"].to_pylist()
    lake.write({"visits": build_visit(devices[0], reason, kind)})
    assert lake.snapshot().query("SELECT reason FROM visits").arrow().to_pylist() == [{"reason": reason}]
    assert count_stored(lake, "unattended") == rows.num_rows - devices.count(devices[0])


def test_edited_mapping_changes_the_columns_only_until_the_first_row(lake, declare):
    declare('reason = "int64"')
    declare('reason = "string"')
    assert get_types(lake)["reason"] == "string"

    before = lake.progress().transaction
    declare('reason =  "string"')
    assert lake.progress().transaction == before

    lake.write({"visits": build_visit("a", "repair", "string")})
    declare('reason = "bool"')
    assert get_types(lake)["reason"] == "string"
    assert lake.snapshot().rows("visits") == 1


@pytest.mark.parametrize("kind", ["view", "stored"])
def test_empty_stream_does_not_keep_its_name_from_a_job(lake, declare, kind):
    lake.write({"readings": readings(4)})
    declare('reason = "string"')
    assert is_placeholder(lake.snapshot(), "visits")

    register_job(lake, build_job("plant", kind, visits=HOURLY))
    declare('reason = "bool"')
    assert lake.snapshot().query("FROM visits").arrow().num_rows == lake.snapshot().query(HOURLY).arrow().num_rows > 0


def test_users_rows_replace_the_columns_of_an_empty_stream(lake, declare):
    declare('reason = "string"')
    with edgewater.open(lake.location) as users, users.transaction() as change:
        change.append("visits", [{"reason": 7}])
    assert lake.snapshot().query("FROM visits").arrow().to_pylist() == [{"reason": 7}]


def test_empty_stream_does_not_hide_a_builtin_view(lake, declare):
    declare('reason = "string"', stream="devices")
    assert "devices" not in lake.snapshot().tables


def test_empty_stream_does_not_make_other_names_look_wrong(lake, declare):
    declare('reason = "string"')
    assert check_names(lake.snapshot(), [Reference("a rule", Kind.READING, "heat")]) == []


def test_stream_that_a_job_declares_is_empty_until_it_is_fed():
    job = Job("plant", streams={"visits": {"reason": "string"}})
    job.sql("unattended", UNATTENDED, stored=True)
    kit = JobKit(job)
    kit.feed("readings", [{"name": "heat", "value": 120.0}])
    assert kit.tables["unattended"].num_rows == 1

    kit.feed("visits", [{"reason": "repair"}])
    assert kit.tables["unattended"].num_rows == 0


SHOP = """
[project]
[[mappings]]
name = "payments"
kafka = "payments"
stream = "payments"
columns = { amount = "float64", method = "string" }
"""


def test_watch_registers_the_kafka_mappings_and_ends_those_that_are_removed(lake, tmp_path):
    file = tmp_path / "edgewater.toml"
    file.write_text(f'[mapping]\nsite = "north"\n{SHOP}')
    MappedStreamWatch(lake, file).check()
    [source] = read_stored_sources(lake.snapshot()).sources
    assert (source.site, source.mapping, source.stream, source.is_ended) == ("north", "payments", "payments", False)

    file.write_text("")
    MappedStreamWatch(lake, file).check()
    assert [source.is_ended for source in read_stored_sources(lake.snapshot()).sources] == [True]


def test_kit_has_the_streams_and_columns_that_the_mappings_declare(tmp_path, monkeypatch):
    (tmp_path / "edgewater.toml").write_text(SHOP)
    monkeypatch.chdir(tmp_path)
    job = Job("shop")
    join = "LEFT JOIN payments p ON p.device = o.device AND p.ts BETWEEN o.ts AND o.ts + INTERVAL '15 min'"
    job.sql("paid", f"SELECT o.ts, p.amount, p.method FROM orders o {join}", final="15 min")
    kit = JobKit(job)
    kit.feed("orders", [{"total": 5.0}])
    assert kit.tables["paid"].select(["amount", "method"]).to_pylist() == [{"amount": None, "method": None}]

    kit.feed("payments", [{"amount": 5}])
    assert kit.tables["paid"].select(["amount", "method"]).to_pylist() == [{"amount": 5.0, "method": None}]
    assert kit.tables["paid"]["amount"].type == pa.float64()
