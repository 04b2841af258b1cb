"""Compare a `key=` step with Bytewax and Quix Streams, when all read one Kafka topic and store their results durably.

    python benchmarks/stateful_kafka.py [--messages 1000000] [--runs 1] [--peers PYTHON]
    python benchmarks/stateful_kafka.py --quick

Each program reads the topic of `jobs.py` from the beginning, and stores a moving average of each device's values with
one result for each message. Edgewater runs a mapping, a worker and the job, and also stores the readings. Bytewax has
its recovery store, and syncs its results to a file. Quix Streams has its state in RocksDB and a changelog topic, and
sends its results to a topic, at least once.

Each is measured from its start until all results are stored. CPU time includes its shutdown and the Kafka server.
Each runs once on 5,000 messages and once on `--messages`. The difference gives the cost of a further message, and what
remains of the small run is the cost of the start. The figures are medians of `--runs` such pairs.

`--peers` names a Python interpreter with the other two (see `jobs.py`). The exit status is 1 if any results are wrong.
"""

import argparse
import json
import math
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import Consumer, TopicPartition

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.jobs import CONFIG, DEVICES, PARTITIONS, TIMEOUT_S, TOPIC, fill
from benchmarks.support.measure import median, row, usage
from tests.support.processes import Product, edgewater
from tests.support.services.servers import EmbeddedLog
from tests.support.wait import until

FEW_MESSAGES = 5000
JOB = """
from edgewater import Job

job = Job("smooth")

@job.step(stream="readings", table="means", key="device", state={"mean": 0.0})
def smooth(row, state):
    state["mean"] = 0.9 * state["mean"] + 0.1 * row["value"]
    return {"mean": state["mean"]}
"""
BYTEWAX = """
import sys
from pathlib import Path
import orjson
import bytewax.operators as op
from bytewax.connectors.files import FileSink
from bytewax.connectors.kafka import KafkaSource
from bytewax.dataflow import Dataflow
from bytewax.recovery import RecoveryConfig, init_db_dir
from bytewax.testing import run_main
servers, topic, folder = sys.argv[1], sys.argv[2], Path(sys.argv[3])

def smooth(mean, row):
    mean = 0.9 * (mean or 0.0) + 0.1 * row["value"]
    return mean, orjson.dumps({"device": row["device"], "ts": row["ts"], "mean": mean}).decode()

flow = Dataflow("smooth")
messages = op.input("in", flow, KafkaSource([servers], [topic], tail=False, batch_size=10_000))
rows = op.map("parse", messages, lambda message: (message.key.decode(), orjson.loads(message.value)))
op.output("out", op.stateful_map("smooth", rows, smooth), FileSink(folder / "means.jsonl"))
init_db_dir(folder, 1)
run_main(flow, recovery_config=RecoveryConfig(folder))
"""
QUIX = """
import sys
from quixstreams import Application
from quixstreams.models import TopicConfig
servers, topic, folder, messages, partitions = sys.argv[1:]

def smooth(row, state):
    mean = 0.9 * state.get("mean", 0.0) + 0.1 * row["value"]
    state.set("mean", mean)
    return {"device": row["device"], "ts": row["ts"], "mean": mean}

app = Application(servers, consumer_group="quix", auto_offset_reset="earliest", state_dir=folder, loglevel="ERROR")
means = app.topic("means", config=TopicConfig(int(partitions), 1))
app.dataframe(app.topic(topic)).apply(smooth, stateful=True).to_topic(means)
app.run(count=int(messages), collect=False)
"""

Outcome = tuple[float, Callable[[], list[float]]]
"""The seconds until the results were stored, and a function that reads them."""


class Times(NamedTuple):
    cpu_s: float
    elapsed_s: float


def run_edgewater(servers: str, folder: Path, messages: int) -> Outcome:
    (folder / "edgewater.toml").write_text(CONFIG)
    (folder / "smooth.py").write_text(JOB)
    options: list[str | Path] = ["--bootstrap-servers", servers, "--run-dir", folder / "run"]
    worker: list[str | Path] = ["worker", "run", "--lake", folder / "lake", *options]
    commands = {
        "mapping": edgewater("mapping", "run", "--config", folder / "edgewater.toml", *options),
        "worker": edgewater(*worker),
        "worker-smooth": edgewater(*worker, "--job", folder / "smooth.py"),
    }
    with lake.open(folder / "lake", create=True) as here, ExitStack() as services:

        def is_complete() -> bool:
            snapshot = here.snapshot()
            return "means" in snapshot.tables and snapshot.rows("means") >= messages

        started_s = time.monotonic()
        for name, command in commands.items():
            service = Product(folder / "run", name, command)
            service.forked = False  # Otherwise its imports would be free, and it would not be this process's child.
            services.enter_context(service)
        until(is_complete, TIMEOUT_S, "all results", poll_s=0.2)
        seconds = time.monotonic() - started_s

    def read_means() -> list[float]:
        with lake.open(folder / "lake") as here:
            return [*here.query("SELECT mean FROM means").arrow()["mean"].to_pylist()]

    return seconds, read_means


