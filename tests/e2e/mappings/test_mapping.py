"""Test that the mapping process turns messages from third-party devices into rows, with a real broker and log."""

import json
import socket
from collections import Counter
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from edgewater.errors import DecodeError
from edgewater.protocol.dead_letter_records import decode_dead_letter
from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.shard_tables import ShardTable, encode_table
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.streams import MARKS
from edgewater.protocol.topics import LOG_BATCHES, LOG_TABLES
from edgewater.protocol.wire import Kind, decode_columns, encode_marker, parse_message_header
from stream_jobs.checkpoints.restore import try_decode_header
from stream_jobs.ingest.mappings.writing.sessions import SharedProducerNames
from stream_jobs.ingest.mappings.writing.shard_placement import compute_placements
from stream_jobs.jobs.arrow_columns import build_arrow_table, build_batch
from stream_jobs.kafka.client import LogClient, LogProducer
from tests.support.cases import extended_except
from tests.support.forked import run
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.mqtt_client import MqttClient, RawClient
from tests.support.services.servers import EmbeddedLog, EmbeddedMqtt, Services
from tests.support.wait import DEADLINE_S, until

PARTITIONS = 2
CONFIG = """
[[mappings]]
name = "zigbee"
preset = "zigbee2mqtt"

[[mappings]]
name = "numbers"
preset = "number"

[[mappings]]
name = "buttons"
preset = "zigbee2mqtt"
stream = "buttons"
columns = { action = "string", counter = "int64" }
"""


def mapping(directory: Path, mqtt_url: str, log: EmbeddedLog | Any, *options: str, crash: str = "") -> Product:
    """Return a mapping process that has not been started."""
    config = directory / "edgewater.toml"
    config.write_text(CONFIG)
    run_dir = directory / "run"
    address = f"{log.host}:{log.port}"
    command = edgewater(
        "mapping", "run", "--config", config, "--mqtt", mqtt_url, "--bootstrap-servers", address,
        "--run-dir", run_dir, "--partitions", str(PARTITIONS), "--flush-interval-s", "0.1", *options,
    )  # fmt: skip
    return Product(run_dir, "mapping", command, environment={"EDGEWATER_CRASH_POINT": crash} if crash else {})


def status(process: Product) -> dict[str, Any]:
    """Return the latest status, or an empty dict before the first one."""
    return process.status() or {}


def ready(process: Product) -> None:
    """Wait until the process accepts messages."""
    until(lambda: status(process).get("ready"), what=f"mapping ready\n{process.tail()}")


def deduplicated(log: EmbeddedLog | Any) -> tuple[Counter[tuple[Any, ...]], list[tuple[str, str]], int]:
    """Return the log's deduplicated rows, its dead letters as (topic, payload), and the number of open sessions."""
    rows: Counter[tuple[Any, ...]] = Counter()
    letters, sessions = [], set()
    with closing(LogClient(f"{log.host}:{log.port}", client_id="checker")) as client:
        tables = client.tables()
        assert tables is not None
        for partition in range(PARTITIONS):
            dedup = PartitionDedup(partition, tables[0].partitions)
            for record in client.read(LOG_BATCHES, partition, *client.offsets(LOG_BATCHES, partition)):
                header, body = try_decode_header(record.value)
                verdict = dedup.apply(record.offset, record.append_time_ms, header, bytes(body))
                if verdict.outcome is Outcome.MALFORMED:
                    letter = decode_dead_letter(record.value)
                    letters.append((letter.topic, letter.payload.decode(errors="backslashreplace")))
                elif verdict.outcome is Outcome.ACCEPTED and header is not None:
                    sessions.add(header.device)
                    if header.stream == MARKS:
                        continue
                    batch = build_batch(header, decode_columns(header, body), 1)
                    types = {column.name: column.type for column in batch.columns}
                    for row in build_arrow_table([batch], types).to_pylist():
                        own = [row[name] for name in types if name != "ts"]
                        rows[row["device"], header.stream, header.function, *own] += 1
                elif verdict.outcome is Outcome.CLOSED and header is not None:
                    sessions.remove(header.device)
    return rows, letters, len(sessions)


