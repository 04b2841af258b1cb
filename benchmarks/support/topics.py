"""An embedded log with an input and an output topic, and the services that work between them."""

import resource
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from confluent_kafka import Consumer, Message, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.support.processes import Product, edgewater
from tests.support.services.released import run_by
from tests.support.services.servers import EmbeddedLog
from tests.support.wait import until

PARTITIONS = 4
TIMEOUT_S = 1800.0
EXPORT = """
[[results]]
table = "{table}"
to = "out"

[to.out]
{kind} = "out"
server = "{server}"
"""


@contextmanager
def start_log() -> Iterator[tuple[EmbeddedLog, Path]]:
    """Run a new log with the topics `orders`, `customers` and `out`, and yield it with an empty folder."""
    with (
        tempfile.TemporaryDirectory(prefix="edgewater-bench-") as folder,
        EmbeddedLog(Path(folder) / "log", Path(folder) / "log-run") as log,
    ):
        admin = AdminClient({"bootstrap.servers": log.bootstrap_servers, "log_level": 0})
        topics = [NewTopic(name, PARTITIONS, 1) for name in ("orders", "customers", "out")]
        for created in admin.create_topics(topics).values():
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


def read_ended_cpu_s() -> float:
    """Return the CPU time of all child processes that have ended."""
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return children.ru_utime + children.ru_stime


def read_records(servers: str, topic: str) -> Iterator[Message]:
    with closing(Consumer({"bootstrap.servers": servers, "group.id": "check"})) as consumer:
        partitions = [TopicPartition(topic, partition, 0) for partition in range(PARTITIONS)]
        ends = [consumer.get_watermark_offsets(partition, TIMEOUT_S)[1] for partition in partitions]
        consumer.assign(partitions)
        for _ in range(sum(ends)):
            record = consumer.poll(TIMEOUT_S)
            if record is None or record.error():
                sys.exit(f"topic {topic} cannot be read to its end")
            yield record


def read_topic(servers: str, topic: str) -> Iterator[bytes]:
    return (record.value() or b"" for record in read_records(servers, topic))
