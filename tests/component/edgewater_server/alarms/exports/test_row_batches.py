"""Exports to Kafka and MQTT, which send their rows in batches. A file receiver's single messages are the oracle."""

import json
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime
from decimal import Decimal
from unittest import mock

import pyarrow as pa
import pytest
from aiokafka.partitioner import DefaultPartitioner
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition

from edgewater.errors import StopError
from edgewater_server.alarms.delivery import batches, retries
from edgewater_server.alarms.exports import destination_export
from edgewater_server.alarms.receivers import kafka_rows, mqtt_rows, row_batch
from edgewater_server.alarms.receivers.kept_connection import KeptConnection
from edgewater_server.alarms.service import AlarmService
from lake.output.output_formats import list_json_columns
from stream_jobs.ingest.mqtt_client.packets import PacketBuffer
from tests.component.edgewater_server.alarms.test_service import HOT, AlarmSetup, readings
from tests.support.services.log_thread import log_thread
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.receivers import list_answers, load_receiver, make_batch
from tests.support.wait import DEADLINE_S, until

NOW = datetime(2026, 1, 1, tzinfo=UTC)
EXPORT = '[[results]]\ntable = "made"\nto = "out"\n'
TO_FILE = '[[results]]\ntable = "made"\nto = "me"\n'


@pytest.fixture
def servers(tmp_path):
    with log_thread(tmp_path / "log") as log:
        yield log.bootstrap_servers


@pytest.fixture
def start(tmp_path):
    """Return a function that starts a service with these settings. Its producers are closed after the test."""
    stacks = []

    def start_stack(text):
        stacks.append(AlarmSetup(tmp_path, text))
        return stacks[-1]

    yield start_stack
    for stack in stacks:
        stack.process.stop_threads()


def create_topic(servers, name, partitions=1, **configs):
    with closing(KafkaAdminClient(bootstrap_servers=servers)) as admin:
        admin.create_topics({name: {"num_partitions": partitions, "replication_factor": 1, "configs": configs}})


def read_topic(servers, name):
    with closing(KafkaConsumer(bootstrap_servers=servers, fetch_max_wait_ms=10)) as consumer:
        partitions = [TopicPartition(name, number) for number in consumer.partitions_for_topic(name)]
        consumer.assign(partitions)
        consumer.seek_to_beginning()
        count = sum(consumer.end_offsets(partitions).values())
        records = []

        def is_complete():
            for found in consumer.poll(100).values():
                records.extend(found)
            return len(records) >= count

        until(is_complete, what="the topic's records")
    return records


def make_rows(numbers, **columns):
    return pa.table({"n": list(numbers), "device": [f"d{number % 7}" for number in numbers], **columns})


def list_numbers(payloads):
    return [json.loads(payload)["row"]["n"] for payload in payloads]


def read_file(stack):
    return [json.loads(line) for line in stack.told.read_text().splitlines()]


def test_json_columns_have_the_values_of_the_json_output():
    rows = pa.table(
        {
            "time": [NOW, None],
            "nested": [[NOW], None],
            "float": [float("nan"), 1e300],
            "decimal": [Decimal("1.50"), None],
            "bytes": [b"\xff", None],
            "text": ['Müller "x"\n', None],
        }
    )
    assert list_json_columns(rows) == [
        ["2026-01-01 00:00:00.000000Z", None],
        [["2026-01-01 00:00:00+00:00"], None],
        ["NaN", 1e300],
        ["1.50", None],
        ["ff", None],
        ['Müller "x"\n', None],
    ]


def test_kafka_gets_each_row_once_with_its_key_and_id_through_one_producer(servers, start, monkeypatch):
    monkeypatch.setattr(destination_export, "ROWS_MAX", 40)
    monkeypatch.setattr(row_batch, "_CHUNK_ROWS_MAX", 15)
    monkeypatch.setattr(kafka_rows, "connect", mock.Mock(wraps=kafka_rows.connect))
    create_topic(servers, "rows", partitions=3)
    stack = start(f'{EXPORT}{TO_FILE}[to.out]\nkafka = "rows"\nserver = "{servers}"\n')
    rows = make_rows(range(100), value=[float("inf"), 0.1] * 50)
    stack.lake.write({"made": rows.set_column(1, "device", [[None, *rows["device"].to_pylist()[1:]]])})
    started_ms = time.time() * 1000 - 1
    for _ in range(4):
        stack.process.run_once()
    stack.process.close()
    stack.process = stack.start_service()
    stack.process.run_once()

    records = read_topic(servers, "rows")
    documents = [json.loads(record.value) for record in records]
    assert sorted(documents, key=lambda document: document["row"]["n"]) == read_file(stack)
    assert len(records) == 100
    for record, document in zip(records, documents, strict=True):
        assert record.key == (document["row"]["device"] or "").encode()
        assert record.headers == [("id", document["id"].encode())]
        assert record.partition == DefaultPartitioner()(record.key, [0, 1, 2], [0, 1, 2])
        assert record.timestamp >= started_ms
    for partition in range(3):
        numbers = list_numbers(record.value for record in records if record.partition == partition)
        assert numbers == sorted(numbers)
    assert kafka_rows.connect.call_count == 1


