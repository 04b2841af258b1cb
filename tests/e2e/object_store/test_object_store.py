"""Test a lake in an object store (moto, and the SeaweedFS of deploy/compose), with errors, lost responses and kills.

Each test's bucket is named after the first 60 characters of its name and parameters, which must therefore be unique.
"""

import argparse
import fnmatch
import os
import random
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import pyarrow as pa
import pytest

import lake
from edgewater.cli.main import main
from edgewater.errors import RejectError, RetryError, StopError
from edgewater.system.clock import ManualClock
from lake.cli.commands import add_commands
from lake.commits import open_commits
from lake.compaction.compaction_plan import FILES_MIN
from lake.maintenance.scheduler import Maintenance
from lake.stores import paths
from lake.stores.object_store_url import StoreAddress
from lake.tables.aggregate import partials_from
from lake.tables.delta_log_cache import COMMITS_BETWEEN_CHECKPOINTS_REMOTE
from lake.transaction_log.log_state import LakeParameters
from tests.support.cases import extended_except
from tests.support.data.data_files import DATA_FILES
from tests.support.data.delta_stream import DeltaStream, ReadingsWriter, maintain_later, without_background_publisher
from tests.support.data.lake_rows import readings
from tests.support.faults.fault_proxy import FaultProxy, Faults
from tests.support.faults.lake_keeper import run_maintenance
from tests.support.faults.store_writer import ROWS, STATE_BYTES, check_snapshot, fill
from tests.support.forked import ForkedProcess
from tests.support.ports import free_port
from tests.support.processes import ROOT, python_module
from tests.support.required import requires
from tests.support.services.moto_server import KEY_ID, SECRET, Moto, environment
from tests.support.services.seaweedfs_server import SeaweedFs
from tests.support.services.worker_chain import Chain
from tests.support.wait import DEADLINE_S, until

if TYPE_CHECKING:
    from lake.stores.object_store import ObjectStorage

WRITERS = 4
TRANSACTIONS = 3


on_both_stores = pytest.mark.parametrize("store", extended_except(["moto", "seaweedfs"], "seaweedfs"), indirect=True)


@pytest.fixture(scope="module")
def seaweedfs(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SeaweedFs]:
    requires("seaweedfs")
    with SeaweedFs(tmp_path_factory.mktemp("seaweedfs")) as server:
        yield server


