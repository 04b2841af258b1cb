"""Measure the CPU time of exported rows, and of a job from topic to topic beside Quix Streams.

    python benchmarks/topic_to_topic.py [--runs 1] [--peers PYTHON] [--release COMMIT]
    python benchmarks/topic_to_topic.py --only job --keys 90000 270000
    python benchmarks/topic_to_topic.py --quick

`kafka` and `mqtt`: the alarm service exports a table of orders to the embedded log, or to Mosquitto with QoS 1 (without
Mosquitto, to the embedded broker). Once it has sent a first few, `--rows` are appended. The figure is the service's CPU
time from then until all have arrived and it has shut down, less that of a run with one row. It includes recording the
rows as sent, but not the receiving server.

`job`: a topic has JSON orders, whose record key is one of `--customers`, and every tenth message repeats an order. The
job writes each order once to a second topic, so its state has a key for each order. Edgewater runs a mapping, a worker,
a `key=` step and an export, and also stores both tables. Quix Streams has its state in RocksDB and a changelog topic,
and needs no repartitioning. Both deliver at least once. CPU time includes the shutdown and the Kafka server. Each runs
on 900 keys and on each number of `--keys`, and the difference gives the cost of a further message. A second table
divides that among Edgewater's processes, without their shutdown.

`--peers` names a Python interpreter with Quix Streams (see `jobs.py`). `--release` also measures an earlier commit.
The figures are medians of `--runs`. The exit status is 1 if an order is missing, doubled or changed.
"""

import argparse
import json
import resource
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import pyarrow as pa
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.jobs import PARTITIONS
from benchmarks.stateful_kafka import read_cpu_s, read_topic
from benchmarks.support.brokers import create_broker
from benchmarks.support.measure import TreeMeter, median, print_table
from benchmarks.support.site_project import THIS_CODE
from tests.support.processes import Product, edgewater
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.released import released_program, run_by
from tests.support.services.servers import EmbeddedLog
from tests.support.wait import until

FEW_ROWS = 100
FEW_KEYS = 900
TIMEOUT_S = 1800.0
PEER = "Quix Streams"
ALL = "all"

EXPORT = """
[[results]]
table = "{table}"
to = "out"

[to.out]
{kind} = "out"
server = "{server}"
"""
MAPPING = """
[[mappings]]
name = "orders"
kafka = "orders"
stream = "orders"
columns = { order_id = "string", amount = "float64" }
"""
JOB = """
from edgewater import Job

job = Job("unique")

@job.step(stream="orders", table="unique_orders", key=("device", "order_id"), state={"seen": False})
def drop_repeats(row, state):
    if not state["seen"]:
        state["seen"] = True
        return {"amount": row["amount"]}
"""
QUIX = """
import sys
from quixstreams import Application
servers, folder, orders = sys.argv[1:]

def is_new(row, state):
    if state.exists(row["order_id"]):
        return False
    state.set(row["order_id"], True)
    return True

app = Application(servers, consumer_group="quix", auto_offset_reset="earliest", state_dir=folder, loglevel="ERROR")
app.dataframe(app.topic("orders")).filter(is_new, stateful=True).to_topic(app.topic("out"))
app.run(count=int(orders), collect=False)
"""

CpuTimes = dict[str, float]
"""CPU seconds by the name of a process, or of ALL together."""
Program = Callable[[EmbeddedLog, Path, int], CpuTimes]
"""Runs the job in a folder, until the topic `out` has that many orders."""


class Figure(NamedTuple):
    what: str
    program: str
    process: str = ALL


def create_order(number: int) -> dict[str, Any]:
    return {"order_id": f"o-{number}", "amount": (number % 977) / 10}


def check_orders(program: str, received: Iterable[dict[str, Any]], orders: int) -> None:
    counts = Counter((order["order_id"], order["amount"]) for order in received)
    if counts != Counter(tuple(create_order(number).values()) for number in range(orders)):
        sys.exit(f"WRONG: {program} has sent {counts.total()} messages, with {len(counts)} of {orders} orders")


