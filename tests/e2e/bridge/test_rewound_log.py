"""Test a log that has lost synced data, as after a power failure, with a real bridge, worker and lake."""

import re
import secrets
import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

import lake
from edgewater.protocol.names import new_epoch
from edgewater.protocol.topics import LOG_BATCHES, LOG_TABLES
from edgewater.protocol.wire import encode_close
from stream_jobs.kafka.client import LogProducer
from tests.support.cases import extended_except
from tests.support.processes import Product
from tests.support.services.servers import EmbeddedLog, embedded_services
from tests.support.services.shards_chain import PARTITIONS, ROWS, ShardsChain
from tests.support.wait import DEADLINE_S, until

DEVICES = 6
Seqs = set[tuple[str, int]]


@contextmanager
def _chain(tmp_path: Path) -> Iterator[tuple[EmbeddedLog, ShardsChain]]:
    with embedded_services(tmp_path) as services, ShardsChain(services, tmp_path, devices=DEVICES) as chain:
        log = services.log
        assert isinstance(log, EmbeddedLog)
        until(lambda: chain.count_lake_rows() > 100, what="rows in the lake")
        yield log, chain


def _copied(log: EmbeddedLog, copy: Path) -> None:
    """Stop the log, copy its directory, and start it again."""
    log.stop()
    shutil.copytree(log.directory, copy)
    log.start()


def _put_back(log: EmbeddedLog, copy: Path, folders: str) -> None:
    """Restore the folders that match the glob `folders` from the copy."""
    for old in copy.glob(folders):
        into = log.directory / old.relative_to(copy)
        shutil.rmtree(into)
        shutil.copytree(old, into)


def _grown(log: EmbeddedLog, run_dir: Path, reached: list[int]) -> None:
    """Append records without rows until every partition is longer than it was before the rewind.

    The log runs on another port meanwhile, so that the bridge and worker cannot see it while it is shorter.
    """
    message = encode_close(
        device="stranger", epoch=new_epoch(time.time_ns() // 1000, secrets.randbits(32), 0), seq_last=0
    )
    with EmbeddedLog(log.directory, run_dir) as elsewhere:
        producer = LogProducer(elsewhere.bootstrap_servers)
        for partition in range(PARTITIONS):
            while producer.append_now(LOG_BATCHES, partition, None, message) < reached[partition] + 3:
                pass
        producer.close(5)


def _accepted(chain: ShardsChain) -> Seqs:
    return {(device.name, seq) for device in chain.devices for seq in range(1, device.accepted + 1)}


def _alarmed(product: Product, pattern: str, after: int) -> None:
    """Wait for a matching alarm in the process's stderr. Its status file keeps only the latest alarms."""
    until(
        lambda: re.search(f"ALERT .*{pattern}", product.stderr_path.read_text()[after:]),
        what=f"{pattern!r} as an alarm of {product.name}",
    )  # fmt: skip


def _check(chain: ShardsChain, lost: Seqs) -> int:
    """Assert that the `lost` batches are in `skipped` and all other rows are in the lake once. Return the row count."""
    epochs = {device.name: device.epoch for device in chain.devices}
    wanted = sorted((name, epochs[name], seq, row) for name, seq in _accepted(chain) - lost for row in range(ROWS))

    def rows(query: str) -> list[dict[str, Any]]:
        with lake.open(chain.lake) as here:
            found: list[dict[str, Any]] = here.snapshot().query(query).arrow().to_pylist()
            return found

    until(lambda: chain.count_lake_rows() >= len(wanted), what=f"{len(wanted)} rows in the lake", poll_s=0.3)
    found = rows("SELECT device, epoch, seq, row FROM readings ORDER BY ALL")
    assert [tuple(row.values()) for row in found] == wanted
    skipped = rows("SELECT device, seq_first, seq_last, reason FROM skipped WHERE device IS NOT NULL")
    assert {row["reason"] for row in skipped} == ({"lost"} if lost else set())
    covered = [(row["device"], seq) for row in skipped for seq in range(row["seq_first"], row["seq_last"] + 1)]
    assert sorted(covered) == sorted(lost)
    return len(wanted)


@pytest.mark.parametrize(
    "stopped", extended_except([True, False], True), ids=["processes-stopped", "processes-running"]
)
def test_rewound_log_that_regrew_is_detected_and_missing_batches_are_recorded_as_lost(
    stopped: bool, tmp_path: Path
) -> None:
    """The log is longer than before when the bridge and worker see it, so its length does not reveal the rewind."""
    with _chain(tmp_path) as (log, chain):
        chain.drain_to_lake()
        _copied(log, tmp_path / "copy")
        chain.resume()
        ends = chain.ends()
        until(lambda: sum(chain.ends()) > sum(ends) + 100, what="records that the copy lacks")
        had = chain.drain_to_lake()
        lost: Seqs = set()
        if stopped:
            landed = _accepted(chain)
            assert chain.worker.terminate() == 0
            chain.resume()
            until(lambda: len(_accepted(chain)) > len(landed) + 50, what="batches that do not land")
            chain.drain()
            lost = _accepted(chain) - landed
            assert chain.bridge.terminate() == 0, "which writes checkpoints of all partitions"
        reached = chain.ends()
        told = [len(product.stderr_path.read_text()) for product in (chain.bridge, chain.worker)]
        log.kill()
        _put_back(log, tmp_path / "copy", f"{LOG_BATCHES}-*")
        chain.resume()
        _grown(log, tmp_path / "elsewhere", reached)
        log.start()
        if stopped:
            chain.bridge.start()
            chain.worker.start()
        _alarmed(chain.bridge, "has another record at .*it was rewound|was rewound: it has another record at", told[0])
        if lost:
            _alarmed(chain.worker, "recorded as lost", told[1])
        _alarmed(chain.worker, "has another record at .* than the lake consumed there", told[1])
        until(lambda: chain.count_lake_rows() > had + 100, what="rows accepted after the log was set back")
        chain.quiet()
        rows = _check(chain, lost)
        assert ("recorded as lost" in chain.worker.stderr_path.read_text()) == bool(lost)
        with lake.open(chain.lake) as opened:
            causes = opened.query("SELECT DISTINCT reason FROM skipped WHERE device IS NULL").dicts()
        assert causes == [{"reason": "log_rewound"}]
    print(f"figure: {had} rows before, {len(lost)} batches lost, {rows} rows in all; partitions had reached {reached}")


@pytest.mark.extended
def test_restarted_bridge_rebuilds_rewound_shard_tables_from_markers(tmp_path: Path) -> None:
    """`test_bridge_mover` covers bridges that still have the tables in memory."""
    with _chain(tmp_path) as (log, chain):
        chain.drain_to_lake()
        _copied(log, tmp_path / "copy")
        chain.resume()
        chain.shards("move", "0-40", "--to", "1", "--timeout-s", str(DEADLINE_S))
        moved = chain.partitions()
        chain.drain_to_lake()
        told = len(chain.bridge.stderr_path.read_text())
        chain.bridge.kill()
        log.kill()
        _put_back(log, tmp_path / "copy", f"{LOG_TABLES}-*")
        log.start()
        assert chain.partitions() != moved
        chain.bridge.start()
        _alarmed(chain.bridge, "lacks tables 2 to 2: .* from the markers in the partitions", told)
        until(lambda: chain.partitions() == moved, what="the table to be there again")
        chain.resume()
        chain.shards("move", "20-60", "--to", "2", "--timeout-s", str(DEADLINE_S))
        chain.quiet()
        rows = chain.check()
        assert set(chain.partitions()[20:61]) == {2}
    print(f"figure: {rows} rows")
