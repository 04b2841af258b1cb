"""Measure throughput from one agent to queryable rows, in batches of 1000, on the embedded stack and on Mosquitto with
Kafka.

    python benchmarks/end_to_end.py [--runs 3] [--seconds 10] [--kinds embedded real] [--freshness-rate 100000]
    python benchmarks/end_to_end.py --quick

Each run saturates each stack in turn, and then the baseline: paho over the embedded broker straight into Parquet,
without spool, Kafka, deduplication, transactions or syncs. The broker (QoS 1), Kafka server (acks=all) and worker are
then measured separately with messages of the same size, followed by data freshness at a steady rate. The output shows
medians, ratios, CPU seconds per million readings and each process's peak memory. All traffic is on loopback.

The exit status is 1 unless the lake holds every row that the spool accepted exactly once.
"""

import argparse
import json
import math
import random
import subprocess
import sys
import tempfile
import time
from array import array
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.mqtt_broker import BATCH_TOPIC_PREFIX, Broker, Route
from benchmarks.support.chain import KINDS, Chain, available, chain
from benchmarks.support.measure import Meter, median, row
from edgewater.protocol.columns import dictionary_column, float_column, timestamp_column
from edgewater.protocol.names import new_epoch
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.protocol.wire import encode_batch, encode_columns
from stream_jobs.kafka.client import LogClient, LogProducer
from tests.support.processes import Product

FUNCTION = Path(__file__).parent / "support" / "bulk_function.py"
ROWS = 1000
UNBOUNDED_RATE = 3_000_000
"""More than any part can do on two cores."""
DEVICES = [f"bench-{number}" for number in range(16)]
PARTITIONS = 4
INTERVAL_MIN_S = 0.001
WARM_S = 3.0
DRAIN_S = 120.0
_ALL_ROWS = (
    f'count(*) = {ROWS} AND min("row") = 0 AND max("row") = {ROWS - 1} AND sum("row") = {ROWS * (ROWS - 1) // 2} '
    f'AND sum("row" * "row") = {(ROWS - 1) * ROWS * (2 * ROWS - 1) // 6}'
)
EXACT = f"""
    SELECT coalesce(sum(rows), 0), coalesce(bool_and(whole), true), coalesce(bool_and(last = batches), true) FROM (
        SELECT sum(rows) AS rows, bool_and(whole) AS whole, max(seq) AS last, count(*) AS batches FROM (
            SELECT device, epoch, seq, count(*) AS rows, {_ALL_ROWS} AS whole FROM readings GROUP BY device, epoch, seq
        ) GROUP BY device, epoch
    )
"""  # noqa: S608 - numbers of this file
"""(rows, whether each batch has each of its rows once, whether no seq of an epoch is missing)."""


def check(running: Chain, accepted: int) -> str:
    """What is wrong with the lake after so many readings were accepted; "" when nothing is."""
    running.wait_landed(accepted, DRAIN_S)
    rows, whole, none_missing = running.sql(EXACT)[0]
    if rows != accepted or not whole or not none_missing:
        return f"{accepted} rows accepted, {rows} landed, each batch whole: {whole}, no seq missing: {none_missing}"
    return ""


