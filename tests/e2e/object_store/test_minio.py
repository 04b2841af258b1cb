"""Test a lake on MinIO: the number of requests, finding it from a stack's directory, and errors of the settings."""

import json
import os
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import boto3
import pyarrow as pa
import pytest
from deltalake import DeltaTable

import edgewater
from edgewater.system.clock import ManualClock
from edgewater_server.stack.lake_connection import check_lake
from edgewater_server.status.reader import LakeStatsReader
from lake.commits import Commits, open_commits
from lake.compaction.compaction_plan import FILES_MIN
from lake.maintenance.scheduler import Maintenance
from lake.stores import paths
from lake.stores.object_store import ObjectStorage
from lake.stores.object_store_url import StoreAddress
from lake.stores.polling import INTERVAL_MAX_S
from lake.tables.staging import PositionUpdate
from tests.support import processes
from tests.support.data.lake_rows import readings
from tests.support.faults.fault_proxy import FaultProxy, Faults
from tests.support.faults.lake_keeper import run_maintenance
from tests.support.forked import run
from tests.support.ports import free_port
from tests.support.services.minio_server import Minio
from tests.support.services.moto_server import KEY_ID, SECRET


@pytest.fixture
def proxy(minio: Minio, monkeypatch: pytest.MonkeyPatch) -> Iterator[FaultProxy]:
    with FaultProxy(minio.port, Faults(0)) as server:
        for name, value in (minio.environment() | {"AWS_ENDPOINT_URL": server.endpoint}).items():
            monkeypatch.setenv(name, value)
        yield server


@pytest.fixture
def url(minio: Minio, proxy: FaultProxy) -> str:
    minio.make_bucket(bucket := paths.new_id())
    return f"s3://{bucket}/lake"


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def open_on(url: str, clock: ManualClock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[str], Commits]:
    """Return a function that opens the lake as a service on the named machine would."""

    def open_handle(machine: str) -> Commits:
        (tmp_path / machine).mkdir(exist_ok=True)
        monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / machine))
        return open_commits(url, create=True, clock=clock, polls=True)

    return open_handle


def count(proxy: FaultProxy, action: Callable[[], object]) -> int:
    before = len(proxy.requests)
    action()
    return len(proxy.requests) - before


def advance(origin: int, offset: int) -> list[PositionUpdate]:
    return [
        PositionUpdate(
            job="job",
            partition=0,
            origin_transaction=origin,
            offset=offset,
            topic_id="topic",
            last_record_crc=None,
            state=b"",
        )
    ]


@pytest.mark.extended
def test_requests_of_an_idle_worker_and_reader_do_not_grow(
    open_on: Callable[[str], Commits], clock: ManualClock, proxy: FaultProxy
) -> None:
    worker, reader = open_on("a"), open_on("b")
    worker.write({"readings": readings(10)})
    maintenance = Maintenance(worker)

    def stay_idle(minutes: int) -> None:
        for _ in range(minutes * 12):
            clock.advance(5)
            worker.publish()
            worker.list_positions()
            worker.snapshot(held=False)
            maintenance.step()
            reader.snapshot()

    stay_idle(6)  # The columns of `wide` are recorded once more, five minutes after the write.
    total = count(proxy, lambda: stay_idle(20))
    # A worker learns of the damage that other processes have found by one listing every ten minutes.
    report_listings = sum("damaged%2Freports" in request for request in proxy.requests[-total:])
    assert report_listings == 2
    assert total - report_listings <= 73


@pytest.mark.extended
def test_requests_of_a_transaction_with_its_reader_and_maintenance_do_not_grow(
    open_on: Callable[[str], Commits], clock: ManualClock, proxy: FaultProxy, url: str
) -> None:
    writer, worker = open_on("a"), open_on("a")
    maintenance = Maintenance(worker)
    written = 0

    def work(transactions: int) -> None:
        nonlocal written
        for _ in range(transactions):
            clock.advance(30)
            writer.write({"numbers": pa.table({"n": [written]})})
            writer.close()
            written += 1
            run_maintenance(maintenance)
            worker.close()
            for _ in range(3):
                assert len(writer.snapshot(held=False).query("FROM numbers")) == written

    work(2)
    assert count(proxy, lambda: work(6 * FILES_MIN)) <= 6 * FILES_MIN * 33
    assert maintenance.report.merges >= 5
    # deltalake reads what was written from the cached copies of the Delta log: versions and checkpoints.
    table = DeltaTable(f"{url}/tables/numbers", storage_options=writer.storage.options())
    assert sorted(table.to_pyarrow_table()["n"].to_pylist()) == list(range(written))
    assert writer.examine(deep=True).findings == []


