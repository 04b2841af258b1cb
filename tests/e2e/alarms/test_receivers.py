"""Test alarm receivers against real MQTT and Kafka servers, and the manual's Python receiver."""

import json
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

from edgewater.errors import EdgewaterError
from edgewater_server.alarms.definition.config_types import Receiver
from stream_jobs.kafka.client.kafka_python import KafkaAdminClient, KafkaConsumer
from tests.support.data.certificates import Authority
from tests.support.pages import blocks_of
from tests.support.ports import free_port
from tests.support.processes import ROOT
from tests.support.required import requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.receivers import export, load_receiver, message, send, trial
from tests.support.wait import DEADLINE_S, until


def fenced(title: str) -> str:
    """Return the code block with this title from docs/receivers.md."""
    page = (ROOT / "docs/receivers.md").read_text("utf-8")
    return next(block.text for block in blocks_of(page) if block.title == title)


def sent(receiver: Receiver, *events: str) -> list[str]:
    """Deliver one message per event, for a device whose name contains a slash, and return the outcomes."""
    messages = [message(event=event, device="hall/2", text="it's silent; DROP TABLE alarms") for event in events]
    return [outcome.answer for outcome in send(receiver, *messages)]


def test_mqtt_receiver_publishes_json_or_retained_state_text(mosquitto: Any, tmp_path: Path) -> None:
    with MqttClient(mosquitto.host, mosquitto.port, "home") as client:
        client.subscribe("plant/#")
        server = f'server = "{mosquitto.url}"'
        assert sent(load_receiver(tmp_path, f'mqtt = "plant/{{device}}/alarm"\n{server}'), "raised") == ["sent"]
        lamp = load_receiver(tmp_path, f'mqtt = "plant/{{device}}/lamp"\n{server}\ntext = "ON"\nover = "OFF"')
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


def test_kafka_receiver_sends_device_as_key_and_message_id_as_header(embedded_log: Any, tmp_path: Path) -> None:
    servers = embedded_log.bootstrap_servers
    admin = KafkaAdminClient(bootstrap_servers=servers)
    admin.create_topics({"plant.alarms": {"num_partitions": 1, "replication_factor": 1}})
    admin.close()
    found = load_receiver(tmp_path, f'kafka = "plant.alarms"\nserver = "{servers}"')
    assert sent(found, "raised", "ended") == ["sent", "sent"]
    consumer = KafkaConsumer(
        "plant.alarms", bootstrap_servers=servers, auto_offset_reset="earliest", consumer_timeout_ms=DEADLINE_S * 1000
    )
    came = [next(consumer), next(consumer)]
    consumer.close()
    assert [(one.key, one.headers) for one in came] == [
        (b"hall/2", [("id", b"1-raised")]), (b"hall/2", [("id", b"1-ended")]),
    ]  # fmt: skip


def test_mqtt_receiver_logs_in_over_tls_and_reports_each_refusal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    requires("mosquitto")
    authority = Authority()
    identity = authority.identity(tmp_path / "server", "broker")
    authority.identity(tmp_path / "client", "anna")
    passwords, acl = tmp_path / "passwords", tmp_path / "acl"
    subprocess.run(["mosquitto_passwd", "-b", "-c", passwords, "anna", "grün/42"], check=True, capture_output=True)
    acl.write_text("user anna\ntopic write plant/#\n")
    files = {"cert_file": identity / "certificate.pem", "key_file": identity / "key.pem", "acl_file": acl}
    settings: dict[str, Any] = {"allow_anonymous": False, **{name: str(path) for name, path in files.items()}}
    with Mosquitto(tmp_path / "broker", password_file=str(passwords), **settings) as broker:
        login = f'mqtt = "plant/a"\nserver = "{broker.url}"\nuser = "anna"\npassword = "env:PASSWORD"\n'
        trusting = login + 'ca_file = "server/authorities.pem"'
        monkeypatch.setenv("PASSWORD", "wrong")
        assert trial(tmp_path, login).startswith("the server's certificate is not accepted")
        assert trial(tmp_path, trusting) == "the broker refuses the connection: Not authorized"
        monkeypatch.setenv("PASSWORD", "grün/42")
        assert trial(tmp_path, trusting) == ""
        assert export(tmp_path, trusting, pa.table({"n": range(100)})) == ["sent"] * 100
        assert trial(tmp_path, trusting.replace("plant/", "other/")) == "the broker refuses the message: Not authorized"
    ca_file = str(identity / "authorities.pem")
    with Mosquitto(tmp_path / "mutual", ca_file=ca_file, require_certificate=True, **settings) as broker:
        to = f'mqtt = "plant/a"\nserver = "{broker.url}"\n'
        assert "did not accept the connection" in trial(tmp_path, f'{to}ca_file = "{ca_file}"')
        assert trial(tmp_path, to + 'identity = "client"') == ""


@pytest.mark.parametrize("receiver", ["mqtt = 'x'\nserver = 'mqtt://{}'", "kafka = 'x'\nserver = '{}'"])
def test_delivery_to_an_unreachable_server_raises(tmp_path: Path, receiver: str) -> None:
    found = load_receiver(tmp_path, receiver.format(f"127.0.0.1:{free_port()}"))
    with pytest.raises((EdgewaterError, OSError)):
        sent(found, "raised")


def test_documented_python_receiver_stores_a_repeated_message_once(tmp_path: Path) -> None:
    (tmp_path / "tickets.py").write_text(fenced("tickets.py"))
    found = load_receiver(tmp_path, 'python = "tickets.py:store"')
    sent(found, "raised")
    assert sent(found, "raised", "ended") == ["sent", "sent"]

    with closing(sqlite3.connect(tmp_path / "tickets.db")) as database:
        rows = database.execute("SELECT id, event, device, text FROM tickets ORDER BY id DESC").fetchall()
    text = "it's silent; DROP TABLE alarms"
    assert rows == [("1-raised", "raised", "hall/2", text), ("1-ended", "ended", "hall/2", text)]
