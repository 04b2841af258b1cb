"""Test a mapping's session at a real Mosquitto when its topic is edited, and when the broker loses the session."""

import select
import time
from contextlib import contextmanager

import pytest

from edgewater.system.clock import SystemClock
from stream_jobs.ingest.mappings.dead_letter_encoder import DeadLetterEncoder
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler
from stream_jobs.ingest.mappings.mqtt_source.broker_session import BrokerSession
from stream_jobs.ingest.mappings.settings import MappingSettings
from tests.support.cases import extended_except
from tests.support.data.mapped_rows import make_decoder
from tests.support.required import requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.mqtt_client import MqttClient
from tests.support.wait import until


@pytest.fixture
def broker(tmp_path):
    requires("mosquitto")
    # It then sends one copy for each matching filter, as EMQX does.
    with Mosquitto(tmp_path, lines="allow_duplicate_messages true") as broker:
        yield broker


@contextmanager
def run_session(broker, settings, topic, alerts):
    """Yield a function that publishes messages, and returns the payloads that have arrived up to the last of them."""
    mapping = make_decoder(f'topic = "{topic}"\ndevice = "d"').mapping
    clock = SystemClock()
    handler = MappingMessageHandler(mapping, 100, clock, alerts.append, DeadLetterEncoder(clock, alerts.append), print)
    payloads = []

    def on_run(session, run):
        payloads.extend(run.payloads)
        session.connection.acknowledge([*filter(None, run.packet_ids)])
        return True

    session = BrokerSession(handler, broker.url, settings, on_run, alerts.append)
    connection = session.connection

    def run_once():
        connection.tick(time.monotonic())
        poll = select.poll()
        connection.register(poll, reading=True)
        connection.exchange(dict(poll.poll(10)), 100, lambda: True)
        session.forget_removed_filters()

    def receive(*messages):
        with MqttClient(broker.host, broker.port, "devices") as devices:
            for message in messages:
                devices.publish(*message)
            until(lambda: run_once() or messages[-1][1] in payloads, what="the last message")
        return payloads

    try:
        until(lambda: run_once() or (connection.connected and not connection.stale_filters), what="the subscription")
        yield receive
    finally:
        connection.close()


@pytest.mark.parametrize("version", extended_except(["3.1.1", "5"], "5"))
def test_widened_topic_delivers_each_message_once_and_a_lost_session_is_reported(broker, tmp_path, version):
    settings = MappingSettings(run_dir=str(tmp_path / "run"), mqtt_version=version)
    alerts = []
    with MqttClient(broker.host, broker.port, "devices") as devices:
        devices.publish("plant/pump", b"retained pump", retain=True)
        devices.publish("plant/fan", b"retained fan", retain=True)
    with run_session(broker, settings, "plant/pump", alerts) as receive:
        assert receive(("plant/pump", b"1")) == [b"retained pump", b"1"]

    with MqttClient(broker.host, broker.port, "devices") as devices:
        devices.publish("plant/pump", b"queued")
    with run_session(broker, settings, "plant/+", alerts) as receive:
        assert receive(("plant/pump", b"2"), ("plant/fan", b"3")) == [b"queued", b"retained fan", b"2", b"3"]
    (record,) = (tmp_path / "run" / "subscriptions").iterdir()
    assert ("plant/pump" in record.read_text(), alerts) == (False, [])

    broker.kill()
    broker.start()
    with run_session(broker, settings, "plant/+", alerts):
        (alert,) = alerts
    assert "has lost the session of edgewater-mapping-m" in alert


@pytest.mark.parametrize(("is_embedded", "alert_count"), [(False, 1), (True, 0)])
def test_session_that_is_lost_before_it_was_ever_resumed_is_reported(broker, tmp_path, is_embedded, alert_count):
    settings = MappingSettings(run_dir=str(tmp_path / "run"), embedded_mqtt=broker.url if is_embedded else "")
    alerts = []
    with run_session(broker, settings, "plant/+", alerts):
        assert alerts == []

    broker.kill()
    broker.start()
    with run_session(broker, settings, "plant/+", alerts):
        assert len(alerts) == alert_count
