"""`edgewater up` with a backlog of readings, and a job that scores them slowly and records each of its calls."""

import signal
import subprocess
import time
from array import array
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple

from edgewater.protocol.columns import dictionary_column, float_column, timestamp_column
from edgewater.protocol.names import new_epoch
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.protocol.wire import encode_batch, encode_columns
from edgewater.status.brokers import LogStatus
from edgewater.status.decoding import load_status
from lake.commits import Commits, open_commits
from stream_jobs.kafka.client import LogClient, LogProducer
from tests.support.processes import edgewater
from tests.support.wait import DEADLINE_S, until

DEVICES = 200
BATCH_ROWS = 10
PARTITIONS = 4
SETTINGS = f"[project]\njobs = {{jobs}}\n\n[bridge]\npartitions = {PARTITIONS}\n"
"""The partitions exist from the start, because a stateless step can divide only a backlog that is spread over them."""
JOB = """
import os, time
from edgewater import Job

job = Job("scoring", processes={processes})

def score(table, row):
    with open(f"{folder}/{{table}}.calls", "a") as calls:
        calls.write(f"{{os.getpid()}} {{time.time()}}\\n")
    end_s = time.thread_time() + {row_cpu_s}
    while time.thread_time() < end_s:
        sum(range(1000))
    return dict(ts=row["ts"], device=row["device"], score=row["value"] * {factor})
"""
STEPS = {
    "stateless": """
@job.step(stream="readings", table="stateless")
def stateless(rows):
    return [score("stateless", row) for row in rows.to_pylist()]
""",
    "keyed": """
@job.step(stream="readings", table="keyed", key="device")
def keyed(row, state):
    return score("keyed", row)
""",
    "stored": """
@job.step(stream="readings", table="stored", stored=True)
def stored(rows):
    return [score("stored", row) for row in rows.to_pylist()]
""",
}


class Call(NamedTuple):
    pid: int
    at: float


class ScoringSite:
    """The readings have the values 0, 1, 2 and so on. Each kind of step writes the table of its name."""

    def __init__(self, folder: Path, lake: Commits) -> None:
        self.folder = folder
        self.run_dir = folder / "data" / "run"
        self._lake = lake
        self._first_us = time.time_ns() // 1000 - 3600_000_000
        self._rows = 0
        self._batches = 0

    def send(self, rows: int) -> None:
        """Append readings to the log, and wait until the lake has them."""
        address = f"127.0.0.1:{load_status(self.run_dir, 'log', LogStatus).port}"
        values = range(self._rows, self._rows + rows)
        self._rows += rows
        with closing(LogClient(address, timeout_s=DEADLINE_S)) as client, closing(LogProducer(address)) as producer:
            shards, _ = client.ensure_tables(PARTITIONS, producer)
            for start in range(0, rows, BATCH_ROWS):
                device, batch = self._encode_next_batch(values[start : start + BATCH_ROWS])
                producer.append(LOG_BATCHES, shards.partitions[shard_of(device)], None, batch, lambda *_: None)
            until(lambda: self.count("readings") == self._rows, what="the readings", poll_s=0.2)

    def _encode_next_batch(self, values: range) -> tuple[str, bytes]:
        earlier, number = divmod(self._batches, DEVICES)
        self._batches += 1
        columns = [
            timestamp_column("ts", array("q", [self._first_us + value * 1000 for value in values])),
            dictionary_column("name", array("B", [0] * len(values)), ("level",)),
            float_column("value", array("d", values)),
        ]
        device = f"pump-{number}"
        epoch = new_epoch(self._first_us, 1, 0)
        body = encode_columns(columns)
        return device, encode_batch(
            body, device=device, epoch=epoch, seq=earlier + 1, rows=len(values), stream="readings"
        )

    def save_job(self, kinds: Sequence[str], processes: int, *, row_cpu_s: float = 0.0, factor: int = 1) -> None:
        head = JOB.format(folder=self.folder, processes=processes, row_cpu_s=row_cpu_s, factor=factor)
        (self.folder / "scoring.py").write_text(head + "".join(STEPS[kind] for kind in kinds))
        (self.folder / "edgewater.toml").write_text(SETTINGS.format(jobs=["scoring.py"]))

    def count(self, table: str) -> int:
        snapshot = self._lake.snapshot()
        return snapshot.rows(table) if table in snapshot.tables else 0

    def read_scores(self, table: str) -> list[float]:
        return self._lake.snapshot().query(f'SELECT score FROM "{table}" ORDER BY ts').arrow()[0].to_pylist()

    def read_calls(self, table: str) -> list[Call]:
        lines = (self.folder / f"{table}.calls").read_text().splitlines()
        return [Call(int(pid), float(at)) for pid, at in map(str.split, lines)]


@contextmanager
def run_scoring_site(folder: Path) -> Iterator[ScoringSite]:
    """Run `up` in `folder`, at first without a job."""
    (folder / "edgewater.toml").write_text(SETTINGS.format(jobs=[]))
    output = folder / "up.log"
    command = edgewater("up", "--config", "edgewater.toml", "--dir", "data", "--mqtt-port", "0", "--http-port", "0")
    with output.open("wb") as log:  # A forked process would hide the time that a job needs to start.
        up = subprocess.Popen(command, cwd=folder, stdout=log, stderr=log)
    try:
        until(lambda: up.poll() is not None or "Ctrl-C ends" in output.read_text(), 2 * DEADLINE_S)
        assert up.poll() is None, output.read_text()
        with open_commits(folder / "data" / "lake") as lake:
            yield ScoringSite(folder, lake)
    finally:
        up.send_signal(signal.SIGTERM)
        up.wait(DEADLINE_S)
