"""Test what a real Mosquitto with the generated files keeps for a mapping that is disconnected."""

import os
import signal
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import paho.mqtt.client as paho
import pytest
from paho.mqtt.enums import CallbackAPIVersion

from edgewater.tls.identity import client_context
from edgewater_server.brokers.mqtt_broker.acl import AccessControlList, build_rules
from edgewater_server.brokers.mqtt_broker.sensor_acl import sensor_rules
from edgewater_server.fleet.ca.sensor_passwords import add_sensor, read_sensors, render_mosquitto_passwords
from tests.support.data.certificates import Authority
from tests.support.ports import free_port, listens
from tests.support.required import requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.mqtt_client import MqttClient
from tests.support.wait import until

TOPIC = "sensors/meter/n"


class Site:
    """A broker with access rules, a mapping with a certificate, and a sensor with a password."""

    def __init__(self, folder: Path) -> None:
        authority = Authority()
        server = authority.identity(folder / "server", "service:mqtt")
        self.mapping_tls = client_context(authority.identity(folder / "mapping", "service:mapping"))
        self.sensor_tls = ssl.create_default_context(cafile=server / "authorities.pem")
        self.login = ("meter", add_sensor(folder / "passwords", "meter"))
        self.sensor_port = free_port()

        rules = [*build_rules(mapped=["sensors/#"]), *sensor_rules("meter")]
        (server / "acl").write_text(AccessControlList(rules).render_acl_file())
        (server / "passwords").write_text(render_mosquitto_passwords(read_sensors(folder / "passwords")))
        self.broker = Mosquitto(
            folder / "broker",
            has_mappings=True,
            identity=str(server),
            password_file=str(server / "passwords"),
            passwords_port=self.sensor_port,
        )

    def start(self) -> None:
        self.broker.start()
        until(lambda: listens(self.broker.host, self.sensor_port), what="the port for passwords")

    def publish(self, *payloads: bytes) -> None:
        with MqttClient(self.broker.host, self.sensor_port, "meter", tls=self.sensor_tls, login=self.login) as meter:
            for payload in payloads:
                meter.publish(TOPIC, payload)

    @contextmanager
    def subscribe(self) -> Iterator[list[bytes]]:
        """Connect with a persistent session, as a mapping does, and yield the payloads that arrive."""
        payloads: list[bytes] = []
        confirmations: list[object] = []
        client = paho.Client(CallbackAPIVersion.VERSION2, client_id="mapping", clean_session=False)
        client.tls_set_context(self.mapping_tls)
        client.on_message = lambda _client, _data, message: payloads.append(message.payload)
        client.on_subscribe = lambda *arguments: confirmations.append(arguments)
        client.connect(self.broker.host, self.broker.port)
        client.subscribe("sensors/#", qos=1)
        client.loop_start()
        try:
            until(lambda: confirmations, what="the subscription")
            yield payloads
        finally:
            client.disconnect()
            client.loop_stop()

    def read_waiting(self) -> list[bytes]:
        with self.subscribe() as payloads:
            self.publish(b"end")
            until(lambda: b"end" in payloads, what="the last message")
        return payloads[:-1]


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    """Yield a running site whose mapping has subscribed, and then disconnected."""
    requires("mosquitto")
    site = Site(tmp_path)
    try:
        site.start()
        with site.subscribe():
            pass
        yield site
    finally:
        site.broker.stop()


def test_messages_from_before_and_after_an_orderly_restart_wait_for_the_mapping(site: Site) -> None:
    site.publish(b"1", b"2")
    site.broker.stop()
    site.start()
    site.publish(b"3")
    assert site.read_waiting() == [b"1", b"2", b"3"]


def test_crash_loses_only_the_messages_since_the_last_save(site: Site) -> None:
    site.publish(b"saved")
    os.kill(site.broker.pid, signal.SIGUSR1)  # It saves now, instead of at the end of the interval.
    until(lambda: list(site.broker.directory.glob("*.db")), what="the saved file")
    site.publish(b"not saved")
    site.broker.kill()
    site.start()
    assert site.read_waiting() == [b"saved"]


def test_port_for_passwords_refuses_other_logins_and_the_port_for_certificates_refuses_passwords(site: Site) -> None:
    attempts = [
        (site.sensor_port, None),
        (site.sensor_port, ("meter", "wrong")),
        (site.sensor_port, ("service:mapping", site.login[1])),
        (site.broker.port, site.login),
    ]
    for port, login in attempts:
        with pytest.raises((AssertionError, OSError)):
            MqttClient(site.broker.host, port, "other", tls=site.sensor_tls, login=login, timeout_s=1)
