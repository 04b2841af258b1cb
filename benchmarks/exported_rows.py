"""Measure the CPU time of a row that is exported to Kafka or to MQTT.

    python benchmarks/exported_rows.py [--runs 1] [--release COMMIT]
    python benchmarks/exported_rows.py --quick

The alarm service exports a table of orders to the embedded log, or to Mosquitto with QoS 1 (without Mosquitto, to the
embedded broker). Once it has sent a first few, `--rows` are appended. The figure is the service's CPU time from then
until all have arrived and it has shut down, less that of a run with one row. It includes recording the rows as sent,
but not the receiving server.

`--release` also measures an earlier commit. The figures are medians of `--runs`. The exit status is 1 if an order is
missing, doubled or changed.
"""

import argparse
import json
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Any

import pyarrow as pa

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.support.brokers import create_broker
from benchmarks.support.measure import TreeMeter, median, print_table
from benchmarks.support.site_project import THIS_CODE
from benchmarks.support.topics import (
    EXPORT,
    count_output,
    create_alarm_service,
    read_ended_cpu_s,
    read_topic,
    start_log,
    wait_for,
)
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.released import released_program

FEW_ROWS = 100


def create_order(number: int) -> dict[str, Any]:
    return {"order_id": f"o-{number}", "amount": (number % 977) / 10}


def check_orders(program: str, received: Iterable[dict[str, Any]], orders: int) -> None:
    counts = Counter((order["order_id"], order["amount"]) for order in received)
    if counts != Counter(tuple(create_order(number).values()) for number in range(orders)):
        sys.exit(f"WRONG: {program} has sent {counts.total()} messages, with {len(counts)} of {orders} orders")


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


def main() -> None:
    exports = {"kafka": measure_kafka_export, "mqtt": measure_mqtt_export}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=exports, default=list(exports))
    parser.add_argument("--rows", type=int, default=200_000)
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--release", metavar="COMMIT", help="also run this earlier commit")
    parser.add_argument("--quick", action="store_true", help="only see that it works; the figures are noise")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.rows = 500
    if arguments.rows < 2:
        parser.error("--rows must be at least 2")

    releases: dict[str, Path | None] = {THIS_CODE: None}
    if arguments.release:
        releases[arguments.release] = released_program(arguments.release)

    rows = []
    for kind in arguments.only:
        row = [kind]
        for name, release in releases.items():
            export = partial(exports[kind], name, release)
            row.append(1e6 * median(measure_further_row(export, arguments.rows) for _ in range(arguments.runs)))
        rows.append(row)
    print_table(["CPU µs of an exported row", *releases], rows)
    print("each order has arrived once")


if __name__ == "__main__":
    main()
