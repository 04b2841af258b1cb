"""kill -9 at the log's seldom points: while topics change, and while a start tidies up what a crash or a disk left."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from kafka.protocol import admin
from kafka.protocol.consumer import OffsetCommitRequest, OffsetCommitResponse

from stream_jobs.kafka_client import LogClient
from tests.kit.services import EmbeddedLog
from tests.kit.wait import until

from .log_wire import Wire, frame

GROUP = "readers"
VALUES = [b"0", b"1", b"2"]
TOPIC_POINTS = {
    "log.topic.create.before": "create", "log.topic.create.noted": "create", "log.topic.create.after": "create",
    "log.topic.grow.before": "grow", "log.topic.grow.noted": "grow", "log.topic.grow.after": "grow",
    "log.topic.delete.before": "delete", "log.topic.delete.noted": "delete", "log.topic.delete.after": "delete",
    "log.topic.remove.before": "delete", "log.topic.remove.gone": "delete", "log.topic.remove.after": "delete",
}  # fmt: skip
"""Point -> the change of a topic that comes to it."""
DONE, EXISTS, GONE, NO_MORE = 0, 36, 3, 37
"""The protocol's codes: it was done now, or had been done before the log died."""


def create(name: str) -> tuple[Any, Any, int]:
    """A topic of two partitions."""
    topic = admin.CreateTopicsRequest.CreatableTopic(
        name=name, num_partitions=2, replication_factor=1, assignments=[], configs=[]
    )
    request = admin.CreateTopicsRequest(topics=[topic], timeout_ms=1000, validate_only=False)
    return request, admin.CreateTopicsResponse, 4


def grow(name: str) -> tuple[Any, Any, int]:
    """A third partition."""
    topic = admin.CreatePartitionsRequest.CreatePartitionsTopic(name=name, count=3, assignments=None)
    request = admin.CreatePartitionsRequest(topics=[topic], timeout_ms=1000, validate_only=False)
    return request, admin.CreatePartitionsResponse, 1


def delete(name: str) -> tuple[Any, Any, int]:
    """No topic."""
    return admin.DeleteTopicsRequest(topic_names=[name], timeout_ms=1000), admin.DeleteTopicsResponse, 3


CHANGES = {"create": create, "grow": grow, "delete": delete}


def changed(log: EmbeddedLog, change: str, name: str) -> int:
    """The code with which the log answers; ConnectionError when it dies."""
    request, response, version = CHANGES[change](name)
    with Wire(log.port) as wire:
        answer = wire.ask(frame(request, version), response, version)
    (one,) = getattr(answer, "topics", None) or getattr(answer, "results", None) or answer.responses
    return int(one.error_code)


def commit(log: EmbeddedLog, name: str, partition: int, offset: int) -> None:
    """As a consumer that assigns its partitions itself."""
    kind = OffsetCommitRequest.OffsetCommitRequestTopic
    each = kind.OffsetCommitRequestPartition(
        partition_index=partition, committed_offset=offset, committed_leader_epoch=-1, committed_metadata=""
    )
    request = OffsetCommitRequest(
        group_id=GROUP, generation_id_or_member_epoch=-1, member_id="", group_instance_id=None,
        topics=[kind(name=name, partitions=[each])],
    )  # fmt: skip
    with Wire(log.port) as wire:
        answer = wire.ask(frame(request, 7), OffsetCommitResponse, 7)
    assert answer.topics[0].partitions[0].error_code == 0, answer


def values_of(log: EmbeddedLog, name: str, partition: int = 0) -> dict[int, bytes]:
    """Offset -> value of all that the partition has."""
    with closing(LogClient(log.bootstrap_servers)) as client:
        start, end = client.offsets(name, partition)
        return {record.offset: record.value for record in client.read(name, partition, start, end)}


def committed(log: EmbeddedLog, name: str) -> dict[int, int]:
    """What the group has committed of the topic, by partition."""
    with closing(LogClient(log.bootstrap_servers)) as client:
        return client.committed_offsets(name).get(GROUP, {})


def append(log: EmbeddedLog, name: str, values: list[bytes], partition: int = 0) -> int:
    """The offset of the first of them."""
    with Wire(log.port) as wire:
        return wire.append(name, values, partition)


