"""Tests for `edgewater shards` on an in-memory log."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from edgewater import limits
from edgewater.cli.main import main
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import ShardTable, encode_table, first_table, next_shard_table
from edgewater.protocol.topics import LOG_BATCHES, LOG_TABLES
from stream_jobs import kafka_client
from stream_jobs.checkpoints.restore import try_decode_header
from tests.kit.worker_world import readings_message

PARTITIONS = 3


class Log:
    """A fake log client and producer. If `race` is set, that table is written just before the command's."""

    def __init__(self) -> None:
        self.count = PARTITIONS
        self.records: dict[tuple[str, int], list[bytes]] = {(LOG_TABLES, 0): [encode_table(first_table(PARTITIONS))]}
        self.race: ShardTable | None = None

    def connect(self, *_: Any, **__: Any) -> Log:
        """Stand in for the constructors of the log client and the producer."""
        return self

    def all_tables(self) -> list[ShardTable]:
        """Return the valid shard tables."""
        from edgewater.protocol.shard_tables import decode_valid_tables

        return decode_valid_tables(self.records[LOG_TABLES, 0])

    def write_table(self, table: ShardTable, producer: object) -> bool:
        for each in filter(None, (self.race, table)):
            self.records[LOG_TABLES, 0].append(encode_table(each))
        return self.all_tables()[table.number - 1] == table

    def add_partitions(self, count: int) -> None:
        self.count = count

    def partition_count(self, topic: str) -> int:
        return self.count

    def topic_id(self, topic: str) -> str:
        return "one"

    def offsets(self, topic: str, partition: int) -> tuple[int, int]:
        return 0, len(self.records.get((topic, partition), ()))

    def read(self, topic: str, partition: int, start: int, end: int) -> Iterator[kafka_client.LogRecord]:
        """Return records whose append times are one second apart."""
        for offset in range(start, end):
            value = self.records[topic, partition][offset]
            yield kafka_client.LogRecord(offset, 1000 * offset, None, value)

    def append_now(self, topic: str, partition: int, key: bytes | None, value: bytes) -> int:
        self.records.setdefault((topic, partition), []).append(value)
        return len(self.records[topic, partition]) - 1

    def close(self, timeout_s: float = 0.0) -> None: ...

    def dedup(self, partition: int) -> PartitionDedup:
        """Return the partition's deduplication state after all its records."""
        dedup = PartitionDedup(partition, first_table(PARTITIONS).partitions)
        for offset, value in enumerate(self.records.get((LOG_BATCHES, partition), ())):
            header, body = try_decode_header(value)
            dedup.apply(offset, 0, header, bytes(body))
        return dedup


@pytest.fixture
def log(monkeypatch: pytest.MonkeyPatch) -> Log:
    """Replace the command's log clients with a fake."""
    made = Log()
    monkeypatch.setattr(kafka_client, "LogClient", made.connect)
    monkeypatch.setattr(kafka_client, "LogProducer", made.connect)
    return made


def test_status_shows_shards_and_load_of_every_partition(log: Log, capsys: pytest.CaptureFixture[str]) -> None:
    log.append_now(LOG_BATCHES, 1, None, readings_message("dev-1", 1))
    assert main(["shards", "status"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == "shard table 1, 3 partitions, 0 shards to be moved: -"
    assert [line.split()[0] for line in lines[2:5]] == ["0", "1", "2"]
    assert sum(int(line.split()[1]) for line in lines[2:5]) == limits.SHARDS
    assert lines[5] == "the heaviest partition has 3.00 times the mean load"


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (["move", "1", "--to", "3"], "there is no partition 3; there are 0 to 2"),
        (["move", "300", "--to", "0"], "shards are 0 to 255"),
        (["add-partitions", "2"], "the log has 3 partitions, more than 2; partitions cannot be removed"),
        (["add-partitions", "1001"], "1001"),
        (["balance", "--weights", "1,1"], "2 numbers, the log has 3 partitions"),
        (["balance", "--weights", "1,x,1"], "write one number for each partition"),
        (["balance"], "no batches yet"),
        (["status", "--dir", "nowhere"], "no log runs in nowhere"),
    ],
)
def test_invalid_request_is_rejected_and_writes_no_table(
    log: Log, capsys: pytest.CaptureFixture[str], arguments: list[str], text: str
) -> None:
    assert main(["shards", *arguments]) == 1
    assert text in capsys.readouterr().err
    assert len(log.all_tables()) == 1
    assert log.count == PARTITIONS


def test_dry_run_shows_the_moves_and_writes_nothing(log: Log, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["shards", "add-partitions", "4", "--dry-run"]) == 0
    output = capsys.readouterr().out
    assert "of 256 shards move" in output
    assert "partition 0 -> 3: " in output
    assert (len(log.all_tables()), log.count) == (1, PARTITIONS)


def test_finish_completes_moves_that_no_bridge_handles(log: Log, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["shards", "add-partitions", "4", "--timeout-s", "0"]) == 1
    assert "are not moved after 0 s" in capsys.readouterr().err
    wanted = log.all_tables()[1].partitions
    assert main(["shards", "finish"]) == 0
    dedups = [log.dedup(partition) for partition in range(4)]
    assert all(dedups[wanted[shard]].owns_shard(shard) for shard in range(limits.SHARDS))
    assert sum(dedup.owns_shard(shard) for dedup in dedups for shard in range(limits.SHARDS)) == limits.SHARDS
    capsys.readouterr()
    assert main(["shards", "add-partitions", "4"]) == 0
    assert capsys.readouterr().out == "nothing to move; shard table 2 stays\n"


def test_add_partitions_uses_partitions_from_an_interrupted_run(log: Log) -> None:
    log.add_partitions(4)
    assert main(["shards", "add-partitions", "4", "--no-wait"]) == 0
    assert 3 in log.all_tables()[1].partitions


def test_move_fails_if_another_user_wrote_the_table_first(log: Log, capsys: pytest.CaptureFixture[str]) -> None:
    log.race = next_shard_table(first_table(PARTITIONS), [0] * limits.SHARDS)
    assert main(["shards", "move", "0-255", "--to", "1", "--no-wait"]) == 1
    assert "somebody else wrote shard table 2 just now" in capsys.readouterr().err
    assert log.all_tables()[-1] == log.race


@pytest.mark.slow
def test_finish_applies_several_pending_tables_in_order(log: Log) -> None:
    table = first_table(PARTITIONS)
    for partition in (2, 0, 1):
        table = next_shard_table(table, [partition] * limits.SHARDS)
        log.records[LOG_TABLES, 0].append(encode_table(table))
    assert main(["shards", "finish"]) == 0
    assert all(log.dedup(1).owns_shard(shard) for shard in range(limits.SHARDS))


def test_no_table_is_written_while_earlier_tables_are_missing(log: Log, capsys: pytest.CaptureFixture[str]) -> None:
    """The new table would reuse a number that markers in the log already refer to."""
    assert main(["shards", "add-partitions", "4", "--timeout-s", "0"]) == 1
    assert main(["shards", "finish"]) == 0
    del log.records[LOG_TABLES, 0][1:]
    capsys.readouterr()
    assert main(["shards", "move", "0-9", "--to", "0", "--no-wait"]) == 1
    assert "markers of tables after 1 are in the log, so its shard tables were truncated" in capsys.readouterr().err
    assert len(log.all_tables()) == 1
