"""Tests for the store: topics, settings, limits, crash-safe deletion and the directory lock."""

import asyncio
import itertools
import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from edgewater.errors import StopError
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS
from edgewater.system.clock import ManualClock
from edgewater_server.brokers.log_server.backup import copy_log
from edgewater_server.brokers.log_server.catalog import CommittedOffset, OffsetStore, TopicCatalog
from edgewater_server.brokers.log_server.error_codes import ErrorCode, ProtocolError
from edgewater_server.brokers.log_server.group_commit import GroupCommitter
from edgewater_server.brokers.log_server.maintenance import LogMaintenance
from edgewater_server.brokers.log_server.settings import LogSettings
from edgewater_server.brokers.log_server.store import LogStore
from edgewater_server.brokers.log_server.topic_config import (
    CONFIG_TYPES,
    TopicConfig,
    check_configs,
    get_topic_defaults,
)
from edgewater_server.operations.repair.stopped_partition import StoppedPartition

from .log_records import make_batch, sync


@contextmanager
def store_in(directory: Path, **settings: object) -> Iterator[LogStore]:
    """Open a store whose sync rounds the test runs by hand."""
    loop = asyncio.new_event_loop()
    durability = GroupCommitter(loop)
    try:
        with LogStore(LogSettings(dir=directory, **settings), durability) as store:  # type: ignore[arg-type]
            yield store
    finally:
        durability.stop()
        loop.close()


def code_of(error: pytest.ExceptionInfo[ProtocolError]) -> ErrorCode:
    """Return the Kafka error code of the caught exception."""
    return error.value.code


def test_topic_keeps_its_id_settings_and_records_across_a_restart(tmp_path: Path) -> None:
    with store_in(tmp_path) as store:
        topic = store.create_topic("t", 2, {"message.timestamp.type": "LogAppendTime", "retention.ms": None})
        identity, cluster = topic.id, store.catalog.cluster_id
        store.append("t", 1, make_batch([b"x"] * 5), 1234)
        sync(topic.partitions[1])
        assert store.delete_records("t", 1, 3) == 3
    with store_in(tmp_path) as store:
        topic = store.topics["t"]
        assert (topic.id, store.catalog.cluster_id) == (identity, cluster)
        assert topic.configs == {"message.timestamp.type": "LogAppendTime"}
        assert [each.next_offset for each in topic.partitions] == [0, 5]
        assert topic.partitions[1].log_start_offset == 3


def test_recreated_topic_has_a_new_id_and_no_records_or_offsets(tmp_path: Path) -> None:
    with store_in(tmp_path) as store:
        first = store.create_topic("t", 1, {}).id
        store.append("t", 0, make_batch([b"x"]), 0)
        sync(store.topics["t"].partitions[0])
        store.offsets.commit("g", [CommittedOffset("t", 0, 1)])
        store.delete_topic("t")
        assert not (tmp_path / "t-0").exists()
        assert store.usage.bytes == 0
        assert store.offsets.load_committed("g") == {}
        again = store.create_topic("t", 1, {})
        assert again.id != first
        assert again.partitions[0].next_offset == 0


def test_directories_of_a_deleted_topic_are_removed_after_a_crash(tmp_path: Path) -> None:
    with store_in(tmp_path) as store:
        store.create_topic("t", 2, {})
    catalog = TopicCatalog(tmp_path)
    catalog.delete_topic("t", ["t-0", "t-1"])
    catalog.close()
    with store_in(tmp_path) as store:
        assert store.topics == {}
        assert not list(tmp_path.glob("t-*"))
        assert store.catalog.list_pending_removals() == []


def test_unknown_directory_is_neither_reused_nor_removed(tmp_path: Path) -> None:
    (tmp_path / "t-0").mkdir()
    with store_in(tmp_path) as store, pytest.raises(ProtocolError) as caught:
        store.create_topic("t", 1, {})
    assert code_of(caught) is ErrorCode.KAFKA_STORAGE_ERROR
    assert (tmp_path / "t-0").exists()


@pytest.mark.parametrize("name", ["", ".", "..", "a/b", "a b", "ä", "x" * 250])
def test_invalid_topic_name_is_rejected(tmp_path: Path, name: str) -> None:
    with store_in(tmp_path) as store, pytest.raises(ProtocolError) as caught:
        store.create_topic(name, 1, {})
    assert code_of(caught) is ErrorCode.INVALID_TOPIC_EXCEPTION


