"""Tests of `Lake` and `Commits`: multi-table transactions, consumer positions, snapshots and log checkpoints."""

import json
import os
import sys
import threading
from pathlib import Path

import pyarrow as pa
import pytest
from deltalake import DeltaTable

import lake
from edgewater.errors import FencedError, RejectError, RetryError, StopError
from edgewater.system.clock import ManualClock
from lake.commits import ConsumerPosition
from lake.snapshot import unwrap_snapshot
from lake.stores.storage import DirectoryStorage
from lake.tables.aggregate import partials_from
from lake.tables.delta import DeltaLog
from lake.tables.delta_files import read_file_list
from lake.tables.delta_versions import merge_changes
from lake.tables.schema import READINGS, columns_from_schema
from lake.tables.staging import PositionUpdate
from lake.transaction_log.records import File, RemovedFile, TableChange
from tests.support.data.lake_rows import readings


def _link(origin: int, offset: int = 1, state: bytes = b"state", partition: int = 0) -> PositionUpdate:
    return PositionUpdate(
        job="readings",
        partition=partition,
        origin_transaction=origin,
        offset=offset,
        topic_id="topic",
        last_record_crc=7,
        state=state,
    )


def _seqs(here: lake.Lake, at: int | None = None) -> list[int]:
    return sorted(here.snapshot(at).scan("readings", columns=["seq"])["seq"].to_pylist())


@pytest.fixture
def here(tmp_path: Path) -> lake.Lake:
    """An empty lake."""
    return lake.open(tmp_path / "lake", create=True)


def test_public_names_are_sorted_and_complete() -> None:
    assert lake.__all__ == sorted(lake.__all__)
    assert all(getattr(lake, name) for name in lake.__all__)
    with pytest.raises(AttributeError):
        lake.nothing  # noqa: B018
    assert [name for name in dir(lake.Lake) if not name.startswith("_")] == [
        "check", "close", "commit", "maintain", "query", "snapshot", "table", "timezone", "transact", "transaction",
    ]  # fmt: skip


def test_maintain_compacts_and_expires_rows_only_on_the_leader(here: lake.Lake) -> None:
    for day in range(8):
        ts = pa.array([day * 86_400_000_000], pa.timestamp("us", "UTC"))
        here.commit({"t": pa.table({"n": [day]}), "old": pa.table({"ts": ts})})
    other = lake.open(here.location)
    assert other.maintain() == []
    assert any("8 files" in done for done in here.maintain({"old": 3600}))
    assert len(here.snapshot().files("t")) == 1
    assert here.query("SELECT count(*) FROM t").arrow()[0].to_pylist() == [8]
    assert here.snapshot().rows("old") == 0
    assert here.maintain({"old": 3600}) == []


def test_commit_becomes_visible_in_all_tables_at_once(here: lake.Lake) -> None:
    rows = readings(10)
    number = here._commits.write({"readings": rows, "readings_1m": partials_from(rows)}, [_link(0, 42)])
    snapshot = here.snapshot()
    assert snapshot.transaction == number
    assert snapshot.versions == {"readings": 1, "readings_1m": 1}
    assert (snapshot.rows("readings"), snapshot.rows("readings_1m")) == (10, 2)
    assert here._commits.read_position("readings", 0) == ConsumerPosition(number, 42, "topic", 7, b"state")
    assert here._commits.read_position("readings", 1) == ConsumerPosition(0, 0, "", None, b"")


def test_unpublished_commit_advances_the_position_but_is_invisible_to_readers(here: lake.Lake) -> None:
    prepared = here._commits.prepare({"readings": readings(1)}, [_link(0)])
    assert here._commits.read_position("readings", 0).transaction == 0
    number = here._commits.commit(prepared)
    assert here._commits.read_position("readings", 0).transaction == number
    assert _seqs(here) == []
    assert here._commits.publish() == number
    assert _seqs(here) == [1]


def test_publish_writes_several_commits_as_one_delta_version(here: lake.Lake) -> None:
    for seq in range(5):
        last = here._commits.commit(here._commits.prepare({"readings": readings(1, seq=seq)}))
    assert here._commits.publish() == last
    assert here.snapshot().versions == {"readings": 1}
    assert _seqs(here) == [0, 1, 2, 3, 4]