def run_peer(python: Path, script: str, servers: str, folder: Path, messages: int) -> float:
    command = [str(python), "-W", "ignore", "-c", script, servers, TOPIC, str(folder), str(messages), str(PARTITIONS)]
    started_s = time.monotonic()
    subprocess.run(command, timeout=TIMEOUT_S, check=True)
    return time.monotonic() - started_s


def run_bytewax(python: Path, servers: str, folder: Path, messages: int) -> Outcome:
    seconds = run_peer(python, BYTEWAX, servers, folder, messages)
    return seconds, lambda: [json.loads(line)["mean"] for line in (folder / "means.jsonl").read_text().splitlines()]


def run_quix(python: Path, servers: str, folder: Path, messages: int) -> Outcome:
    seconds = run_peer(python, QUIX, servers, folder, messages)
    return seconds, lambda: [json.loads(value)["mean"] for value in read_topic(servers, "means")]


def read_topic(servers: str, topic: str) -> Iterator[bytes]:
    consumer = Consumer({"bootstrap.servers": servers, "group.id": "check"})
    partitions = [TopicPartition(topic, partition, 0) for partition in range(PARTITIONS)]
    ends = [consumer.get_watermark_offsets(partition, TIMEOUT_S)[1] for partition in partitions]
    consumer.assign(partitions)
    for _ in range(sum(ends)):
        message = consumer.poll(TIMEOUT_S)
        if message is None or message.error():
            sys.exit(f"topic {topic} cannot be read to its end")
        yield message.value() or b""
    consumer.close()


def sum_expected_means(messages: int) -> float:
    means = [0.0] * DEVICES
    total = 0.0
    for number in range(messages):
        means[number % DEVICES] = 0.9 * means[number % DEVICES] + 0.1 * (number % 977) / 10
        total += means[number % DEVICES]
    return total


def read_cpu_s(log: EmbeddedLog) -> float:
    """Return the CPU time of the Kafka server, and of all child processes that have ended."""
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return children.ru_utime + children.ru_stime + usage(log.pid).cpu_s


def measure(programs: dict[str, Callable[[str, Path, int], Outcome]], messages: int) -> dict[str, Times]:
    """Return the times that each program takes for a new topic with that many messages."""
    times = {}
    expected = sum_expected_means(messages)
    with (
        tempfile.TemporaryDirectory(prefix="edgewater-bench-") as folder,
        EmbeddedLog(Path(folder) / "log", Path(folder) / "log-run") as log,
    ):
        fill(log.bootstrap_servers, messages)
        for name, run in programs.items():
            (Path(folder) / name).mkdir()
            before_s = read_cpu_s(log)
            seconds, read_means = run(log.bootstrap_servers, Path(folder) / name, messages)
            times[name] = Times(read_cpu_s(log) - before_s, seconds)
            means = read_means()
            if len(means) != messages or not math.isclose(math.fsum(means), expected):
                sys.exit(f"WRONG: {name} has {len(means)} results, whose sum is {math.fsum(means)} and not {expected}")
    return times


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--messages", type=int, default=1_000_000)
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--peers", type=Path, help="a Python that has Bytewax and Quix Streams")
    parser.add_argument("--quick", action="store_true", help="a few seconds, to see that it works")
    arguments = parser.parse_args()
    programs: dict[str, Callable[[str, Path, int], Outcome]] = {"Edgewater": run_edgewater}
    if arguments.peers:
        programs["Bytewax"] = partial(run_bytewax, arguments.peers)
        programs["Quix Streams"] = partial(run_quix, arguments.peers)
    messages = 2 * FEW_MESSAGES if arguments.quick else arguments.messages
    if messages <= FEW_MESSAGES:
        parser.error(f"--messages must be more than {FEW_MESSAGES}")

    figures: dict[str, list[tuple[float, ...]]] = {name: [] for name in programs}
    for _ in range(arguments.runs):
        small = measure(programs, FEW_MESSAGES)
        large = measure(programs, messages)
        for name in programs:
            message_s = (large[name].cpu_s - small[name].cpu_s) / (messages - FEW_MESSAGES)
            start_s = small[name].cpu_s - FEW_MESSAGES * message_s
            rates = messages / large[name].cpu_s, messages / large[name].elapsed_s
            figures[name].append((start_s, message_s * 1e6, *rates))

    print(row("", "start, CPU s", "a further message, CPU µs", "in all, messages per CPU s", "messages/s"))
    print(row(*["---"] * 5))
    for name, runs in figures.items():
        print(row(name, *map(median, zip(*runs, strict=True))))
    print("\neach message has its result")


if __name__ == "__main__":
    main()
