"""Compare Edgewater with Pathway at computing per-device, per-minute means of JSON messages in Kafka.

    python benchmarks/jobs.py [--messages 1000000] [--runs 3] [--peers PYTHON]
    python benchmarks/jobs.py --quick

The topic has 4 partitions on the embedded Kafka server, with single-reading messages from 1,000 devices. Each program
reads it from the beginning and is timed from its start to the last mean. Edgewater writes the readings and means to the
lake exactly once. Pathway only counts and writes nothing. `topic_to_topic.py` has the comparison with other peers.

`--peers` names a Python interpreter with Pathway. Without it, only Edgewater runs. This one has all benchmarks' peers:

    python3.12 -m venv peers
    peers/bin/pip install quixstreams bytewax pathway opentelemetry-sdk==1.38.0

The exit status is 1 if Edgewater's means are wrong or a peer misses messages. A run times out after TIMEOUT_S.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.support.measure import median, row
from tests.support.data.lake_rows import landed_rows
from tests.support.processes import Product, edgewater
from tests.support.services.servers import EmbeddedLog
from tests.support.wait import until

DEVICES = 1000
PARTITIONS = 4
START_MS = 1_790_000_040_000
TIMEOUT_S = 600.0
TOPIC = "meters"
CONFIG = f'[[mappings]]\nname = "meters"\nkafka = "{TOPIC}"\ndevice = "{{1}}"\ntime = "ts"\nfields = ["value"]\n'
PEERS = {
    "Pathway": """
import os, sys
import pathway as pw
servers, topic, wanted = sys.argv[1], sys.argv[2], int(sys.argv[3])
class Message(pw.Schema):
    device: str
    ts: int
    value: float
settings = {"bootstrap.servers": servers, "group.id": "pathway-" + sys.argv[4], "auto.offset.reset": "earliest"}
rows = pw.io.kafka.read(settings, topic=topic, schema=Message, format="json", autocommit_duration_ms=500)
rows = rows.select(rows.device, rows.value, minute=rows.ts // 60_000)
means = rows.groupby(rows.device, rows.minute).reduce(
    rows.device, rows.minute, mean=pw.reducers.avg(rows.value), n=pw.reducers.count())
seen = 0
def changed(key, row, time, is_addition):
    global seen
    seen += row["n"] if is_addition else -row["n"]
def ended(time):
    if seen == wanted:
        print(seen, flush=True)
        os._exit(0)
pw.io.subscribe(means, on_change=changed, on_time_end=ended)
pw.run(monitoring_level=pw.MonitoringLevel.NONE)
""",
}


def fill(servers: str, messages: int) -> None:
    """Make the topic, and write the messages: each device has one a second."""
    from confluent_kafka import Producer
    from confluent_kafka.admin import AdminClient, NewTopic

    quiet = {"bootstrap.servers": servers, "log_level": 0}
    admin = AdminClient(quiet)
    admin.create_topics([NewTopic(TOPIC, PARTITIONS, 1)])[TOPIC].result(30)
    producer = Producer({**quiet, "linger.ms": 20, "queue.buffering.max.messages": 2_000_000})
    for number in range(messages):
        second, device = divmod(number, DEVICES)
        value = {"device": f"d-{device}", "ts": START_MS + 1000 * second, "value": (number % 977) / 10}
        producer.produce(TOPIC, json.dumps(value).encode(), f"d-{device}".encode(), device % PARTITIONS)
        producer.poll(0)
    assert not producer.flush(60), "all messages are in the log"


def ours(log: EmbeddedLog, folder: Path, messages: int) -> tuple[float, bool]:
    """Seconds until every message counts in a mean, and whether the means are right."""
    folder.mkdir()
    (folder / "edgewater.toml").write_text(CONFIG)
    servers = ["--bootstrap-servers", log.bootstrap_servers, "--run-dir", folder / "run"]
    mapping = edgewater("mapping", "run", "--config", folder / "edgewater.toml", *servers)
    worker = edgewater("worker", "run", "--lake", folder / "lake", *servers)

    def all_there() -> bool:
        """Means are in the transaction of their readings, which are counted with less of the processor."""
        return (folder / "lake" / "lake.json").exists() and landed_rows(folder / "lake") >= messages

    began_s = time.monotonic()
    with Product(folder / "run", "mapping", mapping), Product(folder / "run", "worker", worker):
        until(all_there, TIMEOUT_S, "all means", poll_s=0.2)
        seconds = time.monotonic() - began_s
    with lake.open(folder / "lake") as here:
        means = "SELECT count(*) AS n, sum(count)::BIGINT AS rows, sum(sum) AS total FROM readings_1m"
        (totals,) = here.query(means).dicts()
    total = sum((number % 977) / 10 for number in range(messages))
    windows = DEVICES * -(-messages // DEVICES // 60)
    return seconds, (totals["n"], totals["rows"]) == (windows, messages) and abs(totals["total"] - total) < 1


def peer(python: Path, script: str, servers: str, messages: int, run: int) -> tuple[float, bool]:
    """Seconds until it ended, and whether it counted all messages."""
    began_s = time.monotonic()
    environment = {**os.environ, "PATHWAY_TELEMETRY_SERVER": "", "PYTHONWARNINGS": "ignore"}
    finished = subprocess.run(
        [python, "-c", script, servers, TOPIC, str(messages), str(run)],
        capture_output=True, text=True, timeout=TIMEOUT_S, check=False, env=environment,
    )  # fmt: skip
    seconds = time.monotonic() - began_s
    if finished.stdout.split()[-1:] != [str(messages)]:
        print(finished.stdout[-500:], finished.stderr[-1500:], file=sys.stderr)
        return seconds, False
    return seconds, True


def main() -> int:
    """A row for each program."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--messages", type=int, default=1_000_000)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--peers", type=Path, help="a Python that has Pathway")
    parser.add_argument("--quick", action="store_true", help="a few seconds, to see that it works")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.messages = 5000
        arguments.runs = 1
    rates_by_program: dict[str, list[float]] = {}
    right = True
    for run in range(arguments.runs):
        # A log for each run: in one that has the rows already, Edgewater would not read the topic.
        with (
            tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name,
            EmbeddedLog(Path(name) / "log", Path(name) / "log-run") as log,
        ):
            fill(log.bootstrap_servers, arguments.messages)
            results = {"Edgewater": ours(log, Path(name) / "ours", arguments.messages)}
            for program, script in PEERS.items() if arguments.peers else ():
                results[program] = peer(arguments.peers, script, log.bootstrap_servers, arguments.messages, run)
        for program, (seconds, counted) in results.items():
            rates_by_program.setdefault(program, []).append(arguments.messages / seconds if counted else 0.0)
            right &= counted
            if not counted:
                print(f"WRONG: {program} has not counted every message")
    print(row("", "messages/s", "of Edgewater's"))
    print(row(*["---"] * 3))
    for program, rates in rates_by_program.items():
        print(row(program, median(rates), median(rates) / median(rates_by_program["Edgewater"])))
    if right:
        print("\nevery program has counted every message")
    return 0 if right else 1


if __name__ == "__main__":
    sys.exit(main())