def test_repeated_commit_returns_the_same_number(here: lake.Lake) -> None:
    """A worker repeats a commit when it does not know whether it succeeded."""
    prepared = here._commits.prepare({"readings": readings(1)}, [_link(0)])
    number = here._commits.commit(prepared)
    assert here._commits.commit(prepared) == number
    here._commits.publish()
    assert here._commits.commit(prepared) == number
    here._commits.write({}, [_link(number)])
    assert here._commits.commit(prepared) == number
    assert _seqs(here) == [1]


def test_worker_that_lost_its_partition_is_fenced(tmp_path: Path) -> None:
    old = lake.open(tmp_path, create=True)
    new = lake.open(tmp_path)
    stale = old._commits.prepare({"readings": readings(1, seq=1)}, [_link(0)])
    number = new._commits.write({"readings": readings(1, seq=2)}, [_link(0)])
    with pytest.raises(FencedError, match=r"was rejected \(chain\): another process has advanced this partition"):
        old._commits.commit(stale)
    old._commits.publish()
    assert _seqs(new) == [2]
    assert old._commits.read_position("readings", 0).transaction == number
    assert old._commits.commit(old._commits.prepare({"readings": readings(1, seq=3)}, [_link(number)])) > number


def test_job_state_round_trips_inline_or_as_a_file_and_damage_is_detected(here: lake.Lake) -> None:
    origin = 0
    for size in (0, 1, 16 * 1024, 16 * 1024 + 1, 1_000_000):
        state = os.urandom(size)
        origin = here._commits.write({}, [_link(origin, state=state)])
        assert here._commits.read_position("readings", 0).state == state
    folder = Path(here.location) / "states"
    newest = max(folder.iterdir(), key=lambda path: path.stat().st_size)
    newest.write_bytes(newest.read_bytes()[:-1])
    with pytest.raises(StopError, match="is missing or damaged"):
        here._commits.read_position("readings", 0)


def test_snapshot_by_number_is_the_first_that_contains_the_transaction(here: lake.Lake) -> None:
    first = here.commit({"readings": readings(1, seq=1)})
    second = here._commits.commit(here._commits.prepare({"readings": readings(1, seq=2)}))
    third = here._commits.commit(here._commits.prepare({"readings": readings(1, seq=3)}))
    here._commits.publish()
    assert _seqs(here, first) == [1]
    assert _seqs(here, second) == _seqs(here, third) == [1, 2, 3]
    assert here.snapshot(second).transaction == third


def test_unavailable_snapshot_raises_with_the_reason(tmp_path: Path) -> None:
    clock = ManualClock()
    here = lake.open(tmp_path, create=True, clock=clock)
    with pytest.raises(RejectError, match="there is no 0"):
        here.snapshot(0)
    with pytest.raises(RejectError, match="transaction 9 does not exist, the last is 0"):
        here.snapshot(9)
    number = here._commits.commit(here._commits.prepare({"readings": readings(1)}))
    with pytest.raises(RetryError, match=f"transaction {number} is not published yet"):
        here.snapshot(number)
    here._commits.publish()
    here.commit({"readings": readings(1)})
    clock.advance(3601)
    here.commit({"readings": readings(1)})
    with pytest.raises(RejectError, match=f"transaction {number} is not kept any more"):
        here.snapshot(number)


def test_snapshot_does_not_change_while_others_commit(here: lake.Lake) -> None:
    here.commit({"readings": readings(1, seq=1)})
    pinned = here.snapshot()
    here.commit({"readings": readings(1, seq=2)})
    assert pinned.query("SELECT count(*) FROM readings").arrow()[0][0].as_py() == 1
    assert pinned.scan("readings").num_rows == 1


def test_latest_snapshot_lists_the_same_files_as_the_delta_log(here: lake.Lake) -> None:
    for seq in range(3):
        here.commit({"readings": readings(2, seq=seq), "other": pa.table({"a": [seq]})})
    with here.transaction() as change:
        change.delete("readings", where="seq = 1")
    here._commits.commit(here._commits.prepare({"readings": readings(1, seq=9)}))
    snapshot = here.snapshot()
    for table in ("readings", "other"):
        found = read_file_list(DirectoryStorage(Path(here.location)), f"tables/{table}", snapshot.versions[table])
        names = [Path(file).name for file in snapshot.files(table)]
        assert names == unwrap_snapshot(snapshot).file_list(table)["path"].to_pylist()
        assert sorted(names) == sorted(found["path"].to_pylist())
    assert _seqs(here) == [0, 0, 2, 2]