def test_each_limit_rejects_with_its_own_error_code(tmp_path: Path) -> None:
    with store_in(tmp_path, partitions_max=3, bytes_max=400, message_bytes_max=1024) as store:
        store.create_topic("t", 2, {})
        for call, code in (
            (lambda: store.create_topic("u", 2, {}), ErrorCode.POLICY_VIOLATION),
            (lambda: store.create_partitions("t", 4), ErrorCode.POLICY_VIOLATION),
            (lambda: store.create_partitions("t", 2), ErrorCode.INVALID_PARTITIONS),
            (lambda: store.create_topic("u", 0, {}), ErrorCode.INVALID_PARTITIONS),
            (lambda: store.create_topic("t", 1, {}), ErrorCode.TOPIC_ALREADY_EXISTS),
            (lambda: store.append("t", 0, make_batch([b"x" * 1024]), 0), ErrorCode.MESSAGE_TOO_LARGE),
            (lambda: store.append("t", 2, make_batch([b"x"]), 0), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
            (lambda: store.append("u", 0, make_batch([b"x"]), 0), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
            (lambda: store.delete_records("t", 0, 1), ErrorCode.OFFSET_OUT_OF_RANGE),
        ):
            with pytest.raises(ProtocolError) as caught:
                call()
            assert code_of(caught) is code
        store.append("t", 0, make_batch([b"x" * 400]), 0)
        assert store.full
        with pytest.raises(ProtocolError, match="bytes_max of 400") as caught:
            store.append("t", 1, make_batch([b"x"]), 0)
        assert code_of(caught) is ErrorCode.KAFKA_STORAGE_ERROR


def test_full_log_accepts_checkpoints(tmp_path: Path) -> None:
    with store_in(tmp_path, bytes_max=400) as store:
        store.create_topic("t", 1, {})
        checkpoints = store.create_topic(LOG_CHECKPOINTS, 1, {}).partitions[0]
        store.append("t", 0, make_batch([b"x" * 400]), 0)
        assert store.full
        store.append(checkpoints.topic, 0, make_batch([b"state"]), 0)
        assert checkpoints.next_offset == 1


def test_deleted_records_leave_the_disk_although_their_segment_never_fills(tmp_path: Path) -> None:
    with store_in(tmp_path) as store:
        partition = store.create_topic("t", 1, {}).partitions[0]
        for offset, value in enumerate([b"private", b"second", b"third"]):
            store.append("t", 0, make_batch([value]), 0)
            sync(partition)
            store.delete_records("t", 0, offset)

        stored = b"".join(path.read_bytes() for path in partition.directory.glob("*.log"))
        assert b"third" in stored
        assert b"private" not in stored


def test_last_record_of_a_quiet_partition_keeps_no_deleted_ones_on_the_disk(tmp_path: Path) -> None:
    folder = tmp_path / "log"
    with store_in(folder) as store:
        partition = store.create_topic(LOG_BATCHES, 1, {}).partitions[0]
        for value in (b"private", b"private", b"last"):
            store.append(LOG_BATCHES, 0, make_batch([value]), 0)
        sync(partition)
        last_batch = partition.read(2, 1000, whole_first=True)
        store.delete_records(LOG_BATCHES, 0, 2)
        sync(partition)

        with closing(LogMaintenance(store, LogSettings(dir=folder), ManualClock())) as maintenance:
            asyncio.run(maintenance.run_once())
        assert partition.read(2, 1000, whole_first=True) == last_batch
        assert b"".join(path.read_bytes() for path in partition.directory.glob("*.log")) == last_batch
        copy_log(folder, tmp_path / "backup")

    assert StoppedPartition(partition.directory, 2).damaged == []
    for directory in (folder, tmp_path / "backup"):
        with store_in(directory) as store:
            partition, appended = store.append(LOG_BATCHES, 0, make_batch([b"next"]), 0)
            assert (partition.read(2, 1000, whole_first=True), appended.base_offset) == (last_batch, 3)


def test_full_log_accepts_appends_again_after_records_are_deleted(tmp_path: Path) -> None:
    with store_in(tmp_path, bytes_max=1000, segment_bytes=4096) as store:
        partition = store.create_topic("t", 1, {}).partitions[0]
        store.append("t", 0, make_batch([b"x" * 1000]), 0)
        sync(partition)
        assert store.full
        assert store.delete_records("t", 0, -1) == 1
        sync(partition)
        assert not store.full
        assert store.usage.bytes == 0
        _, appended = store.append("t", 0, make_batch([b"x"]), 0)
        assert appended.base_offset == 1
        sync(partition)


def test_full_log_frees_space_when_all_but_the_last_records_are_deleted(tmp_path: Path) -> None:
    """Workers keep one record per partition, and an active segment cannot be deleted. With 64 MiB segments, a log with
    a lower `bytes_max` would stay full forever.
    """
    with store_in(tmp_path, bytes_max=200_000) as store:
        partitions = [*store.create_topic("t", 2, {}).partitions, *store.create_topic("u", 1, {}).partitions]
        for each in itertools.cycle(partitions):
            if store.full:
                break
            store.append(each.topic, each.number, make_batch([b"x" * 1000]), 0)
            sync(each)
        for each in partitions:
            store.delete_records(each.topic, each.number, each.next_offset - 1)
            sync(each)
        assert store.usage.bytes < 100_000


def test_added_partitions_survive_a_restart(tmp_path: Path) -> None:
    with store_in(tmp_path) as store:
        store.create_topic("t", 1, {})
        store.create_partitions("t", 3)
    with store_in(tmp_path) as store:
        assert len(store.topics["t"].partitions) == 3


def test_partly_deleted_topic_rejects_appends(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Maintenance is about to remove the topic's directories, so such appends would be lost."""

    def full(_: str) -> None:
        raise sqlite3.OperationalError("disk is full")

    with store_in(tmp_path) as store:
        store.create_topic("t", 1, {})
        with monkeypatch.context() as patched:
            patched.setattr(store.offsets, "delete_topic", full)
            with pytest.raises(sqlite3.OperationalError):
                store.delete_topic("t")
        with pytest.raises(ProtocolError) as caught:
            store.append("t", 0, make_batch([b"x"]), 0)
        assert code_of(caught) is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        store.remove_doomed()
        assert not [*tmp_path.glob("t-*")]


def test_changed_topic_settings_apply_to_the_next_append(tmp_path: Path) -> None:
    with store_in(tmp_path) as store:
        store.create_topic("t", 1, {})
        store.set_configs("t", {"max.message.bytes": "100", "message.timestamp.type": "LogAppendTime"})
        with pytest.raises(ProtocolError) as caught:
            store.append("t", 0, make_batch([b"x" * 100]), 0)
        assert code_of(caught) is ErrorCode.MESSAGE_TOO_LARGE
        _, appended = store.append("t", 0, make_batch([b"x"]), 777)
        assert appended.append_time_ms == 777
        sync(store.topics["t"].partitions[0])


def test_second_store_on_a_directory_is_rejected_with_the_holders_pid(tmp_path: Path) -> None:
    with (
        store_in(tmp_path),
        pytest.raises(StopError, match=r"in use by process \d+; stop that process"),
        store_in(tmp_path),
    ):
        pass


def test_producer_ids_are_unique_across_restarts(tmp_path: Path) -> None:
    given: list[int] = []
    for _ in range(3):
        catalog = TopicCatalog(tmp_path)
        given += [catalog.allocate_producer_id() for _ in range(1500)]
        catalog.close()
    assert len(set(given)) == len(given)


def test_catalog_change_on_a_full_disk_is_rolled_back_and_alerted(tmp_path: Path) -> None:
    with store_in(tmp_path) as store:
        store.create_topic("t", 1, {})
        connection = store.catalog._connection
        (pages,) = connection.execute("PRAGMA page_count").fetchone()
        connection.execute(f"PRAGMA max_page_count = {pages}")
        value = "1" + "0" * 17

        def make_many() -> None:
            for number in range(1000):
                store.create_topic(f"u{number}", 1, {"retention.ms": value, "segment.ms": value})

        with pytest.raises(sqlite3.OperationalError, match="full"):
            make_many()
        assert any("catalog.sqlite cannot be written" in each for each in store.failures)
        assert not connection.in_transaction
        made = set(store.topics)
        store.append("t", 0, make_batch([b"x"]), 0)
        sync(store.topics["t"].partitions[0])
        assert store.delete_records("t", 0, 1) == 1, "records can be deleted on a full disk"
        assert store.failures == []
        connection.execute("PRAGMA max_page_count = 100000")
        store.create_topic("after", 1, {})
    with store_in(tmp_path) as store:
        assert set(store.topics) == made | {"after"}
        assert store.topics["t"].partitions[0].log_start_offset == 1


def test_producer_ids_are_not_issued_if_their_reservation_fails(tmp_path: Path) -> None:
    catalog = TopicCatalog(tmp_path)
    catalog._connection.execute("PRAGMA query_only = 1")
    for _ in range(2):
        with pytest.raises(sqlite3.OperationalError):
            catalog.allocate_producer_id()
    catalog._connection.execute("PRAGMA query_only = 0")
    first = catalog.allocate_producer_id()
    catalog.close()
    catalog = TopicCatalog(tmp_path)
    assert catalog.allocate_producer_id() > first
    catalog.close()


def test_topic_creation_on_a_full_disk_is_rolled_back(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with store_in(tmp_path) as store:
        with monkeypatch.context() as patched:
            make = Path.mkdir

            def full(path: Path, *arguments: object, **options: object) -> None:
                if path.name == "t-1":
                    raise OSError(28, "No space left on device")
                make(path, *arguments, **options)  # type: ignore[arg-type]

            patched.setattr(Path, "mkdir", full)
            with pytest.raises(OSError, match="No space"):
                store.create_topic("t", 2, {})
        assert store.topics == {}
        assert not list(tmp_path.glob("t-*"))
        assert len(store.create_topic("t", 2, {}).partitions) == 2


def test_append_on_a_full_disk_alerts_until_the_next_success(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for refused in ("open", "pwritev"):
        with store_in(tmp_path / refused, segment_bytes=4096) as store:
            partition = store.create_topic("t", 1, {}).partitions[0]
            store.append("t", 0, make_batch([b"x" * 4000]), 0)
            sync(partition)

            def full(*_: object, **__: object) -> int:
                raise OSError(28, "No space left on device")

            with monkeypatch.context() as patched:
                patched.setattr(os, refused, full)
                with pytest.raises(ProtocolError, match="free some space") as caught:
                    store.append("t", 0, make_batch([b"y" * 4000]), 0)
            assert code_of(caught) is ErrorCode.KAFKA_STORAGE_ERROR
            assert "No space left" in store.failures[0]
            _, appended = store.append("t", 0, make_batch([b"y" * 4000]), 0)
            assert appended.base_offset == 1
            assert store.failures == []
            sync(partition)


def test_corrupt_or_newer_catalog_raises_stop_error(tmp_path: Path) -> None:
    (tmp_path / "catalog.sqlite").write_bytes(b"not a database" * 100)
    with pytest.raises(StopError, match="run `edgewater repair"):
        TopicCatalog(tmp_path)


def test_committed_offsets_are_replaced_and_deleted_per_group(tmp_path: Path) -> None:
    offsets = OffsetStore(tmp_path)
    offsets.commit("g", [CommittedOffset("t", 0, 5), CommittedOffset("t", 1, 6, 0, "note")])
    offsets.commit("g", [CommittedOffset("t", 0, 7)])
    offsets.commit("h", [CommittedOffset("t", 0, 1)])
    offsets.close()
    offsets = OffsetStore(tmp_path)
    committed = offsets.load_committed("g")
    assert committed["t", 0].offset == 7
    assert committed["t", 1] == CommittedOffset("t", 1, 6, 0, "note")
    assert sorted(offsets.list_groups()) == ["g", "h"]
    offsets.delete_group("g")
    assert offsets.list_groups() == ["h"]
    offsets.close()


def test_invalid_topic_setting_is_rejected_by_name() -> None:
    assert check_configs({"cleanup.policy": "compact,delete", "retention.ms": "-1", "segment.ms": None}) == {
        "cleanup.policy": "compact,delete",
        "retention.ms": "-1",
    }
    for name, value in (
        ("retention.ms", "soon"),
        ("max.message.bytes", "1"),
        ("cleanup.policy", "forget"),
        ("message.timestamp.type", "Now"),
        ("compression.type", "zstd"),
        ("min.cleanable.dirty.ratio", "2"),
        ("segment.ms", "0"),
        ("no.such.setting", "1"),
    ):
        with pytest.raises(ProtocolError, match=name) as caught:
            check_configs({name: value})
        assert code_of(caught) is ErrorCode.INVALID_CONFIG


def test_topic_defaults_are_valid_settings_with_known_types() -> None:
    values = get_topic_defaults(LogSettings())
    assert check_configs(values) == values
    assert values.keys() <= CONFIG_TYPES.keys()
    assert TopicConfig.from_configs(values, LogSettings()) == TopicConfig.from_configs({}, LogSettings())
