"""Compare the embedded Kafka server with one Apache Kafka node, using the same clients and records over loopback.

    python benchmarks/log_beside_kafka.py [--runs 3] [--records 50000] [--large 1000]
    python benchmarks/log_beside_kafka.py --quick --embedded-only

kafka-python and confluent-kafka each produce (acks=all) and consume records of 100 B and 64 KB. Then 1 and 8
synchronous producers send one record per request. The servers take turns and stay up between runs, so only the first
run is cold. Each topic is deleted after it is read. The output shows medians, ratios, server CPU seconds per million
records (per GB for large ones), startup time and memory.

The exit status is 1 unless each server returns exactly the produced records, in order.
"""

import argparse
import itertools
import struct
import sys
import tempfile
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.support.measure import Meter, group_usage, median, percentile, row
from edgewater_server.brokers.kafka.jars import missing_prerequisites
from tests.support.services.servers import EmbeddedLog, Kafka

SMALL, LARGE = 100, 64 * 1024
QUIET = {"log_level": 2}
"""librdkafka tells of servers that end, which is what they do here."""
_NUMBERS = itertools.count(1)
TIMEOUT_S = 60.0


class WrongRecordsError(Exception):
    """A log gave back something else than what was appended."""


def value_of(number: int, size: int) -> bytes:
    """A record that says which it is, from its first byte to its last."""
    return (struct.pack("!Q", number) * (size // 8 + 1))[:size]


def check(values: list[bytes], size: int) -> None:
    """WrongRecordsError unless these are the records 0, 1, 2 ... of this size."""
    for number, value in enumerate(values):
        if value != value_of(number, size):
            raise WrongRecordsError(f"record {number} of {size} bytes is {value[:16]!r}..., {len(value)} bytes")


class Client(ABC):
    """One library as a producer and a consumer of one topic with one partition."""

    name: str

    def __init__(self, servers: str, topic: str) -> None:
        self.servers = servers
        self.topic = topic

    @abstractmethod
    def append(self, values: list[bytes]) -> None:
        """All of them, as fast as it goes; returns when the log has answered for each."""

    @abstractmethod
    def read(self, count: int) -> list[bytes]:
        """The first so many values of the topic."""

    @abstractmethod
    @contextmanager
    def one_by_one(self) -> Iterator[Callable[[bytes], None]]:
        """A producer of its own that waits for the answer to each record."""


class KafkaPython(Client):
    """kafka-python."""

    name = "kafka-python"

    def _producer(self, **options: Any) -> Any:
        from kafka import KafkaProducer

        options = {"batch_size": 512 * 1024, "max_request_size": 2 << 20, "metrics_enabled": False, **options}
        return KafkaProducer(bootstrap_servers=self.servers, acks="all", **options)

    def append(self, values: list[bytes]) -> None:
        producer = self._producer(linger_ms=2)
        futures = [producer.send(self.topic, value, partition=0) for value in values]
        for future in futures:
            future.get(TIMEOUT_S)
        producer.close()

    def read(self, count: int) -> list[bytes]:
        from kafka import KafkaConsumer, TopicPartition

        consumer = KafkaConsumer(
            bootstrap_servers=self.servers, auto_offset_reset="earliest", consumer_timeout_ms=int(TIMEOUT_S * 1000),
            max_partition_fetch_bytes=4 << 20, metrics_enabled=False,
        )  # fmt: skip
        consumer.assign([TopicPartition(self.topic, 0)])
        found: list[bytes] = []
        deadline = time.monotonic() + TIMEOUT_S
        while len(found) < count and time.monotonic() < deadline:
            for records in consumer.poll(500, max_records=5000).values():
                found += [record.value for record in records]
        consumer.close()
        return found

    @contextmanager
    def one_by_one(self) -> Iterator[Callable[[bytes], None]]:
        producer = self._producer(linger_ms=0)
        try:
            yield lambda value: producer.send(self.topic, value, partition=0).get(TIMEOUT_S)
        finally:
            producer.close()


class Confluent(Client):
    """confluent-kafka, which is librdkafka."""

    name = "confluent-kafka"

    def _producer(self, **options: Any) -> Any:
        from confluent_kafka import Producer

        common = {**QUIET, "bootstrap.servers": self.servers, "acks": "all", "queue.buffering.max.messages": 1_000_000}
        return Producer({**common, "queue.buffering.max.kbytes": 1 << 20, "message.max.bytes": 2 << 20, **options})

    def append(self, values: list[bytes]) -> None:
        producer = self._producer(**{"linger.ms": 2})
        errors: list[Any] = []

        def report(error: Any, _message: Any) -> None:
            if error is not None:
                errors.append(error)

        for value in values:
            producer.produce(self.topic, value, partition=0, on_delivery=report)
            producer.poll(0)
        if producer.flush(TIMEOUT_S) or errors:
            raise WrongRecordsError(f"appends failed: {errors[:1]}")

    def read(self, count: int) -> list[bytes]:
        from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition

        # The default pauses fetching for a second once its queue is full, which is a stall and no work.
        options = {**QUIET, "bootstrap.servers": self.servers, "group.id": "bench", "fetch.queue.backoff.ms": 5}
        consumer = Consumer({**options, "enable.auto.commit": False})
        consumer.assign([TopicPartition(self.topic, 0, OFFSET_BEGINNING)])
        found: list[bytes] = []
        deadline = time.monotonic() + TIMEOUT_S
        while len(found) < count and time.monotonic() < deadline:
            found += [
                message.value()
                for message in consumer.consume(min(500, count - len(found)), 0.1)
                if not message.error()
            ]
        consumer.close()
        return found

    @contextmanager
    def one_by_one(self) -> Iterator[Callable[[bytes], None]]:
        producer = self._producer(**{"linger.ms": 0})

        def send(value: bytes) -> None:
            answered: list[Any] = []
            producer.produce(self.topic, value, partition=0, on_delivery=lambda error, _: answered.append(error))
            while not answered:
                producer.poll(TIMEOUT_S)
            if answered[0] is not None:
                raise WrongRecordsError(f"append failed: {answered[0]}")

        yield send
        producer.flush(TIMEOUT_S)


def by_rate(client: Client, size: int, count: int) -> dict[str, float]:
    """Records a second appended and read back, checked one by one."""
    values = [value_of(number, size) for number in range(count)]
    start = time.monotonic()
    client.append(values)
    appended = time.monotonic()
    found = client.read(count)
    read = time.monotonic()
    if len(found) != count:
        raise WrongRecordsError(f"{len(found)} records were read of {count}")
    check(found, size)
    return {"append": count / (appended - start), "read": count / (read - appended)}


def one_by_one(client: Client, producers: int, count: int) -> dict[str, float]:
    """One record a request: requests a second of all producers, and the milliseconds of one."""
    times: list[float] = []
    problems: list[BaseException] = []

    def work(start: int, ready: threading.Barrier) -> None:
        try:
            with client.one_by_one() as send:
                send(value_of(start, SMALL))
                ready.wait(TIMEOUT_S)
                for number in range(start + 1, start + 1 + count):
                    began = time.perf_counter()
                    send(value_of(number, SMALL))
                    times.append(time.perf_counter() - began)
        except BaseException as error:  # noqa: BLE001 - raised again by the one who waits
            problems.append(error)
            ready.abort()

    barrier = threading.Barrier(producers + 1)
    threads = [threading.Thread(target=work, args=(n * (count + 1), barrier)) for n in range(producers)]
    for thread in threads:
        thread.start()
    with suppress(threading.BrokenBarrierError):
        barrier.wait(TIMEOUT_S)
    start = time.monotonic()
    for thread in threads:
        thread.join()
    took_s = time.monotonic() - start
    if problems:
        raise problems[0]
    total = producers * (count + 1)
    found = client.read(total)
    if sorted(found) != [value_of(number, SMALL) for number in range(total)]:
        raise WrongRecordsError(f"{len(found)} records were read, which are not the {total} of {producers} producers")
    return {"rate": producers * count / took_s, "p50_ms": percentile(times, 0.5) * 1000}


@contextmanager
def made_topic(servers: str) -> Iterator[str]:
    """A fresh topic with one partition, deleted at the end."""
    from confluent_kafka.admin import AdminClient, NewTopic

    admin = AdminClient({**QUIET, "bootstrap.servers": servers})
    name = f"bench-{next(_NUMBERS)}"
    admin.create_topics([NewTopic(name, 1, 1)])[name].result(TIMEOUT_S)
    yield name
    admin.delete_topics([name])[name].result(TIMEOUT_S)


class Server:
    """One of the two, running; `start_s` is from the command to the first answer."""

    def __init__(self, name: str, log: EmbeddedLog | Kafka) -> None:
        self.name = name
        begun = time.monotonic()
        self._log = log.start()
        from confluent_kafka.admin import AdminClient

        AdminClient({**QUIET, "bootstrap.servers": log.bootstrap_servers}).list_topics(timeout=TIMEOUT_S)
        self.servers = log.bootstrap_servers
        self.start_s = time.monotonic() - begun
        self.idle_mb = group_usage(log.pid).pss_mb

    @property
    def pid(self) -> int:
        """The head of its processes."""
        return self._log.pid

    def stop(self) -> None:
        """End it."""
        self._log.stop()


def measured(server: Server, kind: type[Client], arguments: argparse.Namespace) -> dict[str, dict[str, float]]:
    """Every case once, by what it is called in the table."""
    found: dict[str, dict[str, float]] = {}
    for title, size, count in (("100 B", SMALL, arguments.records), ("64 KB", LARGE, arguments.large)):
        with made_topic(server.servers) as topic:
            meter = Meter({"log": server.pid})
            rates = by_rate(kind(server.servers, topic), size, count)
            cpu_s = meter.stop()["log"].cpu_s
            found[title] = {**rates, "cpu": cpu_s / count * 1e6}
    for producers in (1, 8):
        with made_topic(server.servers) as topic:
            meter = Meter({"log": server.pid})
            count = max(1, arguments.requests // producers)
            rates = one_by_one(kind(server.servers, topic), producers, count)
            cpu_s = meter.stop()["log"].cpu_s
            found[f"one record a request, {producers}"] = {**rates, "cpu": cpu_s / (producers * (count + 1)) * 1e6}
    return found


def report(servers: list[Server], runs: dict[tuple[str, str], list[dict[str, dict[str, float]]]]) -> None:
    """The tables, each cell of the embedded log followed by Kafka's and the ratio."""
    names = [server.name for server in servers]
    titles = {"append": "appended/s", "read": "read back/s", "rate": "requests/s", "p50_ms": "p50 ms"}
    print(row("client", "case", *(f"{name}" for name in names), *(["ratio"] if len(names) > 1 else [])))
    print(row(*(["---"] * (2 + len(names) + (len(names) > 1)))))
    for kind in (KafkaPython, Confluent):
        for case, columns in runs[names[0], kind.name][0].items():
            for column in columns:
                medians = [median(run[case][column] for run in runs[name, kind.name]) for name in names]
                title = titles.get(column, "server CPU-s per million records")
                ratio = []
                if len(medians) > 1:
                    ratio.append(medians[0] / medians[1] if medians[1] else float("nan"))
                print(row(kind.name, f"{case}: {title}", *medians, *ratio))
    for title, cells in (
        ("command to first answer, s", [server.start_s for server in servers]),
        ("PSS idle, MB", [server.idle_mb for server in servers]),
        ("largest RSS, MB", [group_usage(server.pid).peak_mb for server in servers]),
    ):
        print(row("", title, *cells, *([cells[0] / cells[1]] if len(cells) > 1 else [])))


def main() -> int:
    """Parse the command line, start both, measure in turns, print."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--records", type=int, default=50_000, help="records of 100 B")
    parser.add_argument("--large", type=int, default=1000, help="records of 64 KB")
    parser.add_argument("--requests", type=int, default=1000, help="requests with one record")
    parser.add_argument("--embedded-only", action="store_true")
    parser.add_argument("--quick", action="store_true", help="a second's worth, to see that it works")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.runs = 1
        arguments.records = 2000
        arguments.large = 20
        arguments.requests = 40
    lacking = [] if arguments.embedded_only else missing_prerequisites()
    if lacking:
        print(f"without Kafka: missing is {'; '.join(lacking)}", file=sys.stderr)
    runs: dict[tuple[str, str], list[dict[str, dict[str, float]]]] = {}
    with tempfile.TemporaryDirectory() as name, ExitStack() as ending:
        folder = Path(name)
        logs: list[tuple[str, EmbeddedLog | Kafka]] = [
            ("embedded", EmbeddedLog(folder / "log", folder / "embedded-run"))
        ]
        if not (arguments.embedded_only or lacking):
            logs.append(("Kafka", Kafka(folder / "kafka", folder / "kafka-run")))
        servers = []
        for title, log in logs:
            servers.append(Server(title, log))
            ending.callback(servers[-1].stop)
        try:
            for _ in range(arguments.runs):
                for kind in (KafkaPython, Confluent):
                    for server in servers:
                        found = measured(server, kind, arguments)
                        runs.setdefault((server.name, kind.name), []).append(found)
        except WrongRecordsError as error:
            print(f"WRONG: {error}", file=sys.stderr)
            return 1
        report(servers, runs)
        print(f"\nmedians of {arguments.runs}; every record was given back as it was appended, once and in order")
    return 0


if __name__ == "__main__":
    sys.exit(main())