@contextmanager
def start_log() -> Iterator[tuple[EmbeddedLog, Path]]:
    """Run a new log with the topics `orders` and `out`, and yield it with an empty folder."""
    with (
        tempfile.TemporaryDirectory(prefix="edgewater-bench-") as folder,
        EmbeddedLog(Path(folder) / "log", Path(folder) / "log-run") as log,
    ):
        admin = AdminClient({"bootstrap.servers": log.bootstrap_servers, "log_level": 0})
        for created in admin.create_topics([NewTopic(name, PARTITIONS, 1) for name in ("orders", "out")]).values():
            created.result(TIMEOUT_S)
        (Path(folder) / "site").mkdir()
        yield log, Path(folder) / "site"


@contextmanager
def count_output(log: EmbeddedLog) -> Iterator[Callable[[], int]]:
    """Yield a function that returns the number of records in the topic `out`."""
    partitions = [TopicPartition("out", partition) for partition in range(PARTITIONS)]
    with closing(Consumer({"bootstrap.servers": log.bootstrap_servers, "group.id": "count"})) as consumer:
        yield lambda: sum(consumer.get_watermark_offsets(partition, TIMEOUT_S)[1] for partition in partitions)


def create_service(release: Path | None, folder: Path, name: str, *arguments: str | Path) -> Product:
    service = Product(folder / "run", name, edgewater(*arguments, "--run-dir", folder / "run"))
    run_by(service, release)
    service.forked = False  # Otherwise it would not be this process's child, whose CPU time is counted.
    return service


def create_alarm_service(release: Path | None, folder: Path) -> Product:
    options: list[str | Path] = ["--config", folder / "edgewater.toml", "--dir", folder]
    return create_service(release, folder, "alarms", "alarms", "run", *options)


def wait_for(is_complete: Callable[[], bool], services: Iterable[Product], what: str) -> None:
    def check() -> bool:
        for service in services:
            if not service.alive:
                sys.exit(f"{service.name} has ended:\n{service.tail()}")
        return is_complete()

    until(check, TIMEOUT_S, what, poll_s=0.25)


def export_rows(
    release: Path | None, folder: Path, settings: str, count_received: Callable[[], int], rows: int
) -> float:
    """Export FEW_ROWS and then `rows` orders, and return the CPU seconds of the latter and of the shutdown."""
    (folder / "edgewater.toml").write_text(settings)
    start_us = time.time_ns() // 1000 - (FEW_ROWS + rows) * 1000
    with lake.open(folder / "lake", create=True) as here, create_alarm_service(release, folder) as service:

        def send(numbers: range) -> None:
            orders = pa.Table.from_pylist([{"device": f"c-{n % 1000}", **create_order(n)} for n in numbers])
            times = pa.array([start_us + 1000 * number for number in numbers], pa.timestamp("us", "UTC"))
            with here.transaction() as change:
                change.append("orders", orders.add_column(0, "ts", times))
            wait_for(lambda: count_received() >= numbers.stop, [service], "all rows")

        send(range(FEW_ROWS))
        before_s = read_ended_cpu_s() + TreeMeter(service.pid).read().cpu_s
        send(range(FEW_ROWS, FEW_ROWS + rows))
    return read_ended_cpu_s() - before_s


def read_ended_cpu_s() -> float:
    """Return the CPU time of all child processes that have ended."""
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return children.ru_utime + children.ru_stime


def measure_kafka_export(name: str, release: Path | None, rows: int) -> float:
    with start_log() as (log, folder), count_output(log) as count_received:
        settings = EXPORT.format(table="orders", kind="kafka", server=log.bootstrap_servers)
        cpu_s = export_rows(release, folder, settings, count_received, rows)
        messages = read_topic(log.bootstrap_servers, "out")
        check_orders(name, (json.loads(message)["row"] for message in messages), FEW_ROWS + rows)
    return cpu_s


