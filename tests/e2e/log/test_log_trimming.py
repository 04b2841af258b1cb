"""Test that the log deletes only records that are in the lake, and counts those that user-set retention deletes."""

import re
import signal
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from kafka import KafkaProducer
from kafka.admin import ConfigResource, ConfigResourceType, KafkaAdminClient

import lake
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.system.clock import ManualClock
from lake.commits import open_commits
from stream_jobs.kafka.client import LogClient
from stream_jobs.worker.log_trimming import INTERVAL_S, REWIND_S, LogTrimmer
from tests.support.fakes.worker_fakes import readings_message
from tests.support.services.servers import EmbeddedLog, EmbeddedMqtt, Services, embedded_services
from tests.support.services.shards_chain import PARTITIONS, ROWS, ShardsChain
from tests.support.wait import DEADLINE_S, until

FULL_BYTES = 500_000
TRIMS_SOON = {
    "EDGEWATER_WORKER__LOG_RETENTION_S": "0",
    "EDGEWATER_WORKER__MAINTENANCE_SHARE": "0.9",
    "EDGEWATER_WORKER__COMMIT_DELAY_MAX_S": "1",  # Only committed records are trimmed.
}


def starts(servers: str) -> list[int]:
    """Return the first offset of each partition."""
    with closing(LogClient(servers)) as client:
        return [client.offsets(LOG_BATCHES, n)[0] for n in range(PARTITIONS)]


def test_bridge_and_worker_killed_on_a_trimmed_log_write_each_row_once(tmp_path: Path) -> None:
    with embedded_services(tmp_path) as services:
        options = ("--checkpoint-interval-s", "0.1", "--checkpoint-records", "20")
        chain = ShardsChain(services, tmp_path, devices=12, options=options)
        chain.worker.environment = TRIMS_SOON
        with chain:
            _trim_and_kill(services.bootstrap_servers, chain)


def _trim_and_kill(servers: str, chain: ShardsChain) -> None:
    until(lambda: min(starts(servers)) > 0, what="every partition to lose its beginning")
    for product in (chain.bridge, chain.worker):
        product.kill()
        before = starts(servers)  # Read earlier, a last trim of the old worker would pass for one of the new.
        product.start()
        until(lambda before=before: min(starts(servers)) > min(before), what="more of it to go")  # type: ignore[misc]
    with closing(LogClient(servers)) as client:
        known = client.committed_offsets(LOG_BATCHES)
    assert list(known) == ["edgewater-readings"]
    kept_from = until(lambda: (chain.worker.status() or {}).get("upkeep", {}).get("log_kept_from"), what="the status")
    chain.quiet()
    rows = chain.check()
    first = starts(servers)
    print(f"figure: the log begins at {first}, kept from {kept_from}; {rows} rows once")


@pytest.mark.extended
def test_quiet_log_that_no_bridge_has_written_is_trimmed_to_its_last_record(services: Services, tmp_path: Path) -> None:
    servers = services.bootstrap_servers
    chain = ShardsChain(services, tmp_path, devices=0)
    chain.worker.environment = TRIMS_SOON
    with chain, closing(KafkaProducer(bootstrap_servers=servers)) as producer:
        partition = chain.partitions()[shard_of("sensor")]

        def append(seqs: range) -> None:
            for seq in seqs:
                producer.send(LOG_BATCHES, readings_message("sensor", seq, rows=1), partition=partition)
            producer.flush()

        append(range(1, 11))
        until(lambda: starts(servers)[partition] > 0, what="the worker to trim the log")
        append(range(11, 21))

        later = ManualClock(round((time.time() + REWIND_S) * 1e6))
        with open_commits(chain.lake) as commits:
            trimmer = LogTrimmer(lambda: LogClient(servers), commits.list_positions, 0, later)

            def trim() -> int:
                later.advance(INTERVAL_S)
                trimmer.trim_if_due()
                return starts(servers)[partition]

            until(lambda: trim() == 19, what="only the last record to remain")

        for product in (chain.bridge, chain.worker):
            product.kill()
            product.start()
        append(range(15, 26))
        until(lambda: chain.count_lake_rows() >= 25, what="the later rows")
        assert chain.count_lake_rows() == 25