def bulk_agent(running: Chain, rate: int) -> Product:
    """Start an agent that makes `rate` readings/s in batches of `ROWS`; its status tells what was accepted."""
    # The shortest interval of a timer is a millisecond, so that one function makes 1,000 batches a second at most.
    count = math.ceil(rate / ROWS * INTERVAL_MIN_S)
    functions = [running.folder / f"bulk_{number}.py" for number in range(count)]
    for function in functions:
        function.write_text(FUNCTION.read_text())
    return running.start(
        "agent-bench", "agent", "run", *functions, "--device", "bench", "--mqtt", running.mqtt.url,
        "--dir", running.folder / "agent", "--drain-timeout-s", str(DRAIN_S),
        BULK_RATE=str(rate // count), BULK_ROWS=str(ROWS),
    )  # fmt: skip


def whole_way(kind: str, rate: int, seconds: float) -> dict[str, Any]:
    """One measurement from the agent to the lake: start everything, warm up, measure from lake to lake."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name, chain(kind, Path(name)) as running:
        agent = bulk_agent(running, rate)
        running.wait_landed(1, 60)
        time.sleep(min(WARM_S, seconds / 2))
        meter = Meter(running.pids())
        rows_before = running.landed()
        began_at = time.monotonic()
        time.sleep(seconds)
        rows = running.landed() - rows_before
        took_s = time.monotonic() - began_at
        costs = meter.stop()
        # The worker reports over the last 30 s: its freshness is that of a long run's end.
        freshness = running.status("worker").get("freshness") or {}
        status = agent.terminate()
        accepted = int((agent.status() or {})["rows_accepted"])
        problem = check(running, accepted)
    return {
        "rate": rows / took_s,
        "problem": problem or (f"the agent ended with {status}" if status else ""),
        "p50_s": freshness.get("p50_s"),
        "p99_s": freshness.get("p99_s"),
        "parts": {part: (cost.cpu_s / max(rows, 1) * 1e6, cost.peak_mb) for part, cost in costs.items()},
    }


def messages(batches: int) -> Iterator[tuple[str, bytes]]:
    """(device, message) of so many batches, as an agent would make them."""
    generator = random.Random(1)
    time_us = time.time_ns() // 1000
    epochs = {device: new_epoch(time_us, generator.getrandbits(32), 0) for device in DEVICES}
    walk = array("d", (round(generator.uniform(-9, 9), 3) for _ in range(ROWS)))
    columns = [
        timestamp_column("ts", array("q", range(time_us, time_us + ROWS))),
        dictionary_column("name", array("B", (n % 8 for n in range(ROWS))), tuple(f"sensor_{n}" for n in range(8))),
        float_column("value", walk),
    ]
    body = encode_columns(columns)
    for number in range(batches):
        device = DEVICES[number % len(DEVICES)]
        seq = number // len(DEVICES) + 1
        yield device, encode_batch(body, device=device, epoch=epochs[device], seq=seq, rows=ROWS, stream="readings")


def append_all(servers: str, made: list[tuple[str, bytes]]) -> float:
    """Append through the bridge's producer; seconds until the log has answered for all."""
    with closing(LogClient(servers, client_id="bench")) as client:
        client.ensure_topics(PARTITIONS)
        producer = LogProducer(servers, client_id="bench")
        table = client.ensure_tables(PARTITIONS, producer)[1]
    failed: list[Exception] = []

    def done(_offset: int, _time_ms: int, error: Exception | None) -> None:
        if error is not None:
            failed.append(error)

    start = time.monotonic()
    for device, message in made:
        producer.append(LOG_BATCHES, table.partitions[shard_of(device)], device.encode(), message, done)
    producer.close(DRAIN_S)
    took_s = time.monotonic() - start
    if failed:
        raise failed[0]
    return took_s


def measure_broker(broker: Broker, size: int, seconds: float) -> float:
    """Return how many messages of this size the broker passes on in a second."""
    topic = f"{BATCH_TOPIC_PREFIX}device"
    with broker.connect("device") as publisher, broker.connect("bridge") as subscriber:
        subscriber.subscribe(topic)
        return Route(broker, topic, publisher, subscriber).measure(size, 50, seconds)[1]


def limits_of(kind: str, seconds: float, batches: int) -> dict[str, Any]:
    """Readings a second that broker, log and worker take alone."""
    made = list(messages(batches))
    with (
        tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name,
        chain(kind, Path(name), services_only=True) as running,
    ):
        size = sum(len(message) for _, message in made) // len(made)
        broker = measure_broker(Broker(running.mqtt, Path(name), None), size, seconds) * ROWS
        log = batches * ROWS / append_all(running.log.bootstrap_servers, made)
        running.start_worker()
        first = running.wait_landed(1, 60)
        start = time.monotonic()
        last = running.wait_landed(batches * ROWS, DRAIN_S)
        # Landed in one transaction, when there are only a few: then there is no rate.
        worker = (last - first) / (time.monotonic() - start) if last > first else math.nan
        return {"broker": broker, "log": log, "worker": worker, "problem": check(running, batches * ROWS)}


def bare_run(rate: int, seconds: float) -> dict[str, Any]:
    """The alternative: the same readings by paho over the same broker straight into Parquet, with no promise."""
    from edgewater.system.processes.own_command import edgewater_command
    from edgewater_server.serving.supervisor import Service, Supervisor

    with (
        tempfile.TemporaryDirectory(prefix="edgewater-bare-") as folder,
        Supervisor(Path(folder) / "run") as supervisor,
    ):
        run = supervisor.run_dir
        command = edgewater_command("mqtt", "run", "--host", "127.0.0.1", "--port", "0", "--run-dir", run)
        supervisor.start(Service("mqtt", command))
        port = supervisor.wait_ready("mqtt").port
        script = Path(__file__).parent / "support" / "bare_pipeline.py"
        arguments = [sys.executable, str(script), str(port), str(rate), str(seconds), folder]
        with subprocess.Popen([*arguments, "read"], stdout=subprocess.PIPE, text=True) as reader:
            try:
                assert reader.stdout is not None
                reader.stdout.readline()  # it is subscribed
                subprocess.run([*arguments, "send"], check=True, timeout=seconds + 60)
                found: dict[str, Any] = json.loads(reader.communicate(timeout=60)[0])
            finally:
                reader.kill()
        return found


def print_tables(
    kinds: list[str],
    most: dict[str, list[dict[str, Any]]],
    bare: list[dict[str, Any]],
    alone: dict[str, dict[str, Any]],
    steady: dict[str, dict[str, Any]],
) -> None:
    """Markdown."""
    without = median(run["rate"] for run in bare)
    rates = {kind: median(run["rate"] for run in most[kind]) for kind in kinds}
    print("\n" + row("readings/s, batches of 1000", *(KINDS[kind] for kind in kinds)))
    print(row("---", *("---" for _ in kinds)))
    print(row("the most it takes, each landed exactly once", *(rates[kind] for kind in kinds)))
    print(row("paho to Parquet without any promise: its part", *(rates[kind] / without for kind in kinds)))
    for part in ("broker", "log", "worker"):
        print(row(f"{part} alone", *(alone[kind][part] for kind in kinds)))
        print(row("  the whole way has of it", *(rates[kind] / alone[kind][part] for kind in kinds)))
    for share in ("p50_s", "p99_s"):
        title = f"freshness at {steady[kinds[0]]['rate']:,.0f}/s, {share.replace('_', ', ')}"
        print(row(title, *(steady[kind][share] or math.nan for kind in kinds)))
    print(f"\npaho to Parquet: {without:,.0f} readings/s\n")
    titles = [f"{KINDS[kind]}: {what}" for kind in kinds for what in ("CPU-s per million", "peak MB")]
    print(row("process", *titles))
    print(row("---", *("---" for _ in titles)))
    for part in most[kinds[0]][0]["parts"]:
        cells = [
            value
            for kind in kinds
            for value in (
                median(run["parts"][part][0] for run in most[kind]),
                max(run["parts"][part][1] for run in most[kind]),
            )
        ]
        print(row(part, *cells))


def main() -> int:
    """Run, print, and say by the exit status whether every run was exact."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=10.0)
    parser.add_argument("--kinds", nargs="+", choices=list(KINDS), default=["embedded", "real"])
    parser.add_argument("--rate", type=int, default=UNBOUNDED_RATE, help="readings offered a second")
    parser.add_argument("--freshness-rate", type=int, default=100_000)
    parser.add_argument("--batches", type=int, default=6000, help="for the limits of log and worker")
    parser.add_argument("--quick", action="store_true", help="a second's worth, embedded, to see that it works")
    arguments = parser.parse_args()
    steady_s = 2 * arguments.seconds
    alone_s = 3.0
    if arguments.quick:
        arguments.runs = 1
        arguments.kinds = ["embedded"]
        arguments.seconds = 1.0
        arguments.batches = 200
        arguments.rate = 10_000
        steady_s = 0.0
        alone_s = 0.5
    missing = {kind: available(kind) for kind in arguments.kinds}
    for kind in (kind for kind in arguments.kinds if missing[kind]):
        print(f"without {KINDS[kind]}: missing is {missing[kind]}", file=sys.stderr)
    kinds = [kind for kind in arguments.kinds if not missing[kind]]
    most: dict[str, list[dict[str, Any]]] = {kind: [] for kind in kinds}
    bare = []
    for number in range(arguments.runs):
        for kind in kinds:
            most[kind].append(whole_way(kind, arguments.rate, arguments.seconds))
            print(f"run {number + 1}, {KINDS[kind]}: {most[kind][-1]['rate']:,.0f}/s", file=sys.stderr, flush=True)
        bare.append(bare_run(10 * arguments.rate, arguments.seconds))
    alone = {kind: limits_of(kind, alone_s, arguments.batches) for kind in kinds}
    if steady_s:
        steady = {kind: whole_way(kind, arguments.freshness_rate, steady_s) for kind in kinds}
    else:
        steady = {kind: most[kind][0] for kind in kinds}
    print_tables(kinds, most, bare, alone, steady)
    every = [run for kind in kinds for run in (*most[kind], alone[kind], steady[kind])]
    problems = [run["problem"] for run in every if run["problem"]]
    right = "every row accepted landed, none twice, in each run"
    print("\n" + ("WRONG: " + "; ".join(problems) if problems else right))
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
