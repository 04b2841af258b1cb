"""Run a Kafka server, worker processes and a lake for worker tests, with a ledger of what was produced."""

import itertools
import random
import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import lake
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import LOG_BATCHES
from stream_jobs.kafka.client import LogClient, LogProducer, ensure_topics
from tests.support.data.lake_rows import landed_rows
from tests.support.fakes.worker_fakes import expected_rows, readings_message
from tests.support.processes import Product, edgewater
from tests.support.services.servers import EmbeddedLog
from tests.support.wait import DEADLINE_S, until

PARTITIONS = 4
SESSION_TIMEOUT_S = 2


class Chain:
    """A log, workers, a lake, and the ledger of what was produced."""

    def __init__(self, directory: Path, place: str | Path | None = None, partitions: int = PARTITIONS) -> None:
        self.directory = directory
        self.lake = place or directory / "lake"
        self.run_dir = directory / "run"
        self.log = EmbeddedLog(directory / "log", self.run_dir).start()
        ensure_topics(self.log.bootstrap_servers, partitions)
        self.producer = LogProducer(self.log.bootstrap_servers)
        with closing(LogClient(self.log.bootstrap_servers)) as client:
            self.table = client.ensure_tables(partitions, self.producer)[0].partitions
        self.ledger: list[tuple[str, int, int]] = []
        self._seqs: dict[str, Iterator[int]] = {}
        self._lock = threading.Lock()

    def worker(self, name: str = "worker", job: Path | None = None, **environment: str) -> Product:
        """Return a worker process that has not been started. It runs the job file `job`, or the default job."""
        options = {
            "bootstrap-servers": self.log.bootstrap_servers,
            "lake": self.lake,
            "run-dir": self.run_dir,
            "name": name,
            "session-timeout-s": SESSION_TIMEOUT_S,
            "commit-interval-s": 0.1,
            "commit-delay-max-s": 0,
        }
        options |= {} if job is None else {"job": job}
        flags = [str(part) for option, value in options.items() for part in (f"--{option}", value)]
        command = edgewater("worker", "run", *flags)
        return Product(self.run_dir, name, command, environment=environment)

    def send(self, message: bytes, device: str) -> None:
        """Append a message to the device's partition, without waiting for the result or retrying."""
        partition = self.table[shard_of(device)]
        self.producer.append(LOG_BATCHES, partition, device.encode(), message, lambda *_: None)

    def produce(self, rng: random.Random, count: int) -> None:
        """Send batches from ten devices. Some are duplicated, and some are resent out of order."""
        for _ in range(count):
            device = f"dev-{rng.randrange(10)}"
            seq = next(self._seqs.setdefault(device, itertools.count(1)))
            rows = rng.randrange(1, 30)
            message = readings_message(device, seq, rows=rows)
            with self._lock:
                self.ledger.append((device, seq, rows))
            for _ in range(rng.choice([1, 1, 1, 2])):
                self.send(message, device)
            old_device, old_seq, old_rows = rng.choice(self.ledger)
            self.send(readings_message(old_device, old_seq, rows=old_rows), old_device)

    def query(self, sql: str) -> list[dict[str, Any]]:
        """Run a query on the latest published snapshot and return its rows."""
        with lake.open(self.lake) as data_lake:
            rows: list[dict[str, Any]] = data_lake.snapshot().query(sql).arrow().to_pylist()
            return rows

    def expect_everything(self, timeout_s: float = DEADLINE_S) -> None:
        """Wait until the lake has as many rows as the ledger, then assert that their keys and values match."""
        expected = expected_rows(self.ledger)
        until(
            lambda: landed_rows(self.lake) >= len(expected),
            timeout_s,
            f"{len(expected)} rows in the lake",
        )
        rows = self.query("SELECT device, epoch, seq, row, value FROM readings ORDER BY ALL")
        assert [tuple(row.values()) for row in rows] == expected
        (counted,) = self.query("SELECT sum(count)::BIGINT AS n FROM readings_1m")
        assert counted["n"] == len(expected)