def test_kafka_refuses_only_the_rows_that_are_too_large(servers, start):
    create_topic(servers, "rows", partitions=2, **{"max.message.bytes": "5000"})
    stack = start(f'{EXPORT}[to.out]\nkafka = "rows"\nserver = "{servers}"\n')
    sizes = {3: 2_000_000, 10: 7000, 11: 6000, 30: 8000}
    stack.lake.write({"made": make_rows(range(50), text=["x" * sizes.get(number, 200) for number in range(50)])})

    def is_sent():
        stack.process.run_once()
        assert stack.process.get_status_fields()["waiting_for"] == ""
        return not stack.process.get_status_fields()["messages_waiting"]

    until(is_sent, what="the export")
    stack.process.close()

    assert sorted(list_numbers(record.value for record in read_topic(servers, "rows"))) == sorted(
        set(range(50)) - sizes.keys()
    )
    outcomes = "SELECT answer, count(*) AS n FROM edgewater_sent WHERE answer != 'offered' GROUP BY ALL"
    answers = stack.lake.snapshot().query(outcomes).dicts()
    assert {row["answer"]: row["n"] for row in answers} == {"sent": 46, "too large for the topic rows": 4}


def test_rows_wait_for_a_missing_topic_of_a_template(servers, start, monkeypatch):
    monkeypatch.setattr(retries, "BACKOFF_RANGE_S", (0.0, 0.0))
    create_topic(servers, "rows.a-b")
    template = 'json = { number = "{n}", of = ["{device}", "{id}", "{unknown}"], fixed = 1 }'
    stack = start(f'{EXPORT}[to.out]\nkafka = "rows.{{device}}"\nserver = "{servers}"\n{template}\n')
    stack.lake.write({"made": pa.table({"n": [1, 2, 3], "device": ["a/b", "late", "a/b"]})})
    with monkeypatch.context() as patch:
        # The producer would wait for the topic until its timeout.
        def list_partitions(_producer, topic):
            if topic == "rows.late":
                raise kafka_rows.kafka_errors.KafkaTimeoutError
            return real_partitions(_producer, topic)

        real_partitions = KafkaProducer.partitions_for
        patch.setattr(KafkaProducer, "partitions_for", list_partitions)
        stack.process.run_once()
    status = stack.process.get_status_fields()
    assert "cannot write to the topic rows.late, which must exist" in status["waiting_for"]
    assert status["messages_waiting"] == 2

    create_topic(servers, "rows.late")
    stack.process.run_once()
    (late,) = read_topic(servers, "rows.late")
    row_id = late.headers[0][1].decode()
    assert json.loads(late.value) == {"number": "2", "of": ["late", row_id, "{unknown}"], "fixed": 1}
    assert [json.loads(record.value)["number"] for record in read_topic(servers, "rows.a-b")] == ["1", "3"]


def test_alarm_overtakes_a_backlog_which_continues_without_a_pause(embedded_mqtt, start, monkeypatch):
    monkeypatch.setattr(row_batch, "ATTEMPT_S", 0.0)
    monkeypatch.setattr(row_batch, "_CHUNK_ROWS_MAX", 4)
    rule = HOT.replace('to = "me"', 'to = "out"')
    stack = start(f'{rule}{EXPORT}[to.out]\nmqtt = "out/{{device}}"\nserver = "{embedded_mqtt.url}"\n')
    stack.lake.write({"made": make_rows(range(10))})
    with MqttClient(embedded_mqtt.host, embedded_mqtt.port, "reader") as reader:
        reader.subscribe("out/#")
        AlarmService.run_once(stack.process)
        stack.process._sender.wait(DEADLINE_S)
        assert stack.process._sender.has_unblocked_messages(stack.process._outbox)
        stack.lake.write({"readings": readings(95, 95, 95, 95, 95)})
        for _ in range(2):
            stack.process.run_once()
        received = reader.wait_received(11)

    assert json.loads(received.pop(4)[1])["event"] == "raised"
    assert [topic for topic, _ in received] == [f"out/d{number % 7}" for number in range(10)]
    assert list_numbers(payload for _, payload in received) == list(range(10))
    assert stack.process.get_status_fields()["messages_waiting"] == 0


