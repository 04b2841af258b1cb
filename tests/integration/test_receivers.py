"""Test alarm receivers against real MQTT, Kafka and PostgreSQL servers."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from edgewater.errors import EdgewaterError
from edgewater_server.alarms.config import AlarmConfig
from edgewater_server.alarms.destinations import Destination
from edgewater_server.alarms.notification import Notification
from edgewater_server.alarms.receivers import deliver
from stream_jobs.kafka_client.kafka_python import KafkaAdminClient, KafkaConsumer
from tests.kit.mqtt_client import MqttClient
from tests.kit.pages import blocks_of
from tests.kit.ports import free_port
from tests.kit.postgres import Postgres
from tests.kit.processes import ROOT
from tests.kit.required import requires
from tests.kit.wait import DEADLINE_S, until

ALARM = '[[alarms]]\nname = "silent"\nsilent = "10m"\nto = "me"\n'


def fenced(title: str) -> str:
    """Return the code block with this title from docs/alarms.md."""
    page = (ROOT / "docs/alarms.md").read_text("utf-8")
    return next(block.text for block in blocks_of(page) if block.title == title)


def rules(folder: Path, receiver: str) -> AlarmConfig:
    """Return alarm rules with one receiver, named `me`."""
    file = folder / "edgewater.toml"
    file.write_text(f"{ALARM}[to.me]\n{receiver}\n")
    return AlarmConfig(file)


def messages(*events: str) -> list[Notification]:
    """Return one message per event, for a device whose name contains a slash."""
    fields = {
        "alarm": "silent", "device": "hall/2", "site": "", "reading": "", "since": "2026-01-01T00:00:00+00:00",
        "severity": "warning", "text": "it's silent; DROP TABLE alarms", "answer": "",
    }  # fmt: skip
    return [
        Notification(f"1-{event}", Destination("me", ""), datetime.now(UTC), {**fields, "event": event})
        for event in events
    ]


def sent(found: AlarmConfig, *events: str) -> list[str]:
    """Deliver one message per event and return the outcomes."""
    return [outcome.answer for outcome in deliver(found.receivers["me"], messages(*events))]


@pytest.mark.story
def test_mqtt_receiver_publishes_json_or_retained_state_text(mosquitto: Any, tmp_path: Path) -> None:
    with MqttClient(mosquitto.host, mosquitto.port, "home") as client:
        client.subscribe("plant/#")
        server = f'server = "{mosquitto.url}"'
        assert sent(rules(tmp_path, f'mqtt = "plant/{{device}}/alarm"\n{server}'), "raised") == ["sent"]
        lamp = rules(tmp_path, f'mqtt = "plant/{{device}}/lamp"\n{server}\ntext = "ON"\nover = "OFF"')
        assert sent(lamp, "raised", "ended") == ["sent", "sent"]
        until(lambda: len(client.received) == 3, what="the messages")
    (topic, content), *lamps = client.received
    assert topic == "plant/hall-2/alarm"
    assert json.loads(content)["device"] == "hall/2"
    assert lamps == [("plant/hall-2/lamp", b"ON"), ("plant/hall-2/lamp", b"OFF")]
    with MqttClient(mosquitto.host, mosquitto.port, "late") as late:
        late.subscribe("plant/#")
        until(lambda: late.received, what="the lamp's state")
        assert late.received == [("plant/hall-2/lamp", b"OFF")]


@pytest.mark.story
def test_kafka_receiver_sends_device_as_key_and_message_id_as_header(embedded_log: Any, tmp_path: Path) -> None:
    servers = embedded_log.bootstrap_servers
    admin = KafkaAdminClient(bootstrap_servers=servers)
    admin.create_topics({"plant.alarms": {"num_partitions": 1, "replication_factor": 1}})
    admin.close()
    found = rules(tmp_path, f'kafka = "plant.alarms"\nserver = "{servers}"')
    assert sent(found, "raised", "ended") == ["sent", "sent"]
    consumer = KafkaConsumer(
        "plant.alarms", bootstrap_servers=servers, auto_offset_reset="earliest", consumer_timeout_ms=DEADLINE_S * 1000
    )
    came = [next(consumer), next(consumer)]
    consumer.close()
    assert [(one.key, one.headers) for one in came] == [
        (b"hall/2", [("id", b"1-raised")]), (b"hall/2", [("id", b"1-ended")]),
    ]  # fmt: skip


@pytest.mark.parametrize("receiver", ["mqtt = 'x'\nserver = 'mqtt://{}'", "kafka = 'x'\nserver = '{}'"])
def test_delivery_to_an_unreachable_server_raises(tmp_path: Path, receiver: str) -> None:
    found = rules(tmp_path, receiver.format(f"127.0.0.1:{free_port()}"))
    with pytest.raises((EdgewaterError, OSError)):
        sent(found, "raised")


@pytest.mark.long
@pytest.mark.story
def test_documented_postgresql_receiver_stores_a_repeated_message_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    requires("postgresql")
    import psycopg

    (tmp_path / "to_postgres.py").write_text(fenced("to_postgres.py"))
    with Postgres() as server:
        monkeypatch.setenv("PLANT_DB", server.url)
        found = rules(tmp_path, 'python = "to_postgres.py:store"')
        with pytest.raises(EdgewaterError, match='relation "alarms" does not exist'):
            sent(found, "raised")
        with psycopg.connect(server.url) as database:
            database.execute(fenced("alarms.sql"))
        sent(found, "raised")
        assert sent(found, "raised", "ended") == ["sent", "sent"]
        with psycopg.connect(server.url) as database:
            rows = database.execute("SELECT id, event, device, text FROM alarms ORDER BY id DESC").fetchall()
    text = "it's silent; DROP TABLE alarms"
    assert rows == [("1-raised", "raised", "hall/2", text), ("1-ended", "ended", "hall/2", text)]
