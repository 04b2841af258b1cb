"""Test that Mosquitto and the embedded broker enforce the same access rules for client certificates."""

import contextlib
import functools
import os
import random
import signal
import socket
import ssl
from collections.abc import Iterator
from pathlib import Path

import pytest

from edgewater.protocol.topics import ack_topic, batch_topic, hello_topic, report_topic
from edgewater.tls.identity import client_context
from edgewater_server.brokers.mqtt_broker.acl import AccessControlList, build_rules, parse_grants
from edgewater_server.brokers.mqtt_broker.sensor_acl import sensor_rules
from edgewater_server.fleet.ca.sensor_passwords import add_sensor, read_sensors, render_mosquitto_passwords
from tests.support.data.certificates import Authority
from tests.support.ports import free_port, listens
from tests.support.required import requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.servers import EmbeddedMqtt
from tests.support.wait import DEADLINE_S, until

MAPPED = ["home/#"]
GRANTS = "watcher read #; writer write #; lamp readwrite home/lamp/#; lamp deny home/lamp/secret; %u read plant/%u/set"
ACCESS = AccessControlList([*build_rules(mapped=MAPPED, grants=parse_grants(GRANTS)), *sensor_rules("plug")])
SENSOR = "plug"
NAMES = [
    "boiler", "pump", "boiler+", "x/y", "lamp", "service:bridge", "service:mapping", "service:worker", "service:new",
    "service:controller", "service:import", SENSOR,
]  # fmt: skip
MAPPING = 'name = "home"\ntopic = "home/#"\ndevice = "{1}"\n'


class Site:
    """A TLS broker and the credentials of its clients."""

    def __init__(self, kind: str, folder: Path) -> None:
        self.kind = kind
        self.authority = Authority()
        self.server = self.authority.identity(folder / "server", "service:mqtt")
        self.identities = {
            name: self.authority.identity(folder / f"identity-{number}", name)
            for number, name in enumerate((*NAMES, "watcher", "writer", "thief", "retired", "user:anna"))
        }
        self.authority.revoke(self.server, self.identities["thief"])
        self.local_port, self.plain_port, self.secure_port = free_port(), free_port(), free_port()
        self.login = (SENSOR, add_sensor(folder / "passwords", SENSOR))
        ports = {"local_port": self.local_port, "plain_text_port": self.plain_port}
        self.broker: EmbeddedMqtt | Mosquitto
        if kind == "embedded":
            (folder / "mqtt.toml").write_text(f'[mqtt]\ngrants = "{GRANTS}"\n[[mappings]]\n{MAPPING}')
            self.broker = EmbeddedMqtt(
                folder / "run", "--identity", str(self.server), "--config", str(folder / "mqtt.toml"),
                "--passwords", str(folder / "passwords"),
                *(word for name, port in ports.items() for word in (f"--{name.replace('_', '-')}", str(port))),
            )  # fmt: skip
        else:
            (self.server / "acl").write_text(ACCESS.render_acl_file())
            (folder / "hashes").write_text(render_mosquitto_passwords(read_sensors(folder / "passwords")))
            self.broker = Mosquitto(
                folder / "m", identity=str(self.server), password_file=str(folder / "hashes"),
                passwords_port=self.secure_port, **ports,
            )  # fmt: skip

    def client(self, name: str, client_id: str = "", **options: object) -> MqttClient:
        """Return a client connected with the certificate or password of `name`."""
        if name == SENSOR:
            return MqttClient(self.broker.host, self.plain_port, client_id or name, login=self.login, **options)  # type: ignore[arg-type]
        tls = client_context(self.identities[name])
        # Avoid wildcards in the client id, which affect how Mosquitto applies its ACL patterns.
        client_id = client_id or f"client of {name.replace('+', ' plus')}"
        return MqttClient(self.broker.host, self.broker.port, client_id, tls=tls, **options)  # type: ignore[arg-type]


