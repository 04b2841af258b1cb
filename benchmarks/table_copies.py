"""Measure how fast the receivers that copy a table write rows: PostgreSQL, and Kafka with flat JSON or Avro.

    python benchmarks/table_copies.py [--rows 1000 100000]
    python benchmarks/table_copies.py --quick

Each receiver gets orders of four columns in batches like those of an export. It inserts them, then changes all, and
then deletes all. The figures are the elapsed time and this process's CPU time, with connecting. Finding and recording
the rows is left out, and is part of `exported_rows.py`. PostgreSQL runs without `fsync`, and Kafka is the embedded
log. The exit status is 1 if a copy is wrong.
"""

import argparse
import json
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import psycopg
import pyarrow as pa
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer
from confluent_kafka.serialization import MessageField, SerializationContext

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.exported_rows import check_orders, create_order
from benchmarks.support.measure import print_table
from benchmarks.support.topics import count_output, read_topic, start_log
from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.exports.destination_export import ROWS_MAX
from edgewater_server.alarms.receivers import check_connection
from edgewater_server.alarms.receivers.kept_connection import KeptConnection
from tests.support.services.postgres import Postgres, missing_postgres
from tests.support.services.schema_registry import FakeRegistry
from tests.support.services.table_copies import attempt_batch, load_row_receiver, make_keyed_batch

STEPS = ("insert", "change", "delete")


def time_step(receiver: Receiver, step: str, count: int) -> str:
    """Apply one of STEPS to that many orders, and return the elapsed and the CPU seconds."""
    orders = pa.Table.from_pylist([{"device": f"{step}-{n % 1000}", **create_order(n)} for n in range(count)])
    orders = orders.add_column(0, "ts", pa.array(range(count), pa.timestamp("us", "UTC")))
    keys = [f'{{"order_id":"{order_id}"}}' for order_id in orders["order_id"].to_pylist()]
    check_connection(receiver)  # This imports the client.

    with closing(KeptConnection()) as connection:
        batches = []
        for start in range(0, count, ROWS_MAX):
            part = slice(start, start + ROWS_MAX)
            if step == "delete":
                batches.append(make_keyed_batch(pa.table({}), deleted=keys[part], connection=connection))
            else:
                batches.append(make_keyed_batch(orders[part], keys[part], connection=connection))

        started_s, started_cpu_s = time.monotonic(), time.process_time()
        for batch in batches:
            attempt_batch(receiver, batch)
        return f"{time.monotonic() - started_s:.2f} / {time.process_time() - started_cpu_s:.2f}"


def measure_postgres(count: int) -> Iterator[str]:
    with (
        tempfile.TemporaryDirectory(prefix="edgewater-bench-") as folder,
        Postgres() as server,
        psycopg.connect(server.url, autocommit=True, row_factory=psycopg.rows.dict_row) as database,
    ):
        Path(folder, "address").write_text(server.url)
        receiver = load_row_receiver(Path(folder), f'postgres = "file:{folder}/address"\ntable = "orders"')
        for step in STEPS:
            yield time_step(receiver, step, count)
            copy = database.execute("TABLE orders").fetchall()
            check_orders("PostgreSQL", copy, 0 if step == "delete" else count)
            if not all(row["device"].startswith(step) for row in copy):
                sys.exit("WRONG: PostgreSQL has kept an old value")


def measure_kafka(name: str, count: int) -> Iterator[str]:
    with start_log() as (log, folder), count_output(log) as count_records, FakeRegistry() as registry:
        settings = f'kafka = "out"\nserver = "{log.bootstrap_servers}"\nformat = "{name}"\n'
        decode = json.loads
        if name == "avro":
            settings += f'schema_registry = "{registry.url}"'
            client = SchemaRegistryClient({"url": registry.url})
            deserializer = AvroDeserializer(client, conf={"subject.name.strategy.type": "TOPIC"})
            decode = partial(deserializer, ctx=SerializationContext("out", MessageField.VALUE))

        receiver = load_row_receiver(folder, settings)
        for step in STEPS:
            yield time_step(receiver, step, count)
            if step == "insert":
                check_orders(name, map(decode, read_topic(log.bootstrap_servers, "out")), count)
        if count_records() != len(STEPS) * count:
            sys.exit(f"WRONG: {name} has written {count_records()} records for {count} orders")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, nargs="+", default=[1000, 100_000])
    parser.add_argument("--quick", action="store_true", help="only see that it works; the figures are noise")
    arguments = parser.parse_args()
    if min(arguments.rows) < 1:
        parser.error("--rows must be at least 1")

    receivers: dict[str, Callable[[int], Iterator[str]]] = {
        "Kafka, flat": partial(measure_kafka, "flat"),
        "Kafka, Avro": partial(measure_kafka, "avro"),
    }
    if reason := missing_postgres():
        print(reason)
    else:
        receivers["PostgreSQL"] = measure_postgres

    counts = [200] if arguments.quick else arguments.rows
    lines = [[name, count, *measure(count)] for name, measure in receivers.items() for count in counts]
    print_table(["seconds / CPU seconds", "rows", *STEPS], lines)
    print("each order has arrived once")


if __name__ == "__main__":
    main()
