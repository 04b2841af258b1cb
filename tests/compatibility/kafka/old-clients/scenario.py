"""Run one scenario with a Python client of any version: create a topic, produce with every codec, consume in a group.

    PYTHONPATH=FOLDER python scenario.py kafka-python|aiokafka|confluent-kafka BOOTSTRAP NAME

It prints one JSON object with the client's `version`, `created`, and the number of records sent with each codec.
`first` and `second` are the numbers per codec that two successive members of a group have read. The outcome of a failed
step is the name of its error.

Producers use acks=all, and are idempotent if the client supports that. Each step times out after 20 s.
"""

import asyncio
import importlib.metadata
import json
import os
import sys
import time
from collections.abc import Callable
from typing import Any

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
EACH, FIRST = 20, 30
# This script runs without the support code, so it scales its deadline itself.
STEP_S = 20.0 * float(os.environ.get("EDGEWATER_PATIENCE", "1"))
ALL = EACH * len(CODECS)


def attempt(step: Callable[[], Any]) -> Any:
    """Return the step's result, or the name of its error."""
    try:
        return step()
    except Exception as error:  # noqa: BLE001 - whatever the client raises is its outcome
        print(repr(error), file=sys.stderr)
        return type(error).__name__


def values(codec: str) -> list[bytes]:
    """Return the record values for one codec."""
    return [f"{codec} {number} ".encode() * 5 for number in range(EACH)]


def kafka_python(bootstrap: str, name: str) -> dict[str, Any]:
    """Run the scenario with kafka-python 1.4 to 3."""
    from kafka import KafkaConsumer, KafkaProducer, OffsetAndMetadata, TopicPartition
    from kafka.admin import KafkaAdminClient, NewTopic
    from kafka.errors import RebalanceInProgressError

    def create() -> str:
        admin = KafkaAdminClient(bootstrap_servers=bootstrap)
        admin.create_topics([NewTopic(name, 1, 1)])
        admin.close()
        return "yes"

    def send(codec: str) -> int:
        compression = None if codec == "none" else codec
        producer = KafkaProducer(bootstrap_servers=bootstrap, acks="all", compression_type=compression, linger_ms=20)
        sent = [producer.send(name, value, partition=0) for value in values(codec)]
        offsets = [future.get(STEP_S).offset for future in sent]
        producer.close(5)
        return len(set(offsets))

    def read(count: int) -> list[bytes]:
        consumer = KafkaConsumer(
            name, bootstrap_servers=bootstrap, group_id=name, auto_offset_reset="earliest", enable_auto_commit=False
        )
        found: list[Any] = []
        until_s = time.monotonic() + STEP_S
        # Use long polls, because kafka-python 3.0.12 may never finish a join that a poll's timeout interrupts.
        while len(found) < count and time.monotonic() < until_s:
            for records in consumer.poll(STEP_S * 1000, max_records=count - len(found)).values():
                found += records
        position = OffsetAndMetadata(len(found) and found[-1].offset + 1, "", *extra)
        while True:
            try:
                consumer.commit({TopicPartition(name, 0): position})
                break
            except RebalanceInProgressError:  # the previous member may stay in the group until its session times out
                if time.monotonic() > until_s + 3 * STEP_S:
                    raise
                consumer.poll(STEP_S * 1000)
        consumer.close()
        return [record.value for record in found]

    extra = [-1] if len(OffsetAndMetadata._fields) == 3 else []
    outcome = {"created": attempt(create), "sent": {codec: attempt(lambda c=codec: send(c)) for codec in CODECS}}
    outcome["first"], outcome["second"] = attempt(lambda: told(read(FIRST))), attempt(lambda: told(read(ALL - FIRST)))
    return outcome


def told(found: list[bytes]) -> list[int]:
    """Count the records of each codec."""
    return [sum(value in values(codec) for value in found) for codec in CODECS]