@pytest.mark.parametrize("services", extended_except(["embedded", "real"], "embedded"), indirect=True)
def test_mapping_turns_valid_messages_into_rows_and_invalid_ones_into_dead_letters(services: Services) -> None:
    process = mapping(services.directory, services.mqtt_url, services.log)
    with process, MqttClient(services.mqtt.host, services.mqtt.port, "devices") as devices:
        ready(process)
        for number in range(20):
            devices.publish("zigbee2mqtt/kitchen/lamp", json.dumps({"brightness": number, "state": "ON"}).encode())
            devices.publish("sensors/attic/temperature", str(number / 2).encode())
        devices.publish("zigbee2mqtt/button", b'{"action":"single","counter":9007199254740993}')
        devices.publish("sensors/attic/temperature", b"warm")
        devices.publish("sensors/attic/temperature", b'{"value":')
        devices.publish("zigbee2mqtt/bridge/state", b'{"state":"online"}')
        until(lambda: status(process)["received"] >= 66, what="all messages")
        until(lambda: not sum(one["unacknowledged"] for one in status(process)["mappings"]), what="all acknowledged")
        assert status(process)["dead_letters"] == 1
        assert process.terminate() == 0
    rows, letters, left_open = deduplicated(services.log)
    expected: Counter[tuple[Any, ...]] = Counter()
    for number in range(20):
        expected["kitchen-lamp", "readings", "mapping.zigbee", "brightness", float(number)] += 1
        expected["kitchen-lamp", "readings", "mapping.zigbee", "state", 1.0] += 1
        expected["attic", "readings", "mapping.numbers", "temperature", number / 2] += 1
    expected["button", "buttons", "mapping.buttons", "single", 9007199254740993] += 1
    expected["button", "readings", "mapping.zigbee", "counter", 9007199254740992.0] += 1
    expected["button", "readings_text", "mapping.zigbee", "counter", "9007199254740993"] += 1
    expected["button", "readings_text", "mapping.zigbee", "action", "single"] += 1
    expected["attic", "readings_text", "mapping.numbers", "temperature", "warm"] += 1
    assert rows == expected
    assert letters == [("sensors/attic/temperature", '{"value":')]
    assert left_open == 0


@pytest.mark.extended
def test_mapping_appends_each_row_once_after_a_log_outage(
    embedded_mqtt: EmbeddedMqtt, embedded_log: EmbeddedLog, tmp_path: Path
) -> None:
    process = mapping(tmp_path, embedded_mqtt.url, embedded_log, "--delivery-timeout-s", "2")
    with process, MqttClient(embedded_mqtt.host, embedded_mqtt.port, "devices") as devices:
        ready(process)
        for number in range(5):
            devices.publish("sensors/a/v", str(number).encode())
        until(lambda: status(process)["durable_rows"] == 5, what="the first rows")
        embedded_log.kill()
        for number in range(5, 200):
            devices.publish("sensors/a/v", str(number).encode())
        until(lambda: status(process)["log"] == "disconnected", what="the log gone")
        assert status(process)["durable_rows"] == 5
        embedded_log.start()
        until(lambda: status(process)["durable_rows"] == 200, what=f"all rows\n{process.tail()}")
    rows, letters, _ = deduplicated(embedded_log)
    assert rows == Counter({("a", "readings", "mapping.numbers", "v", float(number)): 1 for number in range(200)})
    assert letters == []