def test_nonconforming_rows_are_rejected_before_any_file_is_written(here: lake.Lake) -> None:
    with pytest.raises(RejectError, match="column 'value' of table readings is double"):
        here._commits.prepare({"readings": readings(1).set_column(2, "value", pa.array(["1"]))})
    with pytest.raises(RejectError, match="table readings has no column 'Value' but 'value'"):
        here.check("readings", readings(1).append_column("Value", pa.array([1])))
    with pytest.raises(RejectError, match="table name"):
        here._commits.prepare({"../x": readings(1)})
    field = pa.field("a", pa.int64(), metadata={b"edgewater.fold": b"average"})
    with pytest.raises(RejectError, match="folds by 'average'"):
        here._commits.prepare({"t": pa.table({"a": [1]}, schema=pa.schema([field]))})
    assert list((Path(here.location) / "tables").rglob("*.parquet")) == []
    assert here.check("readings", readings(2)).num_rows == 2


def test_new_table_takes_its_schema_from_the_first_rows(here: lake.Lake) -> None:
    here.commit({"alerts": pa.table({"device": ["a"], "level": pa.array([1], pa.int16())})})
    assert here.snapshot().query("SELECT * FROM alerts").arrow().to_pylist() == [{"device": "a", "level": 1}]
    with pytest.raises(RejectError, match="column 'level' of table alerts is short"):
        here._commits.prepare({"alerts": pa.table({"level": ["high"]})})