def aiokafka(bootstrap: str, name: str) -> dict[str, Any]:
    """Run the scenario with aiokafka 0.8 to 0.15."""
    from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
    from aiokafka.admin import AIOKafkaAdminClient, NewTopic

    async def create() -> str:
        admin = AIOKafkaAdminClient(bootstrap_servers=bootstrap)
        await admin.start()
        await admin.create_topics([NewTopic(name, 1, 1)])
        await admin.close()
        return "yes"

    async def send(codec: str) -> int:
        compression = None if codec == "none" else codec
        async with AIOKafkaProducer(
            bootstrap_servers=bootstrap, compression_type=compression, enable_idempotence=True, linger_ms=20
        ) as producer:
            sent = [await producer.send(name, value, partition=0) for value in values(codec)]
            return len({each.offset for each in await asyncio.wait_for(asyncio.gather(*sent), STEP_S)})

    async def read(count: int) -> list[bytes]:
        options = {"bootstrap_servers": bootstrap, "group_id": name, "auto_offset_reset": "earliest"}
        consumer = AIOKafkaConsumer(name, **options, enable_auto_commit=False)
        await consumer.start()
        found: list[Any] = []
        until_s = time.monotonic() + STEP_S
        while len(found) < count and time.monotonic() < until_s:
            for records in (await consumer.getmany(timeout_ms=200, max_records=count - len(found))).values():
                found += records
        await consumer.commit({TopicPartition(name, 0): found[-1].offset + 1})
        await consumer.stop()
        return [record.value for record in found]

    def run(step: Any) -> Any:
        return attempt(lambda: asyncio.run(step()))

    async def reads(count: int) -> list[int]:
        return told(await read(count))

    return {
        "created": run(create),
        "sent": {codec: run(lambda c=codec: send(c)) for codec in CODECS},
        "first": run(lambda: reads(FIRST)),
        "second": run(lambda: reads(ALL - FIRST)),
    }


def confluent_kafka(bootstrap: str, name: str) -> dict[str, Any]:
    """Run the scenario with confluent-kafka (librdkafka) 1.9 to 2.x."""
    from confluent_kafka import Consumer, Producer, TopicPartition
    from confluent_kafka.admin import AdminClient, NewTopic

    def create() -> str:
        admin = AdminClient({"bootstrap.servers": bootstrap})
        admin.create_topics([NewTopic(name, 1, 1)])[name].result(STEP_S)
        return "yes"

    def send(codec: str) -> int:
        offsets: set[int] = set()

        def report(error: Any, message: Any) -> None:
            if error is None:
                offsets.add(message.offset())

        producer = Producer(
            {"bootstrap.servers": bootstrap, "enable.idempotence": True, "compression.type": codec, "linger.ms": 20}
        )
        for value in values(codec):
            producer.produce(name, value, partition=0, on_delivery=report)
        producer.flush(STEP_S)
        return len(offsets)

    def read(count: int) -> list[bytes]:
        options = {"bootstrap.servers": bootstrap, "group.id": name, "auto.offset.reset": "earliest"}
        consumer = Consumer({**options, "enable.auto.commit": False})
        consumer.subscribe([name])
        found: list[Any] = []
        until_s = time.monotonic() + STEP_S
        while len(found) < count and time.monotonic() < until_s:
            found += [each for each in consumer.consume(count - len(found), 0.2) if not each.error()]
        consumer.commit(offsets=[TopicPartition(name, 0, found[-1].offset() + 1)], asynchronous=False)
        consumer.close()
        return [message.value() for message in found]

    outcome = {"created": attempt(create), "sent": {codec: attempt(lambda c=codec: send(c)) for codec in CODECS}}
    outcome["first"], outcome["second"] = attempt(lambda: told(read(FIRST))), attempt(lambda: told(read(ALL - FIRST)))
    return outcome


STORIES = {"kafka-python": kafka_python, "aiokafka": aiokafka, "confluent-kafka": confluent_kafka}

if __name__ == "__main__":
    client, bootstrap, name = sys.argv[1:]
    print(json.dumps({"version": importlib.metadata.version(client), **STORIES[client](bootstrap, name)}))
