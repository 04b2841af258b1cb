"""Test aiokafka on both logs as Faust uses it: an idempotent producer, consumer groups and seeks."""

import asyncio
from collections.abc import Callable

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka import errors as aiokafka_errors
from aiokafka.admin import AIOKafkaAdminClient, NewPartitions, NewTopic
from aiokafka.structs import OffsetAndMetadata

from tests.support.wait import DEADLINE_S

from .conftest import Log
from .matrix import shows

Fresh = Callable[[str], str]


async def made(log: Log, name: str, partitions: int) -> None:
    """Create a topic."""
    admin = AIOKafkaAdminClient(bootstrap_servers=log.bootstrap)
    await admin.start()
    try:
        await admin.create_topics([NewTopic(name, partitions, 1)])
    finally:
        await admin.close()


@shows("aiokafka 0.15", "idempotent producer, group of two members, commits")
def test_two_group_members_read_every_record_once_and_commit(any_log: Log, fresh: Fresh) -> None:
    name, group = fresh("aio"), fresh("group")

    async def scenario() -> tuple[list[int], set[int], dict[int, int]]:
        await made(any_log, name, 4)
        options = {"bootstrap_servers": any_log.bootstrap, "group_id": group, "auto_offset_reset": "earliest"}
        consumers = [AIOKafkaConsumer(name, **options, enable_auto_commit=False) for _ in range(2)]
        for consumer in consumers:
            await consumer.start()
        async with asyncio.timeout(DEADLINE_S):
            while {len(consumer.assignment()) for consumer in consumers} != {2}:
                await asyncio.gather(*(consumer.getmany(timeout_ms=100) for consumer in consumers))
        async with AIOKafkaProducer(bootstrap_servers=any_log.bootstrap, enable_idempotence=True) as producer:
            for number in range(200):
                await producer.send_and_wait(name, b"%d" % number, partition=number % 4)
        seen: list[int] = []
        members: set[int] = set()
        async with asyncio.timeout(DEADLINE_S):
            while len(seen) < 200:
                for index, consumer in enumerate(consumers):
                    for records in (await consumer.getmany(timeout_ms=100)).values():
                        members.add(index)
                        seen += [int(record.value) for record in records]
        for consumer in consumers:
            await consumer.commit()
        committed = {}
        for partition in range(4):
            offset = await consumers[0].committed(TopicPartition(name, partition))
            committed[partition] = int(offset or 0)
        for consumer in consumers:
            await consumer.stop()
        return sorted(seen), members, committed

    seen, members, committed = asyncio.run(scenario())
    assert seen == list(range(200))
    assert members == {0, 1}
    assert committed == dict.fromkeys(range(4), 50)


@shows("aiokafka 0.15", "seek")
def test_seeking_back_returns_the_same_records(any_log: Log, fresh: Fresh) -> None:
    name = fresh("seek")

    async def scenario() -> list[list[tuple[int, bytes]]]:
        await made(any_log, name, 1)
        async with AIOKafkaProducer(bootstrap_servers=any_log.bootstrap) as producer:
            for number in range(30):
                await producer.send_and_wait(name, b"%d" % number, partition=0)
        partition = TopicPartition(name, 0)
        consumer = AIOKafkaConsumer(bootstrap_servers=any_log.bootstrap)
        await consumer.start()
        consumer.assign([partition])
        rounds = []
        for _ in range(2):
            consumer.seek(partition, 10)
            found: list[tuple[int, bytes]] = []
            async with asyncio.timeout(DEADLINE_S):
                while len(found) < 20:
                    records = (await consumer.getmany(partition, timeout_ms=200)).get(partition, [])
                    found += [(record.offset, record.value) for record in records]
            rounds.append(found)
        await consumer.stop()
        return rounds

    first, again = asyncio.run(scenario())
    assert first == again == [(number, b"%d" % number) for number in range(10, 30)]


@shows("aiokafka 0.15", "admin: topics, partitions, groups and their offsets; offsets by time")
def test_admin_client_manages_topics_and_lists_offsets(any_log: Log, fresh: Fresh) -> None:
    name, group = fresh("admin"), fresh("group")

    async def scenario() -> None:
        await made(any_log, name, 1)
        partition = TopicPartition(name, 0)
        async with AIOKafkaProducer(bootstrap_servers=any_log.bootstrap, acks="all") as producer:
            for number in range(5):
                await producer.send_and_wait(name, b"x", partition=0, timestamp_ms=1_000 * (number + 1))
        consumer = AIOKafkaConsumer(bootstrap_servers=any_log.bootstrap, group_id=group, enable_auto_commit=False)
        await consumer.start()
        consumer.assign([partition])
        await consumer.commit({partition: OffsetAndMetadata(3, "note")})
        assert await consumer.beginning_offsets([partition]) == {partition: 0}
        assert await consumer.end_offsets([partition]) == {partition: 5}
        found = (await consumer.offsets_for_times({partition: 2_500}))[partition]
        assert (found.offset, found.timestamp) == (2, 3_000)
        await consumer.stop()
        admin = AIOKafkaAdminClient(bootstrap_servers=any_log.bootstrap)
        await admin.start()
        try:
            offsets = await admin.list_consumer_group_offsets(group)
            assert {key: (each.offset, each.metadata) for key, each in offsets.items()} == {partition: (3, "note")}
            await admin.create_partitions({name: NewPartitions(3)})
            # A Kafka node learns of a change from its controller only after the request has been answered.
            async with asyncio.timeout(DEADLINE_S):
                while len((await admin.describe_topics([name]))[0]["partitions"]) < 3:  # noqa: ASYNC110 - it tells nobody
                    await asyncio.sleep(0.05)
            await admin.delete_topics([name])
            async with asyncio.timeout(DEADLINE_S):
                while name in await admin.list_topics():  # noqa: ASYNC110
                    await asyncio.sleep(0.05)
        finally:
            await admin.close()

    asyncio.run(scenario())


@shows("aiokafka 0.15", "transactions", embedded="TransactionalIdAuthorizationFailed")
def test_transactions_commit_on_kafka_and_fail_on_the_embedded_log(any_log: Log, fresh: Fresh, outcome: str) -> None:
    name = fresh("transactions")

    async def scenario() -> str:
        await made(any_log, name, 1)
        producer = AIOKafkaProducer(bootstrap_servers=any_log.bootstrap, transactional_id=fresh("t"))
        try:
            async with asyncio.timeout(DEADLINE_S):
                await producer.start()
                async with producer.transaction():
                    await producer.send_and_wait(name, b"x", partition=0)
            return "yes"
        except aiokafka_errors.KafkaError as error:
            return type(error).__name__
        finally:
            await producer.stop()

    assert asyncio.run(scenario()) == outcome
