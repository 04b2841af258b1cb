"""Send slow readings to real workers at a fixed rate while a reader queries, and see whether maintenance keeps up.

    python benchmarks/lasting_rate.py [--rate 25000] [--workers 4] [--seconds 120] [--maintenance-share 0.2]
    python benchmarks/lasting_rate.py --minutes-as-view
    python benchmarks/lasting_rate.py --quick

Each series has a reading a minute, by times that run faster than the clock. Batches of many devices, as a mapping
makes them, go straight to the embedded log, so that sending takes little CPU. The lake starts with a history, and the
workers have their default settings. Every two seconds, a reader asks for one device's readings.

A worker's maintenance rests in proportion to the time that it has worked, which includes waiting for a core, for the
disk and for the worker's other threads. So a worker whose maintenance is busy for its whole share of the time is at its
limit. Its merges then take more files at once, which is cheaper, and beyond that the number of files keeps growing.

A short run understates compaction, because files do not reach their final size. Hours are stored at the first check,
which comes after five minutes. `shared_maintenance.py` has the cost of both.

The exit status is 1 unless the readings, minutes and hours agree with what was sent, and no worker reports an error.
"""

from __future__ import annotations

import argparse
import itertools
import json
import statistics
import sys
import tempfile
import time
from array import array
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.support.maintenance_timers import KINDS
from benchmarks.support.measure import Cost, Meter, median, print_table
from benchmarks.support.slow_readings import NAMES, Integers, SlowFleet
from benchmarks.support.stored_rows import count_landed
from edgewater.protocol.columns import dictionary_column, float_column, timestamp_column
from edgewater.protocol.names import new_epoch
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.streams import DEVICE
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.protocol.wire import encode_batch, encode_columns
from stream_jobs.kafka_client import LogClient, LogProducer
from stream_jobs.worker.settings import WorkerSettings
from tests.support.processes import Product, python_module
from tests.support.services.servers import EmbeddedLog
from tests.support.wait import until

TIMEOUT_S = 300
BATCHES_PER_S = 5
"""For each partition."""
SAMPLE_INTERVAL_S = 2.0
PERIODS = 6
TABLES = ("readings", "readings_1m")
QUERY = "SELECT name, count(*), avg(value) FROM readings WHERE device = '{}' GROUP BY name"


