"""Kill the log at its rarely reached crash points: during topic changes and during recovery at startup."""

import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from kafka.protocol import admin
from kafka.protocol.consumer import OffsetCommitRequest, OffsetCommitResponse

from stream_jobs.kafka.client import LogClient
from tests.support.services.log_wire import Wire, frame
from tests.support.services.servers import EmbeddedLog
from tests.support.wait import until

GROUP = "readers"
VALUES = [b"0", b"1", b"2"]
TOPIC_POINTS = {
    "log.topic.create.before": "create", "log.topic.create.noted": "create", "log.topic.create.after": "create",
    "log.topic.grow.before": "grow", "log.topic.grow.noted": "grow", "log.topic.grow.after": "grow",
    "log.topic.delete.before": "delete", "log.topic.delete.noted": "delete", "log.topic.delete.after": "delete",
    "log.topic.remove.before": "delete", "log.topic.remove.gone": "delete", "log.topic.remove.after": "delete",
}  # fmt: skip
"""The topic change that reaches each crash point."""
DONE, EXISTS, GONE, NO_MORE = 0, 36, 3, 37
"""Kafka error codes: success, or the change had already been made before the log was killed."""


def create(name: str) -> tuple[Any, Any, int]:
    """Build a request that creates a topic with two partitions."""
    topic = admin.CreateTopicsRequest.CreatableTopic(
        name=name, num_partitions=2, replication_factor=1, assignments=[], configs=[]
    )
    request = admin.CreateTopicsRequest(topics=[topic], timeout_ms=1000, validate_only=False)
    return request, admin.CreateTopicsResponse, 4


def grow(name: str) -> tuple[Any, Any, int]:
    """Build a request that adds a third partition."""
    topic = admin.CreatePartitionsRequest.CreatePartitionsTopic(name=name, count=3, assignments=None)
    request = admin.CreatePartitionsRequest(topics=[topic], timeout_ms=1000, validate_only=False)
    return request, admin.CreatePartitionsResponse, 1


def delete(name: str) -> tuple[Any, Any, int]:
    """Build a request that deletes the topic."""
    return admin.DeleteTopicsRequest(topic_names=[name], timeout_ms=1000), admin.DeleteTopicsResponse, 3


CHANGES = {"create": create, "grow": grow, "delete": delete}


def change_topic(log: EmbeddedLog, change: str, name: str) -> int:
    """Send a topic change and return the error code. Raise ConnectionError if the log dies."""
    request, response, version = CHANGES[change](name)
    with Wire(log.port) as wire:
        answer = wire.ask(frame(request, version), response, version)
    (result,) = getattr(answer, "topics", None) or getattr(answer, "results", None) or answer.responses
    return int(result.error_code)


def commit(log: EmbeddedLog, name: str, partition: int, offset: int) -> None:
    """Commit an offset like a consumer with manually assigned partitions."""
    kind = OffsetCommitRequest.OffsetCommitRequestTopic
    partition_offset = kind.OffsetCommitRequestPartition(
        partition_index=partition, committed_offset=offset, committed_leader_epoch=-1, committed_metadata=""
    )
    request = OffsetCommitRequest(
        group_id=GROUP,
        generation_id_or_member_epoch=-1,
        member_id="",
        group_instance_id=None,
        topics=[kind(name=name, partitions=[partition_offset])],
    )
    with Wire(log.port) as wire:
        answer = wire.ask(frame(request, 7), OffsetCommitResponse, 7)
    assert answer.topics[0].partitions[0].error_code == 0, answer


def read_values(log: EmbeddedLog, name: str, partition: int = 0) -> dict[int, bytes]:
    """Return all values of the partition by offset."""
    with closing(LogClient(log.bootstrap_servers)) as client:
        start, end = client.offsets(name, partition)
        return {record.offset: record.value for record in client.read(name, partition, start, end)}


def read_committed_offsets(log: EmbeddedLog, name: str) -> dict[int, int]:
    """Return the group's committed offsets by partition."""
    with closing(LogClient(log.bootstrap_servers)) as client:
        return client.committed_offsets(name).get(GROUP, {})


def append(log: EmbeddedLog, name: str, values: list[bytes], partition: int = 0) -> int:
    """Append `values` and return the offset of the first."""
    with Wire(log.port) as wire:
        return wire.append(name, values, partition)


@pytest.mark.extended
def test_topic_change_interrupted_by_sigkill_completes_on_retry(tmp_path: Path) -> None:
    """A recreated topic must not inherit committed offsets, or consumers would skip its first records."""
    file = tmp_path / "crash"
    log = EmbeddedLog(tmp_path / "log", tmp_path / "run", "--maintenance-interval-ms", "200")
    log.process.environment = {"EDGEWATER_CRASH_POINT": f"@{file}"}
    with log:
        assert change_topic(log, "create", "kept") == DONE
        append(log, "kept", VALUES)
        for number, (point, change) in enumerate(TOPIC_POINTS.items()):
            name = f"t{number}"
            if change != "create":
                assert change_topic(log, "create", name) == DONE
                append(log, name, VALUES, 1)
                commit(log, name, 1, 3)
            file.write_text(point)
            with pytest.raises(ConnectionError):
                change_topic(log, change, name)
            assert log.process.wait() == -9, point
            file.unlink()
            log.start()
            assert change_topic(log, change, name) in (
                DONE,
                {"create": EXISTS, "grow": NO_MORE, "delete": GONE}[change],
            )
            if change == "grow":
                assert read_values(log, name, 1) == dict(enumerate(VALUES)), point
                assert append(log, name, VALUES, 2) == 0, point
                assert read_committed_offsets(log, name) == {1: 3}, point
                continue
            if change == "delete":
                until(lambda name=name: not [*log.directory.glob(f"{name}-*")], what=f"{name}'s records to go")  # type: ignore[misc]
                assert change_topic(log, "create", name) == DONE, point
            assert read_committed_offsets(log, name) == {}, point
            assert read_values(log, name, 1) == {}, point
            assert append(log, name, VALUES, 1) == 0, point
        assert read_values(log, "kept") == dict(enumerate(VALUES))