@pytest.mark.parametrize(
    "crash",
    extended_except(
        ["mapping.append.before:3", "mapping.append.after:3", "mapping.puback.after"], "mapping.append.before:3"
    ),
)
def test_mapping_killed_at_crash_point_loses_no_message_of_a_persistent_session(
    mosquitto: Mosquitto, embedded_log: EmbeddedLog, tmp_path: Path, crash: str
) -> None:
    process = mapping(tmp_path, mosquitto.url, embedded_log, crash=crash)
    with MqttClient(mosquitto.host, mosquitto.port, "devices") as devices:
        with process:
            ready(process)
            for number in range(100):
                devices.publish(f"sensors/d{number % 3}/v", str(number).encode())
                if number % 20 == 19:  # several appends
                    until(
                        lambda n=number: not process.alive or status(process)["durable_rows"] > n,
                        what="rows or the end",
                    )
            until(lambda: not process.alive, what="the crash")
        for number in range(100, 150):
            devices.publish(f"sensors/d{number % 3}/v", str(number).encode())
        process.environment.clear()
        with process:
            ready(process)
            until(lambda: status(process)["mappings"][1]["last_message_at"], what="messages again")
            devices.publish("sensors/last/v", b"1")
            until(
                lambda: ("last", "readings", "mapping.numbers", "v", 1.0) in deduplicated(embedded_log)[0],
                what="the last",
            )
    rows, _, _ = deduplicated(embedded_log)
    wanted = {(f"d{n % 3}", "readings", "mapping.numbers", "v", float(n)) for n in range(150)}
    assert wanted <= set(rows)
    assert max(rows.values()) <= 2


@pytest.mark.extended
def test_mapping_does_not_stall_behind_the_default_window_of_mosquitto(
    embedded_log: EmbeddedLog, tmp_path: Path
) -> None:
    messages, window = 900, 20
    requires("mosquitto")
    with Mosquitto(tmp_path / "mosquitto", in_flight_max=window) as broker:
        # With this interval, only flushes for a full window can deliver the backlog.
        process = mapping(tmp_path, broker.url, embedded_log, "--flush-interval-s", "60")
        with process:
            ready(process)
            assert process.terminate() == 0
        with MqttClient(broker.host, broker.port, "devices") as devices:
            for number in range(messages):
                devices.publish("sensors/a/v", str(number).encode())
        with process:
            until(lambda: status(process).get("received") == messages, what="the whole backlog")
            assert process.terminate() == 0
    # Each flush is one batch, and has about one window. Mosquitto 2.0.11 exceeds its window, which makes them fewer.
    assert 2 <= status(process)["durable_batches"] <= 1.2 * messages / window
    rows, _, _ = deduplicated(embedded_log)
    assert rows == Counter(("a", "readings", "mapping.numbers", "v", float(number)) for number in range(messages))


@pytest.mark.extended
def test_mapping_appends_each_row_once_while_its_shard_moves(
    embedded_mqtt: EmbeddedMqtt, embedded_log: EmbeddedLog, tmp_path: Path
) -> None:
    process = mapping(tmp_path, embedded_mqtt.url, embedded_log)
    servers, sessions = embedded_log.bootstrap_servers, SharedProducerNames("mapping")
    with process, MqttClient(embedded_mqtt.host, embedded_mqtt.port, "devices") as devices:
        ready(process)

        def publish(first: int, last: int) -> None:
            for number in range(first, last):
                devices.publish("sensors/a/v", str(number).encode())

        publish(0, 20)
        until(lambda: status(process)["durable_rows"] == 20, what="the first rows")
        with closing(LogClient(servers)) as client, closing(LogProducer(servers)) as producer:
            (first,) = client.all_tables()
            sessions.set_placements(compute_placements([first]))
            shard = shard_of(sessions.name_for_device("a"))
            old, new = first.partitions[shard], 1 - first.partitions[shard]
            owners = [new if number == shard else owner for number, owner in enumerate(first.partitions)]
            producer.append_now(LOG_TABLES, 0, None, encode_table(ShardTable(1, 2, tuple(owners))))
            publish(20, 40)
            out = producer.append_now(LOG_BATCHES, old, None, encode_marker(Kind.OUT, shard=shard, table_number=2))
            publish(40, 60)
            until(lambda: status(process)["moves"] == 1, what="the table seen")
            dedup = PartitionDedup(old, first.partitions)
            for record in client.read(LOG_BATCHES, old, 0, out + 1):
                dedup.apply(record.offset, record.append_time_ms, try_decode_header(record.value)[0])
            assert status(process)["durable_rows"] < 60
            came_in = encode_marker(
                Kind.IN, shard=shard, table_number=2, out_offset=out, state=dedup.shard_state(shard)
            )
            producer.append_now(LOG_BATCHES, new, None, came_in)
        publish(60, 80)
        until(lambda: status(process)["durable_rows"] == 80, what=f"all rows\n{process.tail()}")
        assert status(process)["mappings"][1]["unacknowledged"] == 0
    rows, _, _ = deduplicated(embedded_log)
    assert rows == Counter({("a", "readings", "mapping.numbers", "v", float(number)): 1 for number in range(80)})