def test_failed_sync_during_prepare_leaves_no_files(here: lake.Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    original = DirectoryStorage.sync_files

    def full(storage: DirectoryStorage, paths: list[str]) -> None:
        if "readings_1m" in paths[0]:
            raise RetryError("no space left")
        original(storage, paths)

    monkeypatch.setattr(DirectoryStorage, "sync_files", full)
    rows = readings(10)
    with pytest.raises(RetryError, match="no space left"):
        here._commits.prepare({"readings": rows, "readings_1m": partials_from(rows)})
    assert list((Path(here.location) / "tables").rglob("*.parquet")) == []


def test_prepare_raises_retry_error_while_too_many_commits_are_pending(
    here: lake.Lake, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("lake.staging.transaction_stager.PENDING_MAX", 3)
    for seq in range(3):
        here._commits.commit(here._commits.prepare({"readings": readings(1, seq=seq)}))
    with pytest.raises(RetryError, match=r"3 committed transactions are waiting to be applied \(limit 3\)"):
        here._commits.prepare({"readings": readings(1)})
    here._commits.publish()
    here.commit({"readings": readings(1, seq=3)})
    assert _seqs(here) == [0, 1, 2, 3]


def test_open_rejects_a_missing_lake_and_create_reuses_an_existing_one(tmp_path: Path) -> None:
    with pytest.raises(StopError, match=r"no lake in .*none \(it does not exist\); `edgewater up --dir .*none` starts"):
        lake.open(tmp_path / "none")
    with pytest.raises(StopError, match=r"it has neither lake.json nor lake/lake.json"):
        lake.open(tmp_path)
    assert list(tmp_path.iterdir()) == []
    with pytest.raises(StopError, match="is not a valid lake location"):
        lake.open("gs://bucket/lake")
    (tmp_path / "file").write_text("x")
    with pytest.raises(StopError, match="it is not a directory"):
        lake.open(tmp_path / "file")
    with pytest.raises(StopError, match="cannot make a lake"):
        lake.open(tmp_path / "file", create=True)
    one, two = lake.open(tmp_path / "lake", create=True), lake.open(tmp_path / "lake", create=True)
    assert one.lake_id == two.lake_id


@pytest.mark.parametrize("name", ["a%41b", "a\\b"])
def test_create_rejects_a_folder_name_that_deltalake_misreads(tmp_path: Path, name: str) -> None:
    with pytest.raises(StopError, match="choose a folder without"):
        lake.open(tmp_path / name, create=True)
    with lake.open(tmp_path / "80% süß #1", create=True) as here:
        here.commit({"t": pa.table({"a": [1]})})
        assert here.snapshot().rows("t") == 1


def test_open_url_without_obstore_says_what_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "obstore", None)
    monkeypatch.delitem(sys.modules, "lake.stores.object_store", raising=False)
    with pytest.raises(StopError, match=r"needs obstore; install it: pip install '\.\[s3\]'"):
        lake.open("s3://bucket/lake")


def test_open_finds_the_lake_inside_a_data_directory(tmp_path: Path) -> None:
    below = lake.open(tmp_path / "lake", create=True)
    assert lake.open(tmp_path).lake_id == lake.open(tmp_path, create=True).lake_id == below.lake_id
    assert not (tmp_path / "lake.json").exists()
    other = lake.open(tmp_path / "lake" / "lake", create=True)
    assert lake.open(tmp_path / "lake").lake_id == below.lake_id != other.lake_id


def test_lake_queries_use_the_latest_snapshot(here: lake.Lake) -> None:
    assert here._commits.progress().transaction == 0
    here.commit({"readings": readings(2)})
    assert here.query("SELECT count(*) AS n FROM readings WHERE device = ?", ["pi4"]).arrow().to_pylist() == [{"n": 2}]
    here._commits.write({"readings": readings(3)}, [_link(0)])
    assert len(here.table("readings").scan(columns=["value"])) == 5
    number = here._commits.commit(here._commits.prepare({"readings": readings(1)}))
    progress = here._commits.progress()
    assert (progress.transaction, progress.waiting) == (number, 1)
    assert progress.published < number
    assert progress.chains == (("readings", 0),)
    with pytest.raises(RejectError, match="there is no table 'reading' in this snapshot; did you mean readings"):
        here.table("reading")


def test_open_rejects_a_lake_of_a_newer_version(tmp_path: Path) -> None:
    from lake.transaction_log.records import encode_checksummed

    lake.open(tmp_path, create=True)
    text = json.loads((tmp_path / "lake.json").read_bytes())
    del text["crc32"]
    (tmp_path / "lake.json").write_bytes(encode_checksummed(text | {"version": 2}))
    with pytest.raises(StopError, match=r"lake\.json is in version 2 of edgewater-lake"):
        lake.open(tmp_path)


def test_another_handle_publishes_after_the_lease_is_released(tmp_path: Path) -> None:
    one = lake.open(tmp_path, create=True)
    one.commit({"readings": readings(1, seq=1)})
    two = lake.open(tmp_path)
    number = two._commits.commit(two._commits.prepare({"readings": readings(1, seq=2)}))
    assert two._commits.publish() < number
    one.close()
    assert two._commits.publish() == number
    assert _seqs(one) == [1, 2]
    two.close()
    two.close()


def test_replaced_leader_does_not_publish_or_duplicate_rows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = ManualClock()
    sleeper, other = lake.open(tmp_path, create=True, clock=clock), lake.open(tmp_path, clock=clock)
    sleeper.commit({"readings": readings(1, seq=0)})
    assert other._commits.publish()
    original = DeltaLog.commit

    def sleep(log: DeltaLog, *arguments: object) -> int:
        version = original(log, *arguments)  # type: ignore[arg-type]
        monkeypatch.setattr(DeltaLog, "commit", original)
        clock.advance(11)
        other._commits.commit(other._commits.prepare({"readings": readings(1, seq=2)}))
        assert other._commits.publish() > first
        return version

    first = sleeper._commits.commit(sleeper._commits.prepare({"readings": readings(1, seq=1)}))
    monkeypatch.setattr(DeltaLog, "commit", sleep)
    published = sleeper._commits.publish()
    assert published > first
    assert _seqs(other) == [0, 1, 2]
    assert ("publication", "lease") not in [(type(r.body).__name__.lower(), why) for r, why in other._commits.records()]


def test_threads_that_share_a_handle_commit_every_row_once(here: lake.Lake) -> None:
    errors: list[BaseException] = []

    def run(partition: int) -> None:
        try:
            origin = 0
            for step in range(10):
                rows = readings(1, seq=partition * 100 + step)
                origin = here._commits.write({"readings": rows}, [_link(origin, step, partition=partition)])
        except BaseException as error:  # noqa: BLE001 - handed to the test
            errors.append(error)

    threads = [threading.Thread(target=run, args=(partition,)) for partition in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert errors == []
    assert _seqs(here) == sorted(partition * 100 + step for partition in range(8) for step in range(10))


def test_both_logs_are_checkpointed_and_trimmed_after_many_transactions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = ManualClock()
    here = lake.open(tmp_path, create=True, clock=clock)
    for seq in range(130):
        here.commit({"readings": readings(1, seq=seq)})
    log = tmp_path / "tables" / "readings" / "_delta_log"
    assert (log / f"{50:020d}.checkpoint.parquet").exists()
    assert json.loads((log / "_last_checkpoint").read_bytes())["version"] == 100
    assert len(list((tmp_path / "transactions").glob("*.json"))) < 200
    assert len(list((tmp_path / "transactions" / "checkpoints").iterdir())) == 2
    again = lake.open(tmp_path)
    assert _seqs(again) == list(range(130))
    assert DeltaTable(str(tmp_path / "tables" / "readings")).version() == 130


def test_plain_delta_reader_sees_schema_rows_and_statistics(here: lake.Lake) -> None:
    number = here.commit({"readings": readings(5)})
    table = DeltaTable(str(Path(here.location) / "tables" / "readings"))
    assert pa.schema(table.schema().to_arrow()).names == READINGS.names
    assert table.transaction_version(f"edgewater/{here.lake_id}") == number
    assert pa.table(table.get_add_actions(flatten=True))["num_records"].to_pylist() == [5]
    assert table.to_pyarrow_table().num_rows == 5


def test_delta_commit_truncated_by_power_loss_is_applied_again(here: lake.Lake) -> None:
    here.commit({"readings": readings(1, seq=1)})
    number = here._commits.commit(here._commits.prepare({"readings": readings(1, seq=2)}))
    torn = Path(here.location) / "tables" / "readings" / "_delta_log" / f"{2:020d}.json"
    torn.write_bytes(b'{"commitInfo":{}}\n{"add":{"path":"')
    here.close()
    again = lake.open(here.location)
    assert again._commits.publish() == number
    assert _seqs(again) == [1, 2]


def test_merge_changes_omits_a_file_that_is_added_and_removed() -> None:
    changes = [
        TableChange(adds=(File("a", 1, {}), File("b", 1, {}))),
        TableChange(adds=(File("c", 1, {}),), removes=(RemovedFile("a", 1), RemovedFile("old", 1))),
    ]
    merged = merge_changes(changes, through=3)
    adds, removes = merged.adds, merged.removes
    assert [file.path for file in adds] == ["b", "c"]
    assert [file.path for file in removes] == ["old"]


def test_delta_log_applies_each_transaction_once_across_handles(tmp_path: Path) -> None:
    storage = DirectoryStorage(tmp_path)
    storage.make_folders()
    schema = columns_from_schema(pa.schema([("a", pa.int64())]), "t")
    (tmp_path / "tables" / "t").mkdir()

    def log() -> DeltaLog:
        opened = DeltaLog(storage, "tables/t", "id", 3600)
        opened.start_from(-1)
        return opened

    changes = {
        2: TableChange(adds=(File("f2", 1, {"numRecords": 1}),)),
        5: TableChange(adds=(File("f5", 1, {"numRecords": 1}),)),
        6: TableChange(adds=(File("f6", 1, {"numRecords": 2}),), removes=(RemovedFile("f2", 1),), data_change=False),
    }
    old = log()
    assert old.commit(schema, {2: changes[2]}, 3, 0) == 1
    assert log().commit(schema, {2: changes[2], 5: changes[5]}, 5, 0) == 2
    assert old.commit(schema, {2: changes[2], 5: changes[5]}, 5, 0) == 2
    assert log().commit(schema, changes, 6, 0) == 3
    assert old.commit(schema, changes, 6, 0) == 3
    assert sorted(read_file_list(storage, "tables/t", 3)["path"].to_pylist()) == ["f5", "f6"]
    assert sorted(read_file_list(storage, "tables/t", 2)["path"].to_pylist()) == ["f2", "f5"]
    with pytest.raises(RejectError, match="version 99 of tables/t cannot be read any more"):
        read_file_list(storage, "tables/t", 99)
