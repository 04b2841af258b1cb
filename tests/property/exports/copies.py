"""The other systems. Each applies the messages of an export in order, and knows nothing else about Edgewater."""

import json
from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import closing
from datetime import datetime
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition

from tests.support.wait import until

from .tables import Table

_FILLER = b"filler"


class Row(NamedTuple):
    ts: datetime
    device: str
    value: float


def count_rows(table: Table, rows: Iterable[Mapping[str, Any]]) -> Counter[Row]:
    """Return the compared columns of rows that come from SQL or from JSON."""
    return Counter(Row(datetime.fromisoformat(str(row["ts"])), row["device"], row[table.value]) for row in rows)


class Copies(Protocol):
    def add_receiver(self, table: Table) -> str:
        """Prepare the copy of `table`, and return the settings of its receiver."""

    def read(self, table: Table) -> Counter[Row]:
        """Return the rows that the copy has now."""


class FileCopies:
    """A program that reads the standard messages from a file."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def add_receiver(self, table: Table) -> str:
        (self._folder / table.name).touch()
        return f'file = "{self._folder / table.name}"'

    def read(self, table: Table) -> Counter[Row]:
        messages = map(json.loads, (self._folder / table.name).read_text().splitlines())
        rows = {json.dumps(message["key"], sort_keys=True): message["row"] for message in messages}
        return count_rows(table, filter(None, rows.values()))


class PostgresCopies:
    """Tables in PostgreSQL. The environment variable `variable` must have its `url`."""

    def __init__(self, url: str, variable: str, prefix: str) -> None:
        self._url = url
        self._variable = variable
        self._prefix = prefix

    def add_receiver(self, table: Table) -> str:
        return f'postgres = "env:{self._variable}"\ntable = "{self._prefix}{table.name}"'

    def read(self, table: Table) -> Counter[Row]:
        import psycopg

        name = self._prefix + table.name
        with psycopg.connect(self._url, row_factory=psycopg.rows.dict_row) as connection:
            if connection.execute("SELECT to_regclass(%s) AS id", [name]).fetchone()["id"] is None:
                return Counter()
            return count_rows(table, connection.execute(f"SELECT * FROM {name}"))


class KafkaCopies:
    """Compacted topics, each read from its beginning. The owner must call `close()`."""

    def __init__(self, servers: str, prefix: str) -> None:
        self._servers = servers
        self._prefix = prefix
        self._consumer = KafkaConsumer(bootstrap_servers=servers, fetch_max_wait_ms=10)

    def close(self) -> None:
        self._consumer.close()

    def add_receiver(self, table: Table) -> str:
        configs = {"cleanup.policy": "compact", "segment.ms": "1000", "min.cleanable.dirty.ratio": "0"}
        topic = self._prefix + table.name
        with closing(KafkaAdminClient(bootstrap_servers=self._servers)) as admin:
            admin.create_topics({topic: {"num_partitions": 2, "replication_factor": 1, "configs": configs}})
        return f'kafka = "{topic}"\nserver = "{self._servers}"\nformat = "flat"'

    def read(self, table: Table) -> Counter[Row]:
        values = {record.key: record.value for record in self._read_records(table)}
        return count_rows(table, map(json.loads, filter(None, values.values())))

    def wait_for_compaction(self, tables: list[Table]) -> None:
        """Wait until the broker has left only the last record of each key."""

        def is_compacted() -> bool:
            keys = Counter((table.name, record.key) for table in tables for record in self._read_records(table))
            for table in tables:
                for partition in range(2):  # Only a further record closes a segment.
                    producer.send(self._prefix + table.name, None, _FILLER, partition=partition)
            producer.flush()
            return max(keys.values()) == 1

        with closing(KafkaProducer(bootstrap_servers=self._servers)) as producer:
            until(is_compacted, 180, "the compaction", poll_s=2)

    def _read_records(self, table: Table) -> list[Any]:
        consumer = self._consumer
        partitions = [TopicPartition(self._prefix + table.name, number) for number in range(2)]
        consumer.assign(partitions)
        consumer.seek_to_beginning()
        ends = consumer.end_offsets(partitions)
        records = []

        def is_complete() -> bool:
            for batch in consumer.poll(20).values():
                records.extend(record for record in batch if record.key != _FILLER)
            return all(consumer.position(partition) >= end for partition, end in ends.items())

        until(is_complete, what="the topic's records")
        return records