@pytest.fixture
def store(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Moto | SeaweedFs:
    """Create an empty bucket for this test, point the environment at the store, and return the store."""
    server = request.getfixturevalue(getattr(request, "param", "moto"))
    for name, value in server.environment().items():
        monkeypatch.setenv(name, value)
    server.make_bucket(_bucket(request))
    return server


@pytest.fixture
def place(store: Moto, request: pytest.FixtureRequest) -> str:
    """Return the URL for a new lake."""
    return f"s3://{_bucket(request)}/site=a/lake"


def _bucket(request: pytest.FixtureRequest) -> str:
    name = "".join(letter if letter.isalnum() else "-" for letter in request.node.name.lower())
    return name.removeprefix("test-")[:60].strip("-")


@pytest.fixture
def proxy(store: Moto, seed: int, monkeypatch: pytest.MonkeyPatch) -> Iterator[FaultProxy]:
    """Yield a fault-injecting proxy, initially without faults, that this process and its children use."""
    with FaultProxy(store.port, Faults(seed)) as server:
        monkeypatch.setenv("AWS_ENDPOINT_URL", server.endpoint)
        yield server


def _writers(place: str, endpoint: str, logs: Path) -> list[ForkedProcess]:
    return [
        ForkedProcess(
            python_module("tests.support.faults.store_writer", place, str(partition), str(TRANSACTIONS)),
            environment=os.environ | environment(endpoint),
            directory=ROOT,
            output=logs / f"writer-{partition}.log",
        )
        for partition in range(WRITERS)
    ]


def _ended_well(writers: list[ForkedProcess], logs: Path) -> None:
    for partition, writer in enumerate(writers):
        text = (logs / f"writer-{partition}.log").read_text("utf-8", "replace")
        assert writer.wait(DEADLINE_S) == 0, text[-3000:]
        assert SECRET not in text


def _complete(place: str) -> None:
    """Assert that each writer's transactions exist once and that the transaction log has no gaps."""
    with lake.open(place) as here:
        here._commits.publish()
        assert check_snapshot(here.snapshot()) == WRITERS * TRANSACTIONS
        counted = here.query("SELECT device, seq, count(*) AS rows FROM readings GROUP BY ALL ORDER BY ALL").arrow()
        assert [(row["device"], row["seq"], row["rows"]) for row in counted.to_pylist()] == [
            (f"pi{partition}", seq, ROWS) for partition in range(WRITERS) for seq in range(TRANSACTIONS)
        ]
        for partition in range(WRITERS):
            head = here._commits.read_position("readings", partition)
            assert (head.offset, head.state) == (TRANSACTIONS, bytes([TRANSACTIONS - 1]) * STATE_BYTES)
        numbers = [record.number for record, _ in here._commits.records()]
        assert numbers == list(range(numbers[0], numbers[0] + len(numbers)))
        assert numbers[-1] >= here._commits.progress().transaction


def _storage(place: str) -> ObjectStorage:
    from lake.stores.object_store import ObjectStorage  # obstore may be missing; the fixture reports that.

    return ObjectStorage(StoreAddress.parse(place, os.environ))


@pytest.mark.parametrize("store", ["moto", "seaweedfs"], indirect=True)  # Only moto's lists have several pages.
def test_storage_creates_each_name_once_and_lists_reads_and_deletes(place: str) -> None:
    storage = _storage(place)
    storage.make_folders()
    assert storage.list("transactions/staging") == []
    with ThreadPoolExecutor(16) as executor:
        for number in range(4):
            won = list(executor.map(lambda me: storage.create(f"t/{number}.json", b"%d" % me, "test"), range(16)))  # noqa: B023 - mapped here
            assert won.count(True) == 1
            assert storage.read(f"t/{number}.json") == b"%d" % won.index(True)
    names = [f"{number}.json" for number in range(4, 12)]
    assert all(storage.create(f"t/{name}", b"x", "test") for name in names)
    storage.create("t/below/name", b"x", "test")
    storage.create("tt/other", b"x", "test")
    assert sorted(storage.list("t")) == sorted([*(f"{number}.json" for number in range(12)), "below"])
    assert (storage.size("t/11.json"), storage.size("t/none"), storage.read("t/none")) == (1, None, None)
    assert 0 < storage.age_s("t/0.json") < 600
    assert storage.age_s("t/none") == 0
    storage.delete("t/11.json")
    storage.delete("t/11.json")
    assert "11.json" not in storage.list("t")
    assert storage.list("none") == []
    with pytest.raises(StopError, match="has a gap or half a file"):
        storage.lock_exclusively("t")  # An object store is never repaired by deleting later records.


def test_probe_begins_its_race_after_the_second_write_which_a_new_seaweedfs_holds(place: str, monkeypatch) -> None:
    import obstore

    put = obstore.put
    writers = []

    def record_writer(*arguments, **options):
        result = put(*arguments, **options)
        writers.append(threading.current_thread())
        return result

    monkeypatch.setattr(obstore, "put", record_writer)
    _storage(place).make_folders()

    assert writers[:2] == [threading.current_thread()] * 2


@pytest.mark.parametrize("store", ["seaweedfs"], indirect=True)
def test_one_of_eight_racing_puts_wins_and_is_read_and_listed(place: str) -> None:
    storage = _storage(place)
    names = [f"{number:04}" for number in range(50)]
    contents = [bytes([writer]) * 100 for writer in range(8)]

    def race(name: str) -> None:
        with ThreadPoolExecutor(len(contents)) as pool:
            puts = {content: pool.submit(storage.create, f"log/{name}", content, "test") for content in contents}
        assert [content for content, put in puts.items() if put.result()] == [storage.read(f"log/{name}")]
        assert name in storage.list("log")

    # SeaweedFS lets a put that meets another wait for a second, so several races run at once.
    with ThreadPoolExecutor(10) as races:
        list(races.map(race, names))
    assert storage.list_after("log", f"log/{names[20]}") == names[21:]


@on_both_stores
def test_clock_probe_measures_the_offset_and_leaves_one_object(place: str) -> None:
    storage = _storage(place)
    assert all(abs(storage.clock_ahead_s()) < 10 for _ in range(2))
    assert storage.list("transactions/staging") == ["clock"]


@pytest.mark.parametrize("size", extended_except([0, 3_000, 21_000_000], 3_000, 21_000_000))
@on_both_stores
def test_output_file_appears_only_when_closed(place: str, size: int) -> None:
    storage, content = _storage(place), random.Random(size).randbytes(size)
    with storage.open_output("tables/t/a.parquet") as output:
        for start in range(0, size, 1 << 20):
            output.write(content[start : start + (1 << 20)])
        assert output.tell() == size
        assert storage.list("tables/t") == []
    assert storage.read("tables/t/a.parquet") == content


def test_output_file_abandoned_by_an_error_leaves_no_object(
    store: Moto, place: str, request: pytest.FixtureRequest
) -> None:
    output = _storage(place).open_output("tables/t/a.parquet")
    with suppress(ZeroDivisionError), output:
        output.write(bytes(30_000_000))
        _ = 1 / 0
    assert output.closed
    assert b"<Key>" not in store.list_bucket(_bucket(request))


@on_both_stores
def test_commit_with_lost_response_is_recorded_once(proxy: FaultProxy, place: str) -> None:
    storage = _storage(place)
    proxy.faults.only, proxy.faults.lost, proxy.faults.times = "PUT", 1.0, 1
    assert not storage.create("transactions/x", b"mine", "test")
    assert storage.read("transactions/x") == b"mine"
    with lake.open(place, create=True) as here:
        for fault in ("lost", "late", "reset", "errors"):
            before = here._commits.progress().transaction
            prepared = here._commits.prepare({"readings": readings(1, seq=before)})
            proxy.faults = Faults(1, only="PUT /", times=1, **{fault: 1.0})
            number = here._commits.commit(prepared)
            assert proxy.faults.times == 0
            assert here._commits.commit(prepared) == number == before + 1
        here._commits.publish()
        assert here.query("SELECT count(DISTINCT seq) AS n FROM readings").arrow().to_pylist() == [{"n": 4}]


def test_request_that_times_out_is_retried(proxy: FaultProxy, place: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lake.stores.object_store.REQUEST_TIMEOUT_S", 0.5)
    monkeypatch.setattr("lake.stores.store_filesystem.REQUEST_TIMEOUT_S", 0.5)
    storage = _storage(place)
    proxy.faults = Faults(1, slow=1.0, slow_s=20, times=1)
    assert not storage.create("transactions/x", b"mine", "test")
    proxy.faults = Faults(1, slow=1.0, slow_s=20, times=1)
    assert storage.read("transactions/x") == b"mine"
    assert proxy.counts["slow"] == 2


def test_conditional_put_is_retried_after_409(proxy: FaultProxy, place: str) -> None:
    """A 409 means that two puts collided, and possibly neither took effect."""
    proxy.faults = Faults(1, only="PUT", refused=1.0, refusal=(409, "ConditionalRequestConflict"), times=2)
    assert _storage(place).create("transactions/x", b"mine", "test")
    assert proxy.counts["refused"] == 2


def test_store_that_ignores_if_none_match_is_rejected_and_left_empty(
    proxy: FaultProxy, store: Moto, place: str, request: pytest.FixtureRequest
) -> None:
    proxy.faults.conditions = False
    with pytest.raises(
        StopError, match=r"cannot hold a lake: it took 5 of 5 puts .* use a store that knows conditional"
    ):
        lake.open(place, create=True)
    assert b"<Key>" not in store.list_bucket(_bucket(request))
    proxy.faults.conditions = True
    lake.open(place, create=True)


@pytest.mark.parametrize(
    ("status", "code", "message"),
    [
        (403, "AccessDenied", "the keys may not do this; allow s3:GetObject"),
        (403, "InvalidAccessKeyId", "the keys are wrong or too old; check AWS_ACCESS_KEY_ID"),
        (403, "SignatureDoesNotMatch", "the keys are wrong or too old"),
        (400, "ExpiredToken", "the keys are wrong or too old"),
        (403, "RequestTimeTooSkewed", "clock is wrong"),
        (301, "PermanentRedirect", "set AWS_REGION"),
        (501, "NotImplemented", "conditional puts"),
    ],
)  # fmt: skip
def test_store_error_gives_advice_without_keys(
    proxy: FaultProxy, place: str, status: int, code: str, message: str
) -> None:
    proxy.faults.refused, proxy.faults.refusal = 1.0, (status, code)
    with pytest.raises(StopError, match=message) as caught:
        lake.open(place, create=True)
    assert SECRET not in str(caught.value)
    assert KEY_ID not in str(caught.value)


def test_open_names_a_missing_lake_bucket_or_endpoint(store: Moto, place: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(StopError, match=r"there is no lake in s3://.*edgewater worker run --lake s3://"):
        lake.open(place)
    for create in (False, True):
        with pytest.raises(StopError, match="there is no bucket nobodys-bucket there; create it"):
            lake.open("s3://nobodys-bucket/lake", create=create)
    monkeypatch.setattr("lake.stores.retries.RETRY_S", 0.3)
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{free_port()}")
    with pytest.raises(RetryError, match=r"at http://127.0.0.1:.* the connection is refused; check AWS_ENDPOINT_URL"):
        lake.open(place, create=True)


@pytest.mark.extended
def test_kill_during_multipart_upload_leaves_no_object_and_a_usable_lake(
    proxy: FaultProxy, store: Moto, place: str, request: pytest.FixtureRequest
) -> None:
    fill(place, 0, 1)
    code = (
        "import sys; from tests.e2e.object_store.test_object_store import _storage\n"
        "with _storage(sys.argv[1]).open_output('tables/readings/half.parquet') as output:\n"
        "    output.write(bytes(40 << 20))"
    )
    proxy.faults = Faults(1, only="partNumber=3", slow=1.0, slow_s=30)
    writer = subprocess.Popen([sys.executable, "-c", code, place], cwd=ROOT)
    until(lambda: proxy.counts["slow"], what="an upload under way")
    writer.kill()
    assert writer.wait(DEADLINE_S) == -9
    assert b"half.parquet" not in store.list_bucket(_bucket(request))
    assert b"half.parquet" in store.list_bucket(_bucket(request), "uploads")
    fill(place, 0, 2)
    assert check_snapshot(lake.open(place).snapshot()) == 2


@on_both_stores
def test_delta_checkpoint_deletes_expired_log_versions(place: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lake.tables.delta._LOG_KEPT_BEYOND_SNAPSHOTS_S", -LakeParameters().snapshots_kept_s)
    with lake.open(place, create=True) as here:
        for seq in range(COMMITS_BETWEEN_CHECKPOINTS_REMOTE + 1):
            here.commit({"readings": readings(1, seq=seq)})
        names = _storage(place).list("tables/readings/_delta_log")
        assert paths.parse_record_numbers(names) == [
            COMMITS_BETWEEN_CHECKPOINTS_REMOTE,
            COMMITS_BETWEEN_CHECKPOINTS_REMOTE + 1,
        ]
        assert len(here.snapshot().query("FROM readings")) == COMMITS_BETWEEN_CHECKPOINTS_REMOTE + 1


def test_query_fails_on_slow_store_or_denied_access(proxy: FaultProxy, place: str) -> None:
    with lake.open(place, create=True) as here:
        here.commit({"readings": readings(6)})
        snapshot = here.snapshot()
        assert len(snapshot.query("FROM readings")) == 6
    proxy.faults = Faults(1, only=".parquet", slow=1.0, slow_s=0.6)
    with pytest.raises(RejectError, match=r"the query took longer than 0.3 s"):
        snapshot.query("FROM readings", timeout_s=0.3)
    proxy.faults = Faults(1, only=".parquet", refused=1.0)
    with pytest.raises(RejectError, match="ACCESS_DENIED") as caught:
        snapshot.query("FROM readings")
    assert KEY_ID not in str(caught.value)


def _command(*arguments: str) -> int:
    parser = argparse.ArgumentParser()
    add_commands(parser)
    parsed = parser.parse_args(arguments)
    return int(parsed.run(parsed))


def test_lake_commands_accept_an_s3_url_as_dir(place: str, capfd: pytest.CaptureFixture[str]) -> None:
    with lake.open(place, create=True) as here:
        rows = readings(6)
        here.commit({"readings": rows, "readings_1m": partials_from(rows)})

    def told(*arguments: str) -> str:
        assert _command(*arguments, "--dir", place) == 0
        return capfd.readouterr().out

    query = "SELECT name, sum(count)::BIGINT AS n FROM readings_1m WHERE device = 'pi4' GROUP BY name ORDER BY name"
    assert told("query", query, "--format", "csv").splitlines() == ['"name","n"', '"a",3', '"b",3']
    assert "readings_1m" in told("tables")
    assert "readings" in told("log")
    assert "pi4" in told("status")


def test_killed_worker_writes_each_row_once_to_s3(place: str, tmp_path: Path, seed: int) -> None:
    chain = Chain(tmp_path, place)
    try:
        rng = random.Random(seed)
        with chain.worker() as worker:
            worker.ready()
            chain.produce(rng, 10)
            until(lambda: (worker.status() or {}).get("transactions", 0) > 0, what="a transaction")
            worker.kill()
            chain.produce(rng, 10)
            worker.start()
            chain.expect_everything()
        assert SECRET not in worker.tail()
    finally:
        chain.producer.close()
        chain.log.stop()


def _looked_at(writers: list[ForkedProcess], place: str) -> int:
    """Check that snapshots are atomic and monotonic until the writers exit. Return the number of snapshots."""
    looks, most = 0, 0
    here = until(lambda: _opened(place), what="a lake")
    while any(writer.poll() is None for writer in writers):
        seen = check_snapshot(here.snapshot())
        assert seen >= most
        looks, most = looks + 1, seen
        time.sleep(0.2)  # Leave CPU time for the writers.
    return looks


def _opened(place: str) -> lake.Lake | None:
    with suppress(StopError):
        return lake.open(place)
    return None


@pytest.mark.extended
@on_both_stores
def test_concurrent_writers_commit_each_transaction_once_and_atomically(
    store: Moto, place: str, tmp_path: Path
) -> None:
    writers = _writers(place, store.endpoint, tmp_path)
    looks = _looked_at(writers, place)
    _ended_well(writers, tmp_path)
    _complete(place)
    assert looks
    print(f"figure: {WRITERS * TRANSACTIONS} transactions by {WRITERS} processes, {looks} snapshots, none torn")


@pytest.mark.extended
@on_both_stores
def test_writers_under_injected_faults_commit_each_transaction_once(
    proxy: FaultProxy, store: Moto, place: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_ENDPOINT_URL", store.endpoint)
    proxy.faults.errors = proxy.faults.lost = proxy.faults.late = proxy.faults.reset = proxy.faults.slow = 0.04
    writers = _writers(place, proxy.endpoint, tmp_path)
    looks = _looked_at(writers, place)
    _ended_well(writers, tmp_path)
    _complete(place)
    assert looks
    assert all(proxy.counts[name] for name in ("errors", "lost", "late", "reset", "slow")), proxy.counts
    print(
        f"figure: {WRITERS * TRANSACTIONS} transactions, {looks} snapshots, none torn; requests: {dict(proxy.counts)}"
    )


@on_both_stores
def test_maintenance_merges_small_objects_and_later_deletes_old_ones(place: str) -> None:
    clock = ManualClock()
    with lake.open(place, create=True, clock=clock) as here:
        here._commits.prepare({"readings": readings(ROWS)})
        for seq in range(FILES_MIN):
            rows = readings(ROWS, seq=seq)
            here.commit({"readings": rows, "readings_1m": partials_from(rows)})
        pinned, upkeep = here.snapshot(), Maintenance(here._commits)
        assert len(run_maintenance(upkeep)) == 2
        clock.advance(3601)
        for snapshot in (pinned, here.snapshot()):
            (found,) = snapshot.query(
                "SELECT count(*) AS rows, (SELECT sum(count)::BIGINT FROM readings_1m) AS counted FROM readings"
            ).arrow().to_pylist()  # fmt: skip
            assert found == {"rows": ROWS * FILES_MIN, "counted": ROWS * FILES_MIN}
        run_maintenance(upkeep)
        assert (upkeep.report.files_deleted, upkeep.report.orphans_deleted) == (2 * FILES_MIN, 1)
        assert here.snapshot().rows("readings") == ROWS * FILES_MIN
        names = _storage(place).list("tables/readings")
        assert len(fnmatch.filter(names, DATA_FILES)) == 1


@pytest.mark.usefixtures("store")
@on_both_stores
def test_multi_table_transactions_and_time_travel_work_in_a_store(place: str) -> None:
    with lake.open(place, create=True) as here:
        for first in (0, 3):
            with here.transaction() as t:
                t.append("a", pa.table({"id": [first, first + 1, first + 2]}))
                t.append("b", pa.table({"n": [first]}))
        begun = t.number
        with here.transaction() as t:
            t.overwrite("a", pa.table({"id": [11]}), where="id = ?", parameters=[1])
            t.delete("b", where="n = 0")
        assert t.removed == {"a": 1, "b": 1}
        assert sorted(here.query("FROM a").arrow()["id"].to_pylist()) == [0, 2, 3, 4, 5, 11]
        assert here.query("FROM b").arrow()["n"].to_pylist() == [3]
        assert here.snapshot(begun).query("FROM a").arrow().num_rows == 6
        assert here._commits.examine(deep=True).findings == []


@pytest.mark.extended
@on_both_stores
def test_stream_reads_kept_files(place: str) -> None:
    with without_background_publisher(), open_commits(place, create=True) as commits:
        assert main(["lake", "keep-files", "2d", "--dir", place]) == 0
        writer = ReadingsWriter(commits)
        for _ in range(3):
            writer.commit_mixed_round()
            commits.publish()

        maintain_later(commits, 47)
        assert DeltaStream(commits.storage).catch_up() == writer.appended

        maintain_later(commits, 50)
        names = fnmatch.filter(commits.storage.list("tables/readings"), DATA_FILES)
        assert len(names) == len(commits.snapshot().files("readings"))
        assert commits.examine().findings == []
