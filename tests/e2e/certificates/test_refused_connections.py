"""Test the messages on the device and in the broker's alarms for each kind of rejected connection."""

import queue
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from edge_agent.connection_factory import AgentConnectionFactory
from edge_agent.settings import AgentSettings
from edge_agent.uplink.mqtt_connection import Connected, ConnectionEvent, Disconnected
from edgewater_server.fleet.ca.sensor_passwords import add_sensor, remove_sensor
from tests.support.fakes.identities import DAY_S, TestedAuthority
from tests.support.ports import free_port
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.servers import EmbeddedMqtt
from tests.support.wait import DEADLINE_S, until


class Place:
    """A broker that accepts certificates and passwords, and two CAs whose clocks the test controls."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.ours = TestedAuthority(directory / "ours", int(time.time()))
        self.theirs = TestedAuthority(directory / "theirs", int(time.time()))
        identity = self.ours.identity(directory / "broker", "service:mqtt", "127.0.0.1")
        self.passwords = directory / "passwords"
        self.plain_port = free_port()
        self.broker = EmbeddedMqtt(
            directory / "run", "--identity", str(identity), "--passwords", str(self.passwords),
            "--plain-text-port", str(self.plain_port),
        )  # fmt: skip

    def identity(self, name: str, *, days: float = 0, theirs: bool = False) -> str:
        """Issue a certificate `days` from now and return its folder.

        With `theirs`, the foreign CA issues it. The client still trusts the broker, so that the broker does the
        rejecting.
        """
        place = self.theirs if theirs else self.ours
        place.now_s += int(days * DAY_S)
        found = place.identity(self.directory / name, name)
        place.now_s -= int(days * DAY_S)
        (found / "authorities.pem").write_text(self.ours.authority.authorities)
        return str(found)

    def comes(self, url: str, identity: str = "") -> str:
        """Connect as an agent. Return the reason for the failure, or an empty string on success."""
        events: queue.Queue[ConnectionEvent] = queue.Queue()
        name = Path(identity).name if identity else "pump"
        connection = AgentConnectionFactory(AgentSettings(mqtt=url, identity=identity), name)(url, events.put)
        connection.start()
        event = events.get(timeout=DEADLINE_S)
        connection.close()
        assert isinstance(event, Connected | Disconnected)
        return event.reason if isinstance(event, Disconnected) else ""

    def told(self, text: str) -> None:
        """Wait for a broker alarm that contains `text`."""
        alarms = lambda: [one["text"] for one in self.broker.status()["alarms"]]  # noqa: E731
        until(lambda: any(text in one for one in alarms()), what=f"an alarm with {text!r}")


@pytest.fixture(scope="module")
def place(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Place]:
    found = Place(tmp_path_factory.mktemp("refused"))
    with found.broker:
        yield found


@pytest.mark.parametrize(
    ("name", "days", "theirs", "on_the_device", "at_the_broker"),
    [
        ("taken", 0, False, "", ""),
        (
            "ended",
            -100,
            False,
            "our certificate has expired; issue a new one",
            "its certificate has expired; run the line",
        ),
        ("early", 5, False, "see that the clocks are right (sudo timedatectl", "is not valid yet; our clock says"),
        ("foreign", 0, True, "it does not know our certificate's authority", "its certificate is from another CA"),
    ],
)
def test_invalid_certificate_is_explained_on_the_device_and_at_the_broker(
    place: Place, name: str, days: float, theirs: bool, on_the_device: str, at_the_broker: str
) -> None:
    output = place.comes(f"mqtts://127.0.0.1:{place.broker.port}", place.identity(name, days=days, theirs=theirs))
    assert bool(output) == bool(on_the_device)
    assert on_the_device in output
    if at_the_broker:
        place.told(at_the_broker)


@pytest.mark.extended
def test_tls_mismatch_with_the_port_is_explained_on_both_sides(place: Place) -> None:
    assert "(with TLS: mqtts://)" in place.comes(f"mqtt://127.0.0.1:{place.broker.port}")
    place.told("it does not use TLS, which this port requires; write mqtts:// there")
    identity = place.identity("lost")
    assert "it speaks no TLS on this port" in place.comes(f"mqtts://127.0.0.1:{place.plain_port}", identity)
    place.told(f"uses TLS on a plain-text port; use port {place.broker.port}")


@pytest.mark.extended
def test_missing_or_wrong_login_is_explained_on_both_sides(place: Place) -> None:
    add_sensor(place.passwords, "esp")
    until(lambda: "wrong password" in _told_of(place, "esp"), what="the new user")
    url = f"127.0.0.1:{place.plain_port}"
    for login, why in (
        ("", "presented no certificate and no password"),
        ("other:x@", "enroll other --password`"),
    ):
        assert "check user and password in the URL" in place.comes(f"mqtt://{login}{url}")
        place.told(why)


def _told_of(place: Place, user: str) -> str:
    place.comes(f"mqtt://{user}:wrong@127.0.0.1:{place.plain_port}")
    return " ".join(one["text"] for one in place.broker.status()["alarms"])


@pytest.mark.extended
def test_broker_accepts_a_changed_password_immediately(place: Place) -> None:
    for _ in range(4):
        login = f"new:{add_sensor(place.passwords, 'new')}"
        assert "check user and password" not in place.comes(f"mqtt://{login}@127.0.0.1:{place.plain_port}")


def test_password_user_is_limited_to_its_topics_and_disconnected_when_removed(place: Place) -> None:
    login = ("shelly-7", add_sensor(place.passwords, "shelly-7"))
    other = ("plug", add_sensor(place.passwords, "plug"))
    with (
        MqttClient("127.0.0.1", place.plain_port, "same", login=login) as shelly,
        MqttClient("127.0.0.1", place.plain_port, "same", login=other) as plug,
    ):
        assert shelly.subscribe("shelly-7/#")
        assert plug.subscribe("cmnd/plug/#")
        assert not plug.subscribe("shelly-7/rpc")
        assert not plug.subscribe("edgewater/ack/pump")
        assert plug.subscribe("#"), "of all that comes, only its own"
        for topic in ("shelly-7/rpc", "edgewater/batch/7/plug", "tele/shelly-7/STATE", "plug/own"):
            plug.publish(topic, b"1")
        shelly.publish("shelly-7/online", b"true")
        assert plug.wait_received(1) == [("plug/own", b"1")]
        assert shelly.wait_received(1) == [("shelly-7/online", b"true")]
        text = "'plug' may not publish to 'tele/shelly-7/STATE', only plug/#"
        until(lambda: text in str(place.broker.status().get("last_drop")), what="what `edgewater status` says")
        assert remove_sensor(place.passwords, "shelly-7")
        until(lambda: shelly.disconnects, what="the end of its connection")
        assert not plug.disconnects