def taken_over(mosquitto: Mosquitto, client_id: str) -> None:
    """Break a client's connection by connecting with its id, keeping its session, and then dropping the socket."""
    with socket.create_connection((mosquitto.host, mosquitto.port), timeout=DEADLINE_S) as stranger:
        body = RawClient.text("MQTT") + bytes([4, 0, 0, 60]) + RawClient.text(client_id)
        stranger.sendall(bytes([0x10, len(body)]) + body)
        assert stranger.recv(4, socket.MSG_WAITALL) == b"\x20\x02\x01\x00"


def test_mapping_recognizes_messages_redelivered_after_a_broken_connection(
    mosquitto: Mosquitto, embedded_log: EmbeddedLog, tmp_path: Path
) -> None:
    process = mapping(tmp_path, mosquitto.url, embedded_log, "--delivery-timeout-s", "2")
    with process, MqttClient(mosquitto.host, mosquitto.port, "devices") as devices:
        ready(process)
        embedded_log.kill()
        for number in range(50):
            devices.publish("sensors/a/v", str(number).encode())
        until(lambda: status(process)["mappings"][1]["messages"] == 50, what="all messages")
        taken_over(mosquitto, "edgewater-mapping-numbers")
        until(lambda: status(process)["mappings"][1]["redelivered"] == 50, what="all messages again")
        embedded_log.start()
        until(lambda: status(process)["durable_rows"] == 50, what="all rows")
    rows, _, _ = deduplicated(embedded_log)
    assert rows == Counter({("a", "readings", "mapping.numbers", "v", float(number)): 1 for number in range(50)})


def test_mapping_does_not_repeat_a_retained_message_after_restart(
    mosquitto: Mosquitto, embedded_log: EmbeddedLog, tmp_path: Path
) -> None:
    with MqttClient(mosquitto.host, mosquitto.port, "devices") as devices:
        devices.publish("sensors/a/v", b"1", retain=True)
        process = mapping(tmp_path, mosquitto.url, embedded_log)
        for _ in range(2):
            with process:
                ready(process)
                devices.publish("sensors/a/w", b"2")
                until(lambda: status(process)["durable_rows"] >= 1, what="a row")
    rows, _, _ = deduplicated(embedded_log)
    assert rows["a", "readings", "mapping.numbers", "v", 1.0] == 1
    assert rows["a", "readings", "mapping.numbers", "w", 2.0] == 2


def test_message_header_raises_decode_error_for_a_dead_letter() -> None:
    with pytest.raises(DecodeError):
        parse_message_header(b"\x96" + bytes(200))


def test_mapping_learn_previews_the_retained_messages_of_a_broker(mosquitto: Mosquitto) -> None:
    with MqttClient(mosquitto.host, mosquitto.port, "devices") as client:
        client.publish("zigbee2mqtt/lamp", b'{"brightness":215}', retain=True)
        client.publish("hut/temp", b"21.5", retain=True)
    command = edgewater("mapping", "learn", "--mqtt", mosquitto.url, "--seconds", "3")
    found = run(command, check=True)
    assert "zigbee2mqtt/lamp -> lamp: brightness = 215" in found.stdout
    assert "hut/temp -> hut: temp = 21.5" in found.stdout
