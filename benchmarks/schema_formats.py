"""Measure the CPU time in which a mapping reads Avro and Protobuf, beside Quix Streams' consumer and deserializer.

    python benchmarks/schema_formats.py [--records 200000] [--runs 1] [--peers PYTHON]
    python benchmarks/schema_formats.py --quick

A topic has orders of four fields from Confluent's serializers, whose record key is one of 1,000 customers. The mapping
decodes them, converts them to columns, and appends those to the log. Quix Streams only polls its consumer and calls its
topic's deserializer, without a dataframe or an output. Both fetch the schema from a registry.

The figure is the CPU time of the program's own process for a further record: that for `--records`, less that for 1,000.
`--peers` names a Python interpreter with `quixstreams[avro,protobuf]`. The figures are medians of `--runs`. The exit
status is 1 if a program has not read each record.
"""

import argparse
import datetime as dt
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.support.measure import median, print_table
from benchmarks.support.site_project import THIS_CODE
from benchmarks.support.topics import PARTITIONS, TIMEOUT_S, create_service, read_ended_cpu_s, start_log, wait_for
from tests.support.data.serializers import SHOP_FILES, create_avro_writer, create_protobuf_writer, record_schema
from tests.support.services.schema_registry import FakeRegistry

PEER = "Quix Streams"
FEW_RECORDS = 1000
CUSTOMERS = 1000
AVRO_SCHEMA = record_schema(
    "Sale",
    order_id="string",
    amount="double",
    quantity="long",
    placed_at={"type": "long", "logicalType": "timestamp-millis"},
)
MAPPING = """
[[mappings]]
name = "orders"
kafka = "orders"
format = "{format}"
schema_registry = "{registry}"
stream = "orders"
columns = {{ order_id = "string", amount = "float64", quantity = "int64", placed_at = "timestamp" }}
"""
QUIX = """
import sys
from pathlib import Path
from quixstreams import Application
from quixstreams.models import SchemaRegistryClientConfig
servers, registry, payload_format, descriptors, records = sys.argv[1:]

config = SchemaRegistryClientConfig(url=registry)
if payload_format == "avro":
    from quixstreams.models.serializers.avro import AvroDeserializer
    deserializer = AvroDeserializer(schema_registry_client_config=config)
else:
    from google.protobuf import descriptor_pb2, message_factory
    from quixstreams.models.serializers.protobuf import ProtobufDeserializer
    files = descriptor_pb2.FileDescriptorSet.FromString(Path(descriptors).read_bytes()).file
    message_class = message_factory.GetMessages(files)["shop.Sale"]
    deserializer = ProtobufDeserializer(message_class, schema_registry_client_config=config)

app = Application(servers, consumer_group="quix", auto_offset_reset="earliest", loglevel="ERROR")
topic = app.topic("orders", value_deserializer=deserializer)
with app.get_consumer() as consumer:
    consumer.subscribe([topic.name])
    count = 0
    while count < int(records):
        if (message := consumer.poll(1)) is not None:
            assert topic.deserialize(message).value
            count += 1
"""

Program = Callable[[str, str, str, Path, int], None]
"""Reads the topic. It takes the Kafka servers, the registry's URL, the format, a folder and the number of records."""


def create_values(payload_format: str, registry: str, records: int) -> list[bytes]:
    if payload_format == "avro":
        write = create_avro_writer(registry, AVRO_SCHEMA, "orders")
    else:
        write = create_protobuf_writer(registry, "shop.Sale", "orders")

    start = dt.datetime(2026, 3, 2, tzinfo=dt.UTC)
    values = []
    for number in range(records):
        placed_at = start + dt.timedelta(milliseconds=number)
        order = {"order_id": f"o-{number}", "amount": number % 977 / 10, "quantity": number % 7, "placed_at": placed_at}
        values.append(write(order))
    return values


def fill_topic(servers: str, values: list[bytes]) -> None:
    producer = Producer({"bootstrap.servers": servers, "log_level": 0, "queue.buffering.max.messages": len(values)})
    for number, value in enumerate(values):
        producer.produce("orders", value, f"c-{number % CUSTOMERS}")
    if producer.flush(TIMEOUT_S):
        sys.exit("the log has not accepted all orders")


def run_mapping(servers: str, registry: str, payload_format: str, folder: Path, records: int) -> None:
    config = folder / "edgewater.toml"
    config.write_text(MAPPING.format(format=payload_format, registry=registry))
    service = create_service(
        None, folder, "mapping", "mapping", "run", "--config", config, "--bootstrap-servers", servers
    )

    def count_rows() -> int:
        return sum(entry["rows"] for entry in (service.status() or {}).get("mappings", []))

    partitions = [TopicPartition("orders", partition) for partition in range(PARTITIONS)]
    with closing(Consumer({"bootstrap.servers": servers, "group.id": "edgewater-mapping-orders"})) as consumer, service:

        def count_committed() -> int:
            return sum(max(partition.offset, 0) for partition in consumer.committed(partitions, TIMEOUT_S))

        wait_for(lambda: count_committed() >= records, [service], "all records")
        wait_for(lambda: count_rows() == records, [service], "a row for each record")


def run_quix(python: Path, servers: str, registry: str, payload_format: str, folder: Path, records: int) -> None:
    descriptors = folder / "shop.pb"
    descriptors.write_bytes(SHOP_FILES.SerializeToString())
    arguments = [servers, registry, payload_format, str(descriptors), str(records)]
    subprocess.run([str(python), "-W", "ignore", "-c", QUIX, *arguments], cwd=folder, timeout=TIMEOUT_S, check=True)


def measure(programs: dict[str, Program], registry: str, payload_format: str, values: list[bytes]) -> dict[str, float]:
    """Return the CPU seconds of each program for these records."""
    times_s = {}
    with start_log() as (log, folder):
        fill_topic(log.bootstrap_servers, values)
        for name, program in programs.items():
            before_s = read_ended_cpu_s()
            program(log.bootstrap_servers, registry, payload_format, folder, len(values))
            times_s[name] = read_ended_cpu_s() - before_s
    return times_s


def measure_format(programs: dict[str, Program], payload_format: str, records: int, runs: int) -> list[float]:
    """Return the CPU microseconds of each program for a further record."""
    runs_us: dict[str, list[float]] = {name: [] for name in programs}
    with FakeRegistry() as registry:
        values = create_values(payload_format, registry.url, records)
        for _ in range(runs):
            few_s = measure(programs, registry.url, payload_format, values[:FEW_RECORDS])
            for name, cpu_s in measure(programs, registry.url, payload_format, values).items():
                runs_us[name].append((cpu_s - few_s[name]) / (records - FEW_RECORDS) * 1e6)
    return [*map(median, runs_us.values())]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--records", type=int, default=200_000)
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--peers", type=Path, help="a Python that has Quix Streams")
    parser.add_argument("--quick", action="store_true", help="only see that it works; the figures are noise")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.records = 2 * FEW_RECORDS
    if arguments.records <= FEW_RECORDS:
        parser.error(f"--records must be more than {FEW_RECORDS}")

    programs: dict[str, Program] = {THIS_CODE: run_mapping}
    if arguments.peers:
        programs[PEER] = partial(run_quix, arguments.peers.absolute())
    rows = [[name, *measure_format(programs, name, arguments.records, arguments.runs)] for name in ("avro", "protobuf")]
    print_table(["CPU µs for a further record", *programs], rows)
    print("each program has read each record")


if __name__ == "__main__":
    main()