@pytest.mark.extended
@pytest.mark.parametrize(("refused", "deletes"), [(0.0, 0), (1.0, 3)])
def test_many_objects_are_deleted_singly_only_if_the_store_refuses_one_request(
    url: str, proxy: FaultProxy, refused: float, deletes: int
) -> None:
    storage = ObjectStorage(StoreAddress.parse(url, os.environ))
    for name in "abc":
        storage.create(f"t/{name}", b"x", "test")
    proxy.faults = Faults(0, only="POST", refused=refused, refusal=(400, "InvalidRequest"))
    storage.delete_many(["t/a", "t/b", "t/missing"])
    assert storage.list("t") == ["c"]
    assert sum(request.startswith("DELETE") for request in proxy.requests) == deletes


@pytest.mark.extended
def test_requests_for_uncommitted_rows_do_not_grow(open_on: Callable[[str], Commits], proxy: FaultProxy) -> None:
    worker, reader = open_on("a"), open_on("a")
    origin = worker.write({"readings": readings(1)}, advance(0, 1))

    def expose(rows: int) -> None:
        assert worker.expose_uncommitted({"readings": readings(rows, seq=1)}, advance(origin, 1 + rows))
        assert [reader.snapshot().rows("readings") for _ in range(2)] == [1 + rows] * 2

    expose(1)
    assert count(proxy, lambda: expose(2)) == 4  # PUT and DELETE, LIST and GET


def test_reader_on_another_machine_loses_no_uncommitted_row_when_it_is_committed(
    open_on: Callable[[str], Commits], clock: ManualClock
) -> None:
    worker, reader = open_on("a"), open_on("b")
    origin = worker.write({"readings": readings(1)}, advance(0, 1))
    assert worker.expose_uncommitted({"readings": readings(2, seq=1)}, advance(origin, 2))
    assert reader.snapshot().rows("readings") == 3
    clock.advance(INTERVAL_MAX_S)
    reader.catch_up()  # Now the rows are due to be polled, and the transaction log is not.
    origin = worker.write({"readings": readings(2, seq=1)}, advance(origin, 2))
    assert worker.expose_uncommitted({"readings": readings(4, seq=2)}, advance(origin, 3))
    assert reader.snapshot().rows("readings") == 7


@pytest.mark.extended
def test_reported_offsets_make_a_reader_on_another_machine_look_at_once(
    open_on: Callable[[str], Commits], proxy: FaultProxy
) -> None:
    worker, reader = open_on("a"), open_on("b")
    reader.snapshot()
    origin = worker.write({"readings": readings(1)}, advance(0, 1))
    assert reader.snapshot().transaction == 0
    reader.expect_offsets("job", {0: 1})
    assert reader.snapshot().rows("readings") == 1
    assert worker.expose_uncommitted({"readings": readings(2, seq=1)}, advance(origin, 2))
    reader.expect_offsets("job", {0: 2})
    assert reader.snapshot().rows("readings") == 3
    reader.expect_offsets("job", {0: 99})
    assert count(proxy, lambda: reader.expect_offsets("job", {0: 99})) == 0


@pytest.mark.extended
def test_open_overview_makes_no_requests_between_polls(url: str, proxy: FaultProxy) -> None:
    with edgewater.open(url, create=True) as lake:
        number = lake.commit({"readings": readings(1)})
    read_stats = LakeStatsReader(url)
    stats = read_stats()
    assert stats["transaction"] == number
    assert stats["transaction_at"] is not None
    assert count(proxy, read_stats) == 0