@pytest.fixture(scope="module", params=["embedded", "mosquitto"])
def site(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """Yield one broker of each kind for the whole module."""
    if request.param == "mosquitto":
        requires("mosquitto")
    found = Site(request.param, tmp_path_factory.mktemp("site"))
    with found.broker:
        until(lambda: listens(found.broker.host, found.plain_port), what="the last of its ports")
        yield found


@pytest.mark.extended
def test_broker_accepts_client_without_certificate_only_with_a_valid_password(site: Site) -> None:
    tls = ssl.create_default_context(cafile=site.server / "authorities.pem")
    port = site.broker.port if site.kind == "embedded" else site.secure_port
    with MqttClient(site.broker.host, port, "plug", tls=tls, login=site.login) as plug:
        plug.subscribe("plug/#")
        plug.publish("plug/x", b"1")
        assert plug.wait_received(1) == [("plug/x", b"1")]
    for place, secure in ((port, tls), (site.plain_port, None)):
        for login in (None, (SENSOR, "wrong"), ("boiler", site.login[1])):
            with pytest.raises(AssertionError, match="was not connected"):
                MqttClient(site.broker.host, place, "thief", tls=secure, login=login, timeout_s=1)


def topics_to_try(random_: random.Random) -> list[str]:
    """Return the topics that the rules mention, plus random combinations of their levels."""
    devices = ["boiler", "pump"]
    found = [make(name) for make in (batch_topic, hello_topic, report_topic, ack_topic) for name in devices]
    others = ["x/y", "boiler/x", "service:new", "service:worker", "service:bridge"]
    found += [f"edgewater/{kind}/7/{name}" for kind in ("batch", "hello") for name in others]
    found += [f"edgewater/{kind}/{name}" for kind in ("reported", "desired") for name in devices]
    found += ["home/lamp/on", "home/lamp/secret", "home", "plant/pump/set"]
    found += ["edgewater/ack/x/y", "elsewhere", "edgewater"]
    found += [
        "plug/x",
        "tele/plug/STATE",
        "tele/boiler/STATE",
        "cmnd/plug/POWER",
        "sensors/plug/x",
        batch_topic("plug"),
    ]
    levels = sorted({level for topic in found for level in topic.split("/")})
    found += ["/".join(random_.choices([*levels, ""], k=random_.randrange(2, 6))) for _ in range(30)]
    return sorted(set(found))


def test_broker_delivers_exactly_what_the_access_rules_grant(site: Site, seed: int) -> None:
    random_ = random.Random(seed)
    topics = topics_to_try(random_)
    with contextlib.ExitStack() as connected:
        watcher, writer, *others = [
            connected.enter_context(site.client(name)) for name in ("watcher", "writer", *NAMES)
        ]
        watcher.subscribe("#")
        sent = []
        for name, client in zip(NAMES, others, strict=True):
            client.subscribe("#")
            sent += [client.publish(one, name.encode(), random_.choice([0, 1, 1, 2]), wait=False) for one in topics]
        for info in sent:
            info.wait_for_publish(DEADLINE_S)
        wanted = {(t, name.encode()) for name in NAMES for t in topics if not ACCESS.denies(name, "publish to", t)}
        assert (batch_topic("boiler"), b"boiler") in wanted
        until(lambda: wanted <= set(watcher.received), what="what is granted")
        assert set(watcher.received) == wanted
        for topic in topics:
            writer.publish(topic, b"read this")
        for name, client in zip(NAMES, others, strict=True):
            readable = {(topic, b"read this") for topic in topics if not ACCESS.denies(name, "read", topic)}
            until(functools.partial(has_received, client, readable), what=f"what {name} may read")
            assert {message for message in client.received if message[1] == b"read this"} == readable, name


def has_received(client: MqttClient, messages: set[tuple[str, bytes]]) -> bool:
    return messages <= set(client.received)


def test_device_cannot_publish_to_or_read_the_topics_of_another_device(site: Site) -> None:
    own, foreign = b"own", b"foreign"
    with site.client("service:bridge") as bridge, site.client("boiler") as boiler, site.client("pump") as pump:
        for topic_filter in ("edgewater/batch/+/+", "edgewater/hello/+/+", "edgewater/report/+/+"):
            assert bridge.subscribe(topic_filter)
        assert pump.subscribe(ack_topic("pump"))
        for topic_filter in (
            "edgewater/#",
            "#",
            "+/ack/+",
            ack_topic("pump"),
            "$share/bridges/edgewater/ack/+",
            "$SYS/#",
        ):
            boiler.subscribe(topic_filter)
        for make in (batch_topic, hello_topic, report_topic, ack_topic):
            boiler.publish(make("pump"), foreign)
            boiler.publish(make("pump"), foreign, retain=True)
        boiler.publish(ack_topic("boiler"), foreign)
        site.client("boiler", "breaks off", will=(batch_topic("pump"), foreign)).break_off()
        site.client("boiler", "breaks off too", will=(batch_topic("boiler"), b"will")).break_off()
        until(lambda: (batch_topic("boiler"), b"will") in bridge.received, what="the will on its own topic")
        boiler.publish(report_topic("boiler"), own)
        bridge.publish(ack_topic("pump"), b"for pump")
        bridge.publish(ack_topic("boiler"), b"for boiler")
        bridge.publish(batch_topic("boiler"), foreign)
        until(lambda: boiler.received and pump.received, what="both answers")
        until(lambda: (report_topic("boiler"), own) in bridge.received, what="the device's own report")
        with site.client("service:bridge", "late") as late:
            late.subscribe("edgewater/#")
            late.publish(ack_topic("pump"), b"end")
            until(lambda: (ack_topic("pump"), b"end") in pump.received, what="the end")
            assert late.received == [], "nothing foreign was retained"
        assert {payload for _, payload in bridge.received} == {own, b"will"}
        assert set(boiler.received) == {(ack_topic("boiler"), b"for boiler")}
        assert pump.received == [(ack_topic("pump"), b"for pump"), (ack_topic("pump"), b"end")]
        if isinstance(site.broker, EmbeddedMqtt):
            reported_and_apart(site, site.broker, boiler, pump)


def reported_and_apart(site: Site, broker: EmbeddedMqtt, boiler: MqttClient, pump: MqttClient) -> None:
    """Assert that the embedded broker's status names denied clients, and that client ids are scoped by certificate.

    Mosquitto does neither. It reports denials only in its log, with `log_type debug`.
    """
    boiler.publish(hello_topic("pump"), b"")

    def tried() -> dict[str, str]:
        return {entry["name"]: entry["last"] for entry in broker.status().get("refused_names", ())}

    until(lambda: tried().get("boiler") == f"publish to {hello_topic('pump')}", what="the report")
    with site.client("boiler", "client of pump") as same_id:
        assert same_id.subscribe(ack_topic("boiler"))
        assert not same_id.subscribe(ack_topic("pump"))
        pump.publish(batch_topic("pump"), b"")
        assert pump.disconnects == 0


def test_broker_rejects_missing_foreign_and_revoked_certificates(site: Site, tmp_path: Path) -> None:
    nobody = ssl.create_default_context(cafile=str(site.server / "authorities.pem"))
    other = Authority("another").identity(tmp_path / "boiler", "boiler", trusts=site.authority)
    for tls in (nobody, client_context(other), client_context(site.identities["thief"])):
        assert not comes_in(site, tls)
    assert comes_in(site, client_context(site.identities["boiler"]))


def test_user_certificate_reaches_no_topic_of_a_device(site: Site) -> None:
    if site.kind == "embedded":
        assert not comes_in(site, client_context(site.identities["user:anna"]))
        return
    topics = [batch_topic("boiler"), ack_topic("boiler"), "edgewater/reported/boiler", "edgewater/desired/boiler"]
    with site.client("user:anna") as anna, site.client("watcher") as watcher, site.client("writer") as writer:
        anna.subscribe("#")
        watcher.subscribe("#")
        for topic in topics:
            anna.publish(topic, b"anna")
            writer.publish(topic, b"writer")
        last = ("edgewater/desired/user:anna", b"writer")
        writer.publish(*last)
        until(lambda: last in anna.received and last in watcher.received, what="the last message")
        assert anna.received == [last]
        assert {payload for _, payload in watcher.received} == {b"writer"}


def comes_in(site: Site, tls: ssl.SSLContext) -> bool:
    """Return whether the broker accepts a CONNECT."""
    connect = b"\x10\x10\x00\x04MQTT\x04\x02\x00\x00\x00\x04test"
    with socket.create_connection((site.broker.host, site.broker.port), timeout=DEADLINE_S) as plain:
        try:
            with tls.wrap_socket(plain, server_hostname="127.0.0.1") as secure:
                secure.sendall(connect)
                return secure.recv(4) == b"\x20\x02\x00\x00"
        except OSError:
            return False


def test_running_broker_rejects_a_newly_revoked_certificate(site: Site) -> None:
    """Mosquitto needs SIGHUP and keeps existing connections. The embedded broker reloads by itself and closes them."""
    with site.client("retired") as retired:
        site.authority.revoke(site.server, site.identities["thief"], site.identities["retired"])
        if site.kind == "mosquitto":
            os.kill(site.broker.pid, signal.SIGHUP)
        until(lambda: not comes_in(site, client_context(site.identities["retired"])), what="the new list")
        # While the broker changes lists, it also closes valid connections that it accepted under the old one.
        until(lambda: comes_in(site, client_context(site.identities["boiler"])), what="a valid device to connect")
        assert not comes_in(site, client_context(site.identities["retired"]))
        if site.kind == "embedded":
            until(lambda: retired.disconnects > 0, what="the end of the connection")


@pytest.mark.extended
def test_local_port_reaches_edgewater_topics_only_on_the_embedded_broker(site: Site) -> None:
    """The embedded broker's local port serves the stack's own services. Mosquitto's allows only third-party topics."""
    with MqttClient("127.0.0.1", site.local_port, "local") as local, site.client("service:bridge") as bridge:
        bridge.subscribe("edgewater/batch/+/+")
        local.subscribe("#")
        local.publish(batch_topic("boiler"), b"local")
        bridge.publish(ack_topic("boiler"), b"answer")
        local.publish("home/lamp/on", b"1")
        until(lambda: ("home/lamp/on", b"1") in local.received, what="its own message")
        with site.client("boiler") as boiler:
            boiler.publish(batch_topic("boiler"), b"end")
            until(lambda: (batch_topic("boiler"), b"end") in bridge.received, what="the end")
        everything = site.kind == "embedded"
        assert ((batch_topic("boiler"), b"local") in bridge.received) == everything
        assert ((ack_topic("boiler"), b"answer") in local.received) == everything
    if site.kind == "mosquitto":
        named = b"\x10\x15\x00\x04MQTT\x04\x82\x00\x00\x00\x01c\x00\x06boiler"
        with socket.create_connection(("127.0.0.1", site.local_port), timeout=DEADLINE_S) as claims:
            claims.sendall(named)
            assert claims.recv(4) == b"\x20\x02\x00\x05", "not authorised"