@contextmanager
def small_log(directory: Path, bytes_max: int) -> Iterator[tuple[EmbeddedLog, ShardsChain]]:
    """Yield a pipeline whose log is trimmed without delay and rejects appends at `bytes_max` (0 for no limit)."""
    run_dir = directory / "run"
    options = ("--segment-bytes", "16384", "--maintenance-interval-ms", "200", "--bytes-max", str(bytes_max))
    with EmbeddedMqtt(run_dir) as mqtt, EmbeddedLog(directory / "log", run_dir, *options) as log:
        services = Services(kind="embedded", directory=directory, mqtt=mqtt, log=log)
        # The log is retained from the oldest checkpoint on, so checkpoints must be frequent.
        chain = ShardsChain(services, directory, devices=12, options=("--checkpoint-records", "20"))
        chain.worker.environment = TRIMS_SOON
        with chain:
            until(lambda: chain.count_lake_rows() > 100, what="rows in the lake")
            yield log, chain


@pytest.mark.extended
def test_full_log_without_worker_deletes_nothing_and_drains_when_the_worker_returns(tmp_path: Path) -> None:
    with small_log(tmp_path, FULL_BYTES) as (log, chain):
        chain.worker.terminate()
        before = starts(log.bootstrap_servers)
        until(lambda: any("bytes_max" in text for text in log.status()["alarms"]), 2 * DEADLINE_S, "the log to be full")
        until(
            lambda: all(device.accepted - device.trimmed >= 40 for device in chain.devices), what="devices to fill up"
        )
        assert starts(log.bootstrap_servers) == before
        assert log.status()["records_expired"] == 0
        chain.worker.start()
        reached = sum(chain.ends())
        until(lambda: sum(chain.ends()) > reached + 500, 2 * DEADLINE_S, "the log to take more")
        chain.quiet()
        rows = chain.check()
    print(f"figure: a log of {FULL_BYTES} bytes was full without a worker: nothing deleted, {rows} rows once")


@pytest.mark.extended
def test_batches_deleted_by_user_retention_are_counted_in_worker_alarms(tmp_path: Path) -> None:
    with small_log(tmp_path, 0) as (log, chain):
        chain.worker.signal(signal.SIGSTOP)
        unread, servers = chain.ends(), log.bootstrap_servers
        _keep(servers, "60000")
        until(
            lambda: all(a > b for a, b in zip(starts(servers), unread, strict=True)),
            2 * DEADLINE_S,
            "unread records to expire",
        )
        chain.drain()
        _keep(servers, "-1")
        chain.worker.signal(signal.SIGCONT)
        until(lambda: len(_told(chain)) == PARTITIONS, what="the worker to tell")
        chain.resume()
        landed = chain.count_lake_rows()
        until(lambda: chain.count_lake_rows() > landed + 300, what="more rows")
        chain.drain()
        told, expired = sum(_told(chain)), log.status()["records_expired"]
        until(lambda: len(_lost(chain)) <= told, what="the rest to land")
        lost = _lost(chain)
        assert 0 < len(lost) == told <= expired
    print(f"figure: {expired} records expired, {len(lost)} batches had not written, and as many are told as lost")


def _keep(servers: str, size: str) -> None:
    """Set `retention.bytes` of the batches topic. -1 means no limit."""
    with closing(KafkaAdminClient(bootstrap_servers=servers)) as admin:
        limit = ConfigResource(ConfigResourceType.TOPIC, LOG_BATCHES, {"retention.bytes": size})
        admin.alter_configs([limit], incremental=True)


def _told(chain: ShardsChain) -> list[int]:
    """Return the number of lost batches from each of the worker's alarms. There is one alarm per partition."""
    text = r"deleted before they were written; at most ([\d,]+) batch(?:es are| is) lost"
    alarms = (chain.worker.status() or {})["alarms"]
    return [int(count.replace(",", "")) for alarm in alarms for count in re.findall(text, alarm["text"])]


def _lost(chain: ShardsChain) -> set[tuple[str, int]]:
    """Return (device, seq) of the batches missing from the lake. Assert that the others are complete and unique."""
    with lake.open(chain.lake) as here:
        query = "SELECT device, seq, count(*) AS n FROM readings GROUP BY ALL"
        found = here.snapshot().query(query).arrow().to_pylist()
    assert {row["n"] for row in found} == {ROWS}
    accepted = {(device.name, seq) for device in chain.devices for seq in range(1, device.accepted + 1)}
    return accepted - {(row["device"], row["seq"]) for row in found}