def test_commands_find_the_lake_that_the_stack_reported(url: str, tmp_path: Path) -> None:
    with edgewater.open(url, create=True) as lake:
        lake.commit({"readings": readings(6)})
    (tmp_path / "run").mkdir()
    (tmp_path / "run" / "up.json").write_text(json.dumps({"lake": url}))
    (job := tmp_path / "keyed.py").write_text(
        'from edgewater import Job\n\njob = Job("keyed")\n'
        'job.step(stream="readings", table="keyed", key="device")(lambda row, state: {"value": row["value"]})\n'
    )
    assert edgewater.open(tmp_path).location == url
    for words in (
        ("query", "FROM readings"),
        ("lake", "tables"),
        ("lake", "status"),
        ("dead-letters", "list"),
        ("devices", "set", "pi4", "site=north"),
        ("alarms", "list"),
        ("jobs", "check", job),
        ("jobs", "rerun", job),
        ("jobs", "list"),
    ):
        done = run(processes.edgewater(*words, "--dir", tmp_path))
        assert done.returncode == 0, (words, done.stderr)
    assert len(edgewater.open(url).query("FROM keyed")) == 6
    assert not (tmp_path / "lake").exists()


def test_doctor_accepts_a_usable_bucket_and_leaves_no_lake(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    assert check_lake(None) == []
    monkeypatch.setenv("EDGEWATER_WORKER__LAKE", url)
    for _ in range(2):
        (finding,) = check_lake(None)
        assert (finding.status, "has no lake yet" in finding.evidence) == ("ok", True)


@pytest.mark.extended
@pytest.mark.parametrize(
    ("variable", "value", "message"),
    [
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:{closed}", "the connection is refused; check AWS_ENDPOINT_URL"),
        ("AWS_ENDPOINT_URL", "https://127.0.0.1:{port}", "it does not speak TLS; check the port in AWS_ENDPOINT_URL"),
        ("EDGEWATER_WORKER__LAKE", "s3://missing/lake", "there is no bucket missing there"),
        ("AWS_ACCESS_KEY_ID", "someone", "the keys are wrong or too old; check AWS_ACCESS_KEY_ID"),
        ("AWS_SECRET_ACCESS_KEY", "mistyped", "the keys are wrong or too old; check AWS_ACCESS_KEY_ID"),
    ],
)
def test_doctor_names_the_store_the_cause_and_the_setting(
    minio: Minio, url: str, monkeypatch: pytest.MonkeyPatch, *, variable: str, value: str, message: str
) -> None:
    monkeypatch.setenv("EDGEWATER_WORKER__LAKE", url)
    monkeypatch.setenv(variable, value.format(closed=free_port(), port=minio.port))
    (finding,) = check_lake(None)
    assert finding.status == "FAIL"
    assert finding.evidence.startswith(f"{os.environ['EDGEWATER_WORKER__LAKE']} at {os.environ['AWS_ENDPOINT_URL']} ")
    assert message in finding.evidence


@pytest.mark.extended
@pytest.mark.parametrize("missing", ["s3:GetObject", "s3:PutObject", "s3:DeleteObject", "s3:ListBucket"])
def test_doctor_names_the_missing_permission(
    minio: Minio, url: str, monkeypatch: pytest.MonkeyPatch, missing: str
) -> None:
    actions = sorted({"s3:GetObject", "s3:PutObject", "s3:DeleteObject", "s3:ListBucket"} - {missing})
    policy = {
        "Version": "2012-10-17",
        "Statement": [{"Effect": "Allow", "Action": actions, "Resource": "arn:aws:s3:::*"}],
    }
    tokens = boto3.client(
        "sts", "us-east-1", endpoint_url=minio.endpoint, aws_access_key_id=KEY_ID, aws_secret_access_key=SECRET
    )
    role = tokens.assume_role(RoleArn="arn:aws:iam::1:role/test", RoleSessionName="test", Policy=json.dumps(policy))
    tokens.close()
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", role["Credentials"]["AccessKeyId"])
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", role["Credentials"]["SecretAccessKey"])
    monkeypatch.setenv("AWS_SESSION_TOKEN", role["Credentials"]["SessionToken"])
    monkeypatch.setenv("EDGEWATER_WORKER__LAKE", url)
    (finding,) = check_lake(None)
    assert (finding.status, f"allow {missing} " in finding.evidence) == ("FAIL", True), finding.evidence


@pytest.mark.extended
@pytest.mark.usefixtures("proxy")
def test_up_stops_with_one_message_before_it_starts_a_service(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("EDGEWATER_WORKER__LAKE", "s3://missing/lake")
    done = run(processes.edgewater("up", "--dir", tmp_path, "--mqtt-port", "0"))
    assert (done.returncode, len(done.stderr.splitlines())) == (1, 1)
    assert "there is no bucket missing there" in done.stderr
    assert not (tmp_path / "log").exists()
