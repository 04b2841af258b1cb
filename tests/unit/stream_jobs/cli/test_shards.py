"""Tests for `edgewater shards` on an in-memory log."""

import pytest

from edgewater import limits
from edgewater.cli.main import main
from edgewater.protocol.shard_tables import ShardTable, encode_table, first_table, next_shard_table
from edgewater.protocol.topics import LOG_BATCHES, LOG_TABLES
from edgewater.system.clock import ManualClock
from stream_jobs.kafka import client as kafka_client
from tests.support.fakes.fake_log import FakeLog, FakeLogClient, FakeLogProducer
from tests.support.fakes.worker_fakes import readings_message

PARTITIONS = 3


class Client(FakeLogClient):
    """A fake log client. If `race` is set, that table is written just before the command's."""

    race: ShardTable | None = None

    def write_table(self, table: ShardTable, producer: object) -> bool:
        if self.race is not None:
            super().write_table(self.race, producer)
        return super().write_table(table, producer)


@pytest.fixture
def log(monkeypatch: pytest.MonkeyPatch) -> FakeLog:
    """Connect the command to a fake log."""
    log = FakeLog(ManualClock(), PARTITIONS)
    monkeypatch.setattr(kafka_client, "LogClient", lambda *_, **__: Client(log))
    monkeypatch.setattr(kafka_client, "LogProducer", lambda *_, **__: FakeLogProducer(log))
    return log


def test_status_shows_shards_and_load_of_every_partition(log: FakeLog, capsys: pytest.CaptureFixture[str]) -> None:
    log.append(LOG_BATCHES, 1, None, readings_message("dev-1", 1))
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
    log: FakeLog, capsys: pytest.CaptureFixture[str], arguments: list[str], text: str
) -> None:
    assert main(["shards", *arguments]) == 1
    assert text in capsys.readouterr().err
    assert len(log.tables()) == 1
    assert log.partitions == PARTITIONS


def test_dry_run_shows_the_moves_and_writes_nothing(log: FakeLog, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["shards", "add-partitions", "4", "--dry-run"]) == 0
    output = capsys.readouterr().out
    assert "of 256 shards move" in output
    assert "partition 0 -> 3: " in output
    assert (len(log.tables()), log.partitions) == (1, PARTITIONS)


def test_finish_completes_moves_that_no_bridge_handles(log: FakeLog, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["shards", "add-partitions", "4", "--timeout-s", "0"]) == 1
    assert "are not moved after 0 s" in capsys.readouterr().err
    wanted = log.tables()[1].partitions
    assert main(["shards", "finish"]) == 0
    dedups = [log.deduplicate(partition) for partition in range(4)]
    assert all(dedups[wanted[shard]].owns_shard(shard) for shard in range(limits.SHARDS))
    assert sum(dedup.owns_shard(shard) for dedup in dedups for shard in range(limits.SHARDS)) == limits.SHARDS
    capsys.readouterr()
    assert main(["shards", "add-partitions", "4"]) == 0
    assert capsys.readouterr().out == "nothing to move; shard table 2 stays\n"


def test_add_partitions_uses_partitions_from_an_interrupted_run(log: FakeLog) -> None:
    log.partitions = 4
    assert main(["shards", "add-partitions", "4", "--no-wait"]) == 0
    assert 3 in log.tables()[1].partitions


def test_move_fails_if_another_user_wrote_the_table_first(
    log: FakeLog, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    other_table = next_shard_table(first_table(PARTITIONS), [0] * limits.SHARDS)
    monkeypatch.setattr(Client, "race", other_table)
    assert main(["shards", "move", "0-255", "--to", "1", "--no-wait"]) == 1
    assert "somebody else wrote shard table 2 just now" in capsys.readouterr().err
    assert log.tables()[-1] == other_table


def test_finish_applies_several_pending_tables_in_order(log: FakeLog) -> None:
    table = first_table(PARTITIONS)
    for partition in (2, 0, 1):
        table = next_shard_table(table, [partition] * limits.SHARDS)
        log.append(LOG_TABLES, 0, None, encode_table(table))
    assert main(["shards", "finish"]) == 0
    assert all(log.deduplicate(1).owns_shard(shard) for shard in range(limits.SHARDS))


def test_no_table_is_written_while_earlier_tables_are_missing(log: FakeLog, capsys: pytest.CaptureFixture[str]) -> None:
    """The new table would reuse a number that markers in the log already refer to."""
    assert main(["shards", "add-partitions", "4", "--timeout-s", "0"]) == 1
    assert main(["shards", "finish"]) == 0
    log.truncate(LOG_TABLES, 0, 1)
    capsys.readouterr()
    assert main(["shards", "move", "0-9", "--to", "0", "--no-wait"]) == 1
    assert "markers of tables after 1 are in the log, so its shard tables were truncated" in capsys.readouterr().err
    assert len(log.tables()) == 1