def measure_mqtt_export(name: str, release: Path | None, rows: int) -> float:
    with (
        tempfile.TemporaryDirectory(prefix="edgewater-bench-") as folder,
        create_broker(Path(folder)) as broker,
        MqttClient(broker.host, broker.port, "check") as subscriber,
    ):
        subscriber.subscribe("out")
        settings = EXPORT.format(table="orders", kind="mqtt", server=broker.url)
        if release is None:
            settings += "per_second = 1_000_000\n"  # Releases up to 0.10 have no throttle.
        cpu_s = export_rows(release, Path(folder), settings, lambda: len(subscriber.received), rows)
        check_orders(name, (json.loads(payload)["row"] for _, payload in subscriber.received), FEW_ROWS + rows)
    return cpu_s


def measure_further_row(export: Callable[[int], float], rows: int) -> float:
    return (export(rows) - export(1)) / (rows - 1)


def list_order_numbers(orders: int) -> list[int]:
    """Return the number of the order in each message. Every tenth message repeats a recent one."""
    numbers = []
    for number in range(orders):
        numbers.append(number)
        if number % 9 == 7:
            numbers.append(number - 5)
    return numbers


def fill_topic(servers: str, numbers: list[int], customers: int) -> None:
    """Write those orders with times that are a millisecond apart, and end now."""
    producer = Producer({"bootstrap.servers": servers, "log_level": 0, "queue.buffering.max.messages": len(numbers)})
    start_ms = time.time_ns() // 10**6 - len(numbers)
    for position, number in enumerate(numbers):
        value = json.dumps(create_order(number))
        producer.produce("orders", value, f"c-{number % customers}", timestamp=start_ms + position)
        producer.poll(0)
    if producer.flush(TIMEOUT_S):
        sys.exit("the log has not accepted all orders")


def run_edgewater(release: Path | None, log: EmbeddedLog, folder: Path, orders: int) -> CpuTimes:
    config = folder / "edgewater.toml"
    export = EXPORT.format(table="unique_orders", kind="kafka", server=log.bootstrap_servers)
    config.write_text(MAPPING + export)
    (folder / "unique.py").write_text(JOB)
    lake.open(folder / "lake", create=True).close()

    servers = ["--bootstrap-servers", log.bootstrap_servers]
    worker: list[str | Path] = ["worker", "run", "--lake", folder / "lake", *servers]
    services = {
        "the mapping": create_service(release, folder, "mapping", "mapping", "run", "--config", config, *servers),
        "the worker": create_service(release, folder, "worker", *worker),
        "the step": create_service(release, folder, "worker-unique", *worker, "--job", folder / "unique.py"),
        "the export": create_alarm_service(release, folder),
    }
    log_meter = TreeMeter(log.pid)
    log_meter.restart()
    with count_output(log) as count_received, ExitStack() as cleanup:
        for service in services.values():
            cleanup.enter_context(service)
        wait_for(lambda: count_received() >= orders, services.values(), "all orders")

        times = {name: TreeMeter(service.pid).read().cpu_s for name, service in services.items()}
        return times | {"the log": log_meter.read().cpu_s}


def run_quix(python: Path, log: EmbeddedLog, folder: Path, orders: int) -> CpuTimes:
    command = [str(python), "-W", "ignore", "-c", QUIX, log.bootstrap_servers, str(folder), str(orders)]
    subprocess.run(command, timeout=TIMEOUT_S, check=True)
    return {}


def measure_job(name: str, program: Program, orders: int, customers: int) -> tuple[int, CpuTimes]:
    """Return the number of messages that repeat and contain that many orders, and the program's times for them."""
    numbers = list_order_numbers(orders)
    with start_log() as (log, folder):
        fill_topic(log.bootstrap_servers, numbers, customers)
        before_s = read_cpu_s(log)
        times = program(log, folder, orders)
        times[ALL] = read_cpu_s(log) - before_s

        messages = map(json.loads, read_topic(log.bootstrap_servers, "out"))
        check_orders(name, (message.get("row", message) for message in messages), orders)
    return len(numbers), times


