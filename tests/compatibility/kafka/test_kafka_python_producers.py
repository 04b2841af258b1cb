"""Test kafka-python's producer on both logs: acks, restarts, unusual records and transactions."""

from collections.abc import Callable
from typing import Any

import pytest
from kafka import KafkaAdminClient, KafkaProducer
from kafka import errors as kafka_errors

from .conftest import Log
from .kafka_python import consuming, made, producing, values_of
from .matrix import shows

Fresh = Callable[[str], str]


@pytest.mark.parametrize("acks", [0, 1, "all"])
@shows("kafka-python 3.0", "producer: acks 0, 1, all")
def test_records_are_stored_with_every_acks_setting(
    any_log: Log, admin: KafkaAdminClient, fresh: Fresh, acks: Any
) -> None:
    name = made(admin, fresh("acks"))
    with producing(any_log, acks=acks, enable_idempotence=False) as producer:
        offsets = [producer.send(name, b"%d" % number, partition=0).get(20).offset for number in range(5)]
    assert offsets[1:] == [1, 2, 3, 4] or acks == 0
    with consuming(any_log, name, auto_offset_reset="earliest") as consumer:
        assert [record.value for record in values_of(consumer, 5)] == [b"0", b"1", b"2", b"3", b"4"]


@shows("kafka-python 3.0", "producer: idempotent, again after its restart")
def test_restarted_producer_gets_a_new_id_and_sequence(any_log: Log, admin: KafkaAdminClient, fresh: Fresh) -> None:
    name = made(admin, fresh("restarts"))
    for start in range(3):
        with producing(any_log, enable_idempotence=True) as producer:
            sent = [producer.send(name, b"%d" % number, partition=0) for number in range(start * 10, start * 10 + 10)]
            assert [future.get(20).offset for future in sent] == list(range(start * 10, start * 10 + 10))
    with consuming(any_log, name, auto_offset_reset="earliest") as consumer:
        assert [int(record.value) for record in values_of(consumer, 30)] == list(range(30))


@shows("kafka-python 3.0", "producer: null and empty keys and values, headers, times")
def test_nulls_empty_values_headers_and_timestamps_are_preserved(
    any_log: Log, admin: KafkaAdminClient, fresh: Fresh
) -> None:
    name = made(admin, fresh("odd"))
    records: list[tuple[Any, Any, list[tuple[str, bytes]], int]] = [
        (b"k", None, [], 0),
        (b"", b"", [("", b"")], 1),
        (None, b"\0" * 1000, [("h", b"1"), ("a", b""), ("h", b"2")], 1_000_000_000_000),
        ("ключ".encode(), b"x", [("ü", bytes(range(256)))], 1_700_000_000_123),
    ]
    with producing(any_log) as producer:
        for key, value, headers, timestamp_ms in records:
            producer.send(name, value, key=key, headers=headers, timestamp_ms=timestamp_ms, partition=0).get(20)
    with consuming(any_log, name, auto_offset_reset="earliest") as consumer:
        found = values_of(consumer, 4)
    assert [(each.key, each.value, list(each.headers), each.timestamp) for each in found] == records


@shows("kafka-python 3.0", "transactions", embedded="TransactionalIdAuthorizationFailedError")
def test_transactions_commit_on_kafka_and_fail_on_the_embedded_log(
    any_log: Log, admin: KafkaAdminClient, fresh: Fresh, outcome: str
) -> None:
    name = made(admin, fresh("transactions"))
    producer = KafkaProducer(bootstrap_servers=any_log.bootstrap, transactional_id=fresh("t"))
    try:
        producer.init_transactions()
        producer.begin_transaction()
        producer.send(name, b"x", partition=0)
        producer.commit_transaction()
        found = "yes"
    except kafka_errors.KafkaError as error:
        found = f"{type(error).__name__}{', retriable' if error.retriable else ''}"
    finally:
        producer.close(timeout=5)
    assert found == outcome