# -- a start -----------------------------------------------------------------------------------------------------------

BATCHES = 12
SEGMENT_BYTES = 4096
FILL = b"x" * 1500
KEPT_FROM = BATCHES - 2


def leave_partial_files(folder: Path, _: Path) -> int:
    """Leave partial files of compaction and segment indexing. Return the expected end offset."""
    for name in ("00000000000000000000.1.cleaned", "00000000000000000007.seal", "00000000000000000000.tmp"):
        (folder / name).write_bytes(b"half")
    return BATCHES


def leave_superseded_segment(folder: Path, _: Path) -> int:
    """Leave a compacted segment beside the segment it replaces. Return the expected end offset."""
    first = min(folder.glob("*.log"))
    shutil.copy(first, first.with_suffix(".1.log"))
    return BATCHES


def restore_deleted_segments(folder: Path, before: Path) -> int:
    """Restore deleted segments, as if the directory had not been synced. Return the expected end offset."""
    present = {path.name for path in folder.glob("*.log")}
    old = sorted(path for path in before.glob("*.log") if path.name not in present)
    assert len(old) > 2, "there must be a gap between the restored and the remaining segments"
    for path in old[:2]:
        shutil.copy(path, folder)
    return BATCHES


def tear_middle_segment(folder: Path, _: Path) -> int:
    """Truncate the second segment, and remove all evidence that it was synced. Return the expected end offset."""
    for path in [folder / "synced", *folder.glob("*.seal")]:
        path.unlink()
    segments = sorted(folder.glob("*.log"))
    with segments[1].open("r+b") as file:
        file.truncate(segments[1].stat().st_size - 1)
    return int(segments[2].stem) - 1


RECOVERY_POINTS: dict[Callable[[Path, Path], int], tuple[str, ...]] = {
    leave_partial_files: ("log.start.unfinished.before", "log.start.unfinished.after"),
    leave_superseded_segment: ("log.start.superseded.before", "log.start.superseded.after"),
    restore_deleted_segments: ("log.start.deleted.before", "log.start.deleted.after"),
    tear_middle_segment: ("log.start.aside.before", "log.start.aside.after", "log.start.aside.after:3"),
}
"""For each kind of damage, the crash points at which successive recoveries are killed."""


@pytest.fixture(scope="module")
def log_copies(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Path]:
    """Return two directories of a stopped log: before and after its first segments were deleted."""
    directory = tmp_path_factory.mktemp("stored")
    whole, shorter = directory / "whole", directory / "shorter"
    with EmbeddedLog(directory / "log", directory / "run", "--segment-bytes", str(SEGMENT_BYTES)) as log:
        assert change_topic(log, "create", "t") == DONE
        for number in range(BATCHES):
            assert append(log, "t", [b"%d " % number + FILL]) == number
        log.stop()
        shutil.copytree(log.directory, whole)
        log.start()
        with closing(LogClient(log.bootstrap_servers)) as client:
            client.delete_records("t", 0, KEPT_FROM)
        log.stop()
        shutil.copytree(log.directory, shorter)
    return whole, shorter


@pytest.mark.extended
@pytest.mark.parametrize("damage", RECOVERY_POINTS, ids=lambda damage: damage.__name__)
def test_log_killed_during_recovery_keeps_intact_records_and_reports_lost_data(
    tmp_path: Path, log_copies: tuple[Path, Path], damage: Callable[[Path, Path], int]
) -> None:
    log = EmbeddedLog(tmp_path / "log", tmp_path / "run", "--segment-bytes", str(SEGMENT_BYTES))
    shutil.copytree(log_copies[damage is restore_deleted_segments], log.directory)
    folder = log.directory / "t-0"
    end = damage(folder, log_copies[0] / "t-0")
    for point in RECOVERY_POINTS[damage]:
        log.process.environment = {"EDGEWATER_CRASH_POINT": point}
        with pytest.raises(AssertionError, match="ended with -9 before it was ready"):
            log.start()
    log.process.environment = {}
    with log:
        first = KEPT_FROM if damage is restore_deleted_segments else 0
        assert read_values(log, "t") == {number: b"%d " % number + FILL for number in range(first, end)}
        assert append(log, "t", [b"next"]) == end
        alarms = log.status()["alarms"]
    names = {path.suffix or path.name for path in folder.iterdir()}
    if damage is tear_middle_segment:
        assert ".cut" in names
        assert [text for text in alarms if "the disk lost synced data" in text], alarms
    else:
        assert names <= {".log", ".seal", "synced"}
        assert not alarms