def test_exports_of_one_table_take_turns_and_send_a_shared_row_once(embedded_mqtt, start):
    exports = f'{EXPORT}where = "n % 2 = 0"\n{EXPORT}where = "n % 3 = 0"\n'
    stack = start(f'{exports}[to.out]\nmqtt = "out"\nserver = "{embedded_mqtt.url}"\n')
    with MqttClient(embedded_mqtt.host, embedded_mqtt.port, "reader") as reader:
        reader.subscribe("out")
        for numbers in ([2, 3, 6], [8], [10]):  # The first export always has new rows.
            stack.lake.write({"made": make_rows(numbers)})
            stack.process.run_once()
        assert list_numbers(payload for _, payload in reader.wait_received(5)) == [2, 6, 3, 8, 10]


def test_receiver_with_an_hourly_limit_gets_no_more_rows_in_an_attempt_than_single_messages(
    servers, start, monkeypatch
):
    monkeypatch.setattr(batches, "BATCH_MESSAGES_MAX", 3)
    create_topic(servers, "rows", **{"max.message.bytes": "1000"})
    stack = start(f'{EXPORT}[to.out]\nkafka = "rows"\nserver = "{servers}"\nper_hour = 1\n')
    stack.lake.write({"made": make_rows(range(5), text=["", "x" * 2000, "", "", ""])})
    for _ in range(2):
        stack.process.run_once()
    assert list_numbers(record.value for record in read_topic(servers, "rows")) == [0, 2]


def test_kept_connection_is_closed_when_its_settings_change_or_its_owner_has_gone():
    closed = []
    connection = KeptConnection()
    connection.keep("first", "old password", closed.append)
    assert connection.take("new password") is None

    connection.keep("second", "new password", closed.append)
    assert connection.take("new password") == "second"
    connection.close()
    assert closed == ["first"]
    connection.keep("second", "new password", closed.append)
    assert closed == ["first", "second"]


def serve_windows(broker, reasons):
    """Act as a broker with a Receive Maximum of 3 and packets of 200 bytes. Return the sizes of the windows."""
    windows = []
    with broker.accept()[0] as link:
        link.settimeout(DEADLINE_S)
        link.recv(4096)
        link.sendall(b"\x20\x0b\x00\x00\x08" + b"\x21\x00\x03" + b"\x27\x00\x00\x00\xc8")
        packets = PacketBuffer(version_5=True)
        while data := link.recv(65_536):  # A window is one small write.
            packets.add(data)
            window = [packet for packet in iter(packets.next_packet, None) if not isinstance(packet, bytes)]
            for packet in window:
                reason = reasons.get(json.loads(packet.payload)["row"]["n"])
                body = packet.packet_id.to_bytes(2) + (bytes([reason, 0]) if reason else b"")
                link.sendall(bytes([0x40, len(body)]) + body)
            if window:
                windows.append(len(window))
    return windows


def test_mqtt_keeps_the_limits_of_the_broker_and_tells_refusals_from_failures(tmp_path):
    devices = ["a"] * 8 + ["b", "a"]
    batch = make_batch(pa.table({"n": range(10), "device": devices, "text": ["", "x" * 200, *[""] * 8]}))
    with socket.create_server(("127.0.0.1", 0)) as broker, ThreadPoolExecutor() as pool:
        broker.settimeout(DEADLINE_S)
        receiver = load_receiver(
            tmp_path, f'mqtt = "{{device}}"\nserver = "mqtt://127.0.0.1:{broker.getsockname()[1]}"'
        )
        windows = pool.submit(serve_windows, broker, {2: 0x10, 3: 0x99, 4: 0x95, 6: 0x97})
        with pytest.raises(StopError, match="the broker refuses the message: Quota exceeded"):
            mqtt_rows.send_rows(receiver, batch, NOW)
        assert windows.result() == [2, 3, 3]

    too_large = "the broker refuses the message: Packet too large"
    invalid = "the broker refuses the message: Payload format invalid"
    assert list_answers(batch) == {0: "sent", 1: too_large, 2: "sent", 3: invalid, 4: too_large, 5: "sent", 8: "sent"}
    assert batch.pending == [6, 7, 9]  # Row 7 has arrived, but must follow row 6 again.