@pytest.mark.long
def test_killed_while_a_topic_changes(tmp_path: Path) -> None:
    """The change is there or is not; asked again it is done, and no other topic has noticed. A topic that is made anew
    has nothing of the old one, commits of groups neither: they would go over its first records."""
    file = tmp_path / "crash"
    log = EmbeddedLog(tmp_path / "log", tmp_path / "run", "--upkeep-interval-ms", "200")
    log.process.environment = {"EDGEWATER_CRASH_POINT": f"@{file}"}
    with log:
        assert changed(log, "create", "kept") == DONE
        append(log, "kept", VALUES)
        for number, (point, change) in enumerate(TOPIC_POINTS.items()):
            name = f"t{number}"
            if change != "create":
                assert changed(log, "create", name) == DONE
                append(log, name, VALUES, 1)
                commit(log, name, 1, 3)
            file.write_text(point)
            with pytest.raises(ConnectionError):
                changed(log, change, name)
            assert log.process.wait() == -9, point
            file.unlink()
            log.start()
            assert changed(log, change, name) in (DONE, {"create": EXISTS, "grow": NO_MORE, "delete": GONE}[change])
            if change == "grow":
                assert values_of(log, name, 1) == dict(enumerate(VALUES)), point
                assert append(log, name, VALUES, 2) == 0, point
                assert committed(log, name) == {1: 3}, point
                continue
            if change == "delete":
                until(lambda name=name: not [*log.directory.glob(f"{name}-*")], what=f"{name}'s records to go")  # type: ignore[misc]
                assert changed(log, "create", name) == DONE, point
            assert committed(log, name) == {}, point
            assert values_of(log, name, 1) == {}, point
            assert append(log, name, VALUES, 1) == 0, point
        assert values_of(log, "kept") == dict(enumerate(VALUES))


# -- a start -----------------------------------------------------------------------------------------------------------

BATCHES = 12
SEGMENT_BYTES = 4096
FILL = b"x" * 1500
KEPT_FROM = BATCHES - 2


def unfinished(folder: Path, _: Path) -> int:
    """What compaction and a seal had begun; all records are there."""
    for name in ("00000000000000000000.1.cleaned", "00000000000000000007.seal", "00000000000000000000.tmp"):
        (folder / name).write_bytes(b"half")
    return BATCHES


def superseded(folder: Path, _: Path) -> int:
    """A file that compaction has written beside the one in whose place it is."""
    first = min(folder.glob("*.log"))
    shutil.copy(first, first.with_suffix(".1.log"))
    return BATCHES


def deleted(folder: Path, before: Path) -> int:
    """The first files are there again, though their records are deleted: the names were not synced."""
    present = {path.name for path in folder.glob("*.log")}
    old = sorted(path for path in before.glob("*.log") if path.name not in present)
    assert len(old) > 2, "one is missing between those that are back and those that stayed"
    for path in old[:2]:
        shutil.copy(path, folder)
    return BATCHES


def aside(folder: Path, _: Path) -> int:
    """A disk that has lost the end of the second file, though it was synced: the later ones follow nothing."""
    segments = sorted(folder.glob("*.log"))
    with segments[1].open("r+b") as file:
        file.truncate(segments[1].stat().st_size - 1)
    return int(segments[2].stem) - 1


STARTS: dict[Callable[[Path, Path], int], tuple[str, ...]] = {
    unfinished: ("log.start.unfinished.before", "log.start.unfinished.after"),
    superseded: ("log.start.superseded.before", "log.start.superseded.after"),
    deleted: ("log.start.deleted.before", "log.start.deleted.after"),
    aside: ("log.start.aside.before", "log.start.aside.after", "log.start.aside.after:3"),
}
"""What a start has to tidy up, and where those that try it die, one after the other."""


@pytest.fixture(scope="module")
def stored(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Path]:
    """The directory of a log that has ended, with a topic of several files; and one whose first records are deleted."""
    directory = tmp_path_factory.mktemp("stored")
    whole, shorter = directory / "whole", directory / "shorter"
    with EmbeddedLog(directory / "log", directory / "run", "--segment-bytes", str(SEGMENT_BYTES)) as log:
        assert changed(log, "create", "t") == DONE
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


@pytest.mark.long
@pytest.mark.parametrize("left", STARTS, ids=lambda left: left.__name__)
def test_killed_while_a_start_tidies_up(
    tmp_path: Path, stored: tuple[Path, Path], left: Callable[[Path, Path], int]
) -> None:
    """Each start goes on where the last one was: what is whole is read, and what the disk has lost is told."""
    log = EmbeddedLog(tmp_path / "log", tmp_path / "run", "--segment-bytes", str(SEGMENT_BYTES))
    shutil.copytree(stored[left is deleted], log.directory)
    folder = log.directory / "t-0"
    end = left(folder, stored[0] / "t-0")
    for point in STARTS[left]:
        log.process.environment = {"EDGEWATER_CRASH_POINT": point}
        with pytest.raises(AssertionError, match="ended with -9 before it was ready"):
            log.start()
    log.process.environment = {}
    with log:
        first = KEPT_FROM if left is deleted else 0
        assert values_of(log, "t") == {number: b"%d " % number + FILL for number in range(first, end)}
        assert append(log, "t", [b"next"]) == end
        alarms = log.status()["alarms"]
    names = {path.suffix for path in folder.iterdir()}
    if left is aside:
        assert ".cut" in names
        assert [text for text in alarms if "the disk lost synced data" in text], alarms
    else:
        assert names <= {".log", ".seal"}
        assert not alarms