def measure_once(arguments: argparse.Namespace) -> Iterator[tuple[Figure, float]]:
    """Yield each figure in CPU seconds."""
    release = released_program(arguments.release) if arguments.release else None
    for kind, title, measure in (("kafka", "Kafka", measure_kafka_export), ("mqtt", "MQTT", measure_mqtt_export)):
        if kind in arguments.only:
            what = f"a row that is exported to {title}"
            yield Figure(what, THIS_CODE), measure_further_row(partial(measure, THIS_CODE, None), arguments.rows)
            if release:
                export = partial(measure, arguments.release, release)
                yield Figure(what, arguments.release), measure_further_row(export, arguments.rows)
    if "job" not in arguments.only:
        return

    programs: dict[str, Program] = {THIS_CODE: partial(run_edgewater, None)}
    if release:
        programs[arguments.release] = partial(run_edgewater, release)
    if arguments.peers:
        programs[PEER] = partial(run_quix, arguments.peers)
    starts = {name: measure_job(name, program, FEW_KEYS, arguments.customers) for name, program in programs.items()}
    for keys in arguments.keys:
        for name, program in programs.items():
            few_messages, few_times = starts[name]
            messages, times = measure_job(name, program, keys, arguments.customers)
            for process, cpu_s in times.items():
                figure = Figure(f"a further message from topic to topic, {keys:,} keys", name, process)
                yield figure, (cpu_s - few_times[process]) / (messages - few_messages)


def print_figures(runs_s: dict[Figure, list[float]]) -> None:
    def median_us(figure: Figure) -> float:
        return median(runs_s.get(figure, [])) * 1e6

    cases = list(dict.fromkeys(figure.what for figure in runs_s))
    programs = list(dict.fromkeys(figure.program for figure in runs_s))
    rows = []
    for what in cases:
        ours, *others = (median_us(Figure(what, program)) for program in programs)
        rows.append([what, ours, *others, *(ours / other if other else "-" for other in others)])
    print_table(["CPU µs", *programs, *(f"relative to {program}" for program in programs[1:])], rows)

    processes = list(dict.fromkeys(figure.process for figure in runs_s if figure.process != ALL))
    if processes:
        jobs = [what for what in cases if Figure(what, THIS_CODE, processes[0]) in runs_s]
        rows = [[what, *(median_us(Figure(what, THIS_CODE, process)) for process in processes)] for what in jobs]
        print_table([f"CPU µs of {THIS_CODE}", *processes], rows)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=["kafka", "mqtt", "job"], default=["kafka", "mqtt", "job"])
    parser.add_argument("--rows", type=int, default=200_000)
    parser.add_argument("--keys", type=int, nargs="+", default=[270_000, 1_000_000])
    parser.add_argument("--customers", type=int, default=1000)
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--peers", type=Path, help="a Python that has Quix Streams")
    parser.add_argument("--release", metavar="COMMIT", help="also run this earlier commit")
    parser.add_argument("--quick", action="store_true", help="only see that it works; the figures are noise")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.rows, arguments.keys = 500, [2 * FEW_KEYS]
    if min(arguments.keys) <= FEW_KEYS:
        parser.error(f"--keys must be more than {FEW_KEYS}")
    if arguments.rows < 2:
        parser.error("--rows must be at least 2")

    runs_s: dict[Figure, list[float]] = defaultdict(list)
    for _ in range(arguments.runs):
        for figure, cpu_s in measure_once(arguments):
            runs_s[figure].append(cpu_s)
    print_figures(runs_s)
    print("each order has arrived once")


if __name__ == "__main__":
    main()