class Sender:
    """Appends the fleet's messages from number `first` on to the log. Each partition gets its own devices."""

    def __init__(self, servers: str, partitions: int, fleet: SlowFleet, first: int) -> None:
        self.messages = first
        """The number of the next message."""
        self._fleet = fleet
        self._epoch = new_epoch(time.time_ns() // 1000, 1, 0)
        self._errors: list[Exception] = []
        with closing(LogClient(servers, client_id="bench")) as client:
            client.ensure_topics(partitions)
            self._producer = LogProducer(servers, client_id="bench")
            table = client.ensure_tables(partitions, self._producer)[1]

        self._senders: dict[int, str] = {}
        """By partition, a name that belongs to it."""
        names = (f"sender-{number}" for number in itertools.count())
        while len(self._senders) < partitions:
            name = next(names)
            self._senders.setdefault(table.partitions[shard_of(name)], name)

    def send(self, rate: int, seconds: int) -> None:
        """Send `rate` readings a second, and wait until the log has them all."""
        count = rate // len(NAMES) // BATCHES_PER_S
        started_s = time.monotonic()
        for seq in range(1, seconds * BATCHES_PER_S + 1):
            time.sleep(max(0.0, started_s + seq / BATCHES_PER_S - time.monotonic()))
            messages = np.arange(self.messages, self.messages + count)
            for partition, name in self._senders.items():
                batch = self._encode(name, seq, messages[messages % len(self._senders) == partition])
                self._producer.append(LOG_BATCHES, partition, name.encode(), batch, self._note_result)
            self.messages += count

        self._producer.close(TIMEOUT_S)
        if self._errors:
            raise self._errors[0]

    def _note_result(self, _offset: int, _time_ms: int, error: Exception | None) -> None:
        if error is not None:
            self._errors.append(error)

    def _encode(self, sender: str, seq: int, messages: Integers) -> bytes:
        fleet = self._fleet
        devices, codes = np.unique(messages % fleet.devices, return_inverse=True)
        device_names = tuple(fleet.device_names[device] for device in devices.tolist())
        times_us = np.repeat(fleet.compute_times_ms(messages) * 1000, len(NAMES))
        columns = [
            timestamp_column("ts", array("q", times_us.tobytes())),
            dictionary_column("name", array("B", range(len(NAMES))) * len(messages), NAMES),
            float_column("value", array("d", fleet.compute_values(messages).tobytes())),
            dictionary_column(
                DEVICE, array("i", np.repeat(codes, len(NAMES)).astype(np.int32).tobytes()), device_names
            ),
        ]
        # Uncompressed, they are about as large as the agents' own batches, by whose size workers decide when to commit.
        return encode_batch(
            encode_columns(columns),
            device=sender,
            epoch=self._epoch,
            seq=seq,
            rows=len(times_us),
            stream="readings",
            shared=True,
            compress=False,
        )


class Worker(Product):
    """A worker whose maintenance is timed."""

    forked = False

    def __init__(self, folder: Path, number: int, servers: str, share: float) -> None:
        name = f"worker-{number}"
        self._timers = folder / f"{name}-timers.json"
        options = ["--lake", str(folder / "lake"), "--run-dir", str(folder / "run"), "--name", name]
        options += ["--bootstrap-servers", servers, "--maintenance-share", str(share)]
        command = python_module("benchmarks.support.maintenance_timers", self._timers, "worker", "run", *options)
        super().__init__(folder / "run", name, command, end_timeout_s=TIMEOUT_S)

    def read_state(self) -> dict[str, Any]:
        """Return the timers' totals, with the status under `status`."""
        if not self.alive:
            raise SystemExit(f"WRONG: {self.name} has ended: {self.tail()}")
        return {**json.loads(self._timers.read_text()), "status": self.status()}


@dataclass(frozen=True, slots=True)
class Sample:
    """The state at one moment. `waiting` counts the readings that were sent, but that a query does not see yet."""

    at_s: float
    waiting: int
    files: int
    query_s: float
    workers: Sequence[Mapping[str, Any]]


def take_sample(opened: lake.Lake, sender: Sender, workers: Sequence[Worker], device: str) -> Sample:
    sent = sender.messages * len(NAMES)
    started_s = time.monotonic()
    snapshot = opened.snapshot()
    snapshot.query(QUERY.format(device)).arrow()
    query_s = time.monotonic() - started_s

    stored_tables = TABLES[:1] if snapshot.minutes_are_view else TABLES
    files = sum(len(snapshot.files(table)) for table in stored_tables)
    states = [worker.read_state() for worker in workers]
    return Sample(time.monotonic(), max(0, sent - snapshot.rows("readings")), files, query_s, states)


def have_divided_partitions(workers: Sequence[Worker]) -> bool:
    """Return True if each worker has one partition, and has started its maintenance."""
    statuses = [worker.status() or {} for worker in workers]
    return all(len(status.get("partitions", ())) == 1 and "merges" in status.get("upkeep", ()) for status in statuses)


def measure(folder: Path, fleet: SlowFleet, arguments: argparse.Namespace) -> tuple[list[Sample], dict[str, Cost]]:
    """Run the services, and check the lake. Return the samples, and each process's cost while they were taken."""
    history = arguments.history // len(NAMES)
    fleet.write_history(folder / "lake", history, has_minutes=not arguments.minutes_as_view)
    with ExitStack() as cleanup:
        log = cleanup.enter_context(EmbeddedLog(folder / "log", folder / "run"))
        sender = Sender(log.bootstrap_servers, arguments.workers, fleet, history)
        workers = [
            cleanup.enter_context(Worker(folder, number, log.bootstrap_servers, arguments.maintenance_share))
            for number in range(arguments.workers)
        ]
        until(lambda: have_divided_partitions(workers), TIMEOUT_S, "a partition for each worker", poll_s=0.2)
        opened = cleanup.enter_context(lake.open(folder / "lake"))
        devices = itertools.cycle(fleet.device_names)
        samples = [take_sample(opened, sender, workers, next(devices))]

        meter = Meter({service.name: service.pid for service in (log.process, *workers)})
        own_cpu_s = time.process_time()
        sending = cleanup.enter_context(ThreadPoolExecutor(1)).submit(sender.send, arguments.rate, arguments.seconds)
        while not sending.done():
            time.sleep(max(0.0, samples[-1].at_s + SAMPLE_INTERVAL_S - time.monotonic()))
            samples.append(take_sample(opened, sender, workers, next(devices)))
        sending.result()
        costs = {**meter.stop(), "sender and reader": Cost(time.process_time() - own_cpu_s, *[float("nan")] * 3)}

        readings = sender.messages * len(NAMES)
        until(lambda: count_landed(folder / "lake") >= readings, TIMEOUT_S, "all readings in the lake", poll_s=0.5)
        for worker in workers:
            if error := worker.read_state()["status"]["upkeep"]["last_error"]:
                raise SystemExit(f"WRONG: the maintenance of {worker.name} has failed: {error}")
    fleet.check(folder / "lake", sender.messages)
    return samples, costs


def compute_percents(first: Sample, last: Sample, worker: int, clock: str) -> list[float]:
    """Return the percentage of the time between two samples that each kind of maintenance took on `clock`."""
    before, after = first.workers[worker][clock], last.workers[worker][clock]
    return [(after.get(kind, 0.0) - before.get(kind, 0.0)) / (last.at_s - first.at_s) * 100 for kind in KINDS]


def count_rewritten_rows(sample: Sample) -> int:
    return sum(merge["rows"] for state in sample.workers for merge in state["merges"])


def print_periods(samples: Sequence[Sample], rate: int) -> None:
    """Print a line for each part of the run."""
    bounds = sorted({round(part * (len(samples) - 1) / PERIODS) for part in range(PERIODS + 1)})
    rows = []
    for start, end in itertools.pairwise(bounds):
        first, last, period = samples[start], samples[end], samples[start + 1 : end + 1]
        busy = [sum(compute_percents(first, last, worker, "elapsed_s")) for worker in range(len(last.workers))]
        rewritten = count_rewritten_rows(last) - count_rewritten_rows(first)
        rows.append(
            [
                round(last.at_s - samples[0].at_s),
                max(sample.waiting for sample in period) / rate,
                round(statistics.fmean(sample.files for sample in period)),
                max(sample.files for sample in period),
                median(sample.query_s * 1000 for sample in period),
                max(sample.query_s * 1000 for sample in period),
                rewritten / (rate * (last.at_s - first.at_s)),
                " / ".join(f"{percent:.0f}" for percent in busy),
            ]
        )
    header = ["until s", "longest delay of rows, s", "files, mean", "most", "query, median ms", "longest"]
    print_table([*header, "rows rewritten per reading", "maintenance, % of each worker's time"], rows)


def print_maintenance(first: Sample, last: Sample) -> None:
    rows = []
    for worker, state in enumerate(last.workers):
        times, cpus = (compute_percents(first, last, worker, clock) for clock in ("elapsed_s", "cpu_s"))
        pairs = zip([*times, sum(times)], [*cpus, sum(cpus)], strict=True)
        status = state["status"]
        name = f"worker-{worker}, the leader at the end" if status["upkeep"]["elected"] else f"worker-{worker}"
        percents = [f"{time_percent:.1f} / {cpu_percent:.1f}" for time_percent, cpu_percent in pairs]
        rows.append([name, *percents, len(state["merges"]), status["transactions"]])
    print_table(["% of the time / of a core", *KINDS, "all maintenance", "merges done", "transactions"], rows)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rate", type=int, default=25_000, help="readings a second")
    parser.add_argument("--seconds", type=int, default=120)
    parser.add_argument("--workers", type=int, default=4)
    parser.add_argument("--devices", type=int, default=5000, help="each has ten series")
    parser.add_argument("--history", type=int, default=3_000_000, help="the readings that the lake starts with")
    parser.add_argument("--maintenance-share", type=float, default=WorkerSettings().maintenance_share)
    parser.add_argument("--minutes-as-view", action="store_true", help="make readings_1m a view")
    parser.add_argument("--quick", action="store_true", help="a few seconds, to see that it works")
    if parser.parse_args().quick:
        parser.set_defaults(seconds=6, workers=2, devices=500, history=10_000)
    arguments = parser.parse_args()

    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as folder:
        samples, costs = measure(Path(folder), SlowFleet(arguments.devices), arguments)

    seconds = samples[-1].at_s - samples[0].at_s
    print(f"{arguments.rate:,} readings/s for {arguments.seconds} s, of which maintenance may use", end=" ")
    print(f"{arguments.maintenance_share:.0%} in each of {arguments.workers} workers\n")
    print_periods(samples, arguments.rate)
    print_maintenance(samples[0], samples[-1])
    processes = [[name, cost.cpu_s / seconds * 100, cost.peak_mb] for name, cost in costs.items()]
    print_table(["process", "CPU, % of a core", "peak MB"], processes)
    print("the lake has the readings that were sent")


if __name__ == "__main__":
    main()
