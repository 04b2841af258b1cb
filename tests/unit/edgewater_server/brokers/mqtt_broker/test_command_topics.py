"""Test who may publish and read the commands of controls."""

import asyncio
from pathlib import Path
from unittest.mock import Mock

import pytest

from edgewater.cli.main import main
from edgewater.system.clock import ManualClock
from edgewater.system.shared_files import last_good_files
from edgewater_server.brokers.mqtt_broker.acl import AccessControlList, build_rules, parse_grants
from edgewater_server.brokers.mqtt_broker.broker import EmbeddedBroker
from edgewater_server.brokers.mqtt_broker.command_topics import CommandTopic, CommandTopicsFile, read_command_topics
from edgewater_server.brokers.mqtt_broker.denied_publishes import DenialTracker
from edgewater_server.brokers.mqtt_broker.router import Router
from edgewater_server.brokers.mqtt_broker.sensor_acl import sensor_rules
from edgewater_server.brokers.mqtt_broker.settings import MqttSettings
from edgewater_server.brokers.mqtt_broker.wire.incoming import Message
from edgewater_server.fleet.ca.sensor_passwords import add_sensor
from tests.support.data.certificates import Authority
from tests.support.ports import free_port
from tests.support.wait import DEADLINE_S
from tests.unit.edgewater_server.brokers.mqtt_broker.test_broker import _packet, _text

CONTROLS = """\
[controls]
plugs = { device = "plug-*", mqtt = "plant/{device}/set" }
valves = { device = "gw~*", mqtt = "bus/{device}/set" }
shelly = { device = "shelly", mqtt = "shelly/command" }
room = { device = "living-room", mqtt = "plant/{device}" }
far = { device = "plug-1", mqtt = "far/set", server = "mqtt://far.example" }
"""
LOGINS = ("plug-1", "plug-2", "plant", "shelly", "gw")
USERS = (*LOGINS, "plug-3", "other", "scada", "", "service:gateway", "service:alarms", "service:bridge")


@pytest.mark.parametrize(
    ("topic", "publishers", "readers"),
    [
        ("plant/plug-1/set", {"service:gateway", "service:alarms", "scada"}, {"plug-1", "plant"}),
        ("plant/plug-3/set", {"service:gateway", "service:alarms"}, {"plug-3", "plant"}),
        ("plant/other/set", {"plant"}, {"plant"}),
        ("plant/plug 4/set", {"service:gateway", "service:alarms"}, {"plant"}),
        ("plant/plug/1/set", {"service:gateway", "service:alarms"}, {"plug-1", "plant"}),
        ("plant/plug-1/x/get", {"plant"}, {"plant"}),
        ("plant/living room", {"service:gateway", "service:alarms"}, {"plant"}),
        ("plant/living/room", {"service:gateway", "service:alarms", "plant"}, {"plant"}),
        ("plant/dining room", {"plant"}, {"plant"}),
        ("bus/gw~7/set", {"service:gateway", "service:alarms"}, {"gw"}),
        ("bus/other~7/set", set(), set()),
        ("shelly/command", {"service:gateway", "service:alarms", "shelly"}, {"shelly"}),
        ("far/set", set(), set()),
    ],
)
def test_only_the_declared_topics_are_granted(
    tmp_path: Path, topic: str, publishers: set[str], readers: set[str]
) -> None:
    (file := tmp_path / "edgewater.toml").write_text(CONTROLS)
    base = AccessControlList(build_rules(grants=parse_grants("scada write plant/plug-1/set")))
    access = base.with_rules([rule for name in LOGINS for rule in sensor_rules(name)], read_command_topics(file))
    assert {user for user in USERS if not access.denies(user, "publish to", topic)} == publishers
    assert {user for user in USERS if not access.denies(user, "read", topic)} == readers
    assert not any(access.denies(user, "subscribe to", topic) for user in readers)


def test_mosquittos_rules_name_each_reader_and_warn_of_what_they_cannot_deny(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (file := tmp_path / "edgewater.toml").write_text(CONTROLS)
    for name in LOGINS:
        add_sensor(tmp_path / "passwords", name)
    assert main(["mqtt", "acl", "--config", str(file), "--passwords", str(tmp_path / "passwords")]) == 0

    output = capsys.readouterr()
    blocks = {lines[0]: lines[1:] for lines in map(str.splitlines, output.out.split("\n\n"))}
    assert [user for user, lines in blocks.items() if "topic read plant/plug-1/set" in lines] == ["user plug-1"]
    assert blocks["user service:alarms"] == [
        f"topic write {topic}" for topic in ("plant/+/set", "bus/+/set", "shelly/command", "plant/+")
    ]
    assert "read bus/" not in output.out
    assert [line.partition(",")[0] for line in output.err.splitlines()] == [
        "warning: the user plant may publish plant/+/set",
        "warning: the user plant may publish plant/living-room",
    ]


def test_topics_of_removed_controls_stay_until_their_last_off_has_passed(tmp_path: Path) -> None:
    (file := tmp_path / "edgewater.toml").write_text(CONTROLS)
    clock = ManualClock(0)
    controls = CommandTopicsFile(file, clock)
    topics = controls.poll()
    file.write_text("")
    assert controls.poll() == topics

    clock.advance(29)
    assert controls.poll() is None
    clock.advance(1)
    assert (controls.poll(), controls.poll()) == ([], None)


def test_broker_follows_the_alarm_services_last_good_copy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (file := tmp_path / "edgewater.toml").write_text("")
    monkeypatch.setenv(last_good_files.VARIABLE, str(tmp_path / "mqtt"))
    controls = CommandTopicsFile(file)
    assert (controls.poll(), controls.poll()) == ([], None)

    copy = last_good_files.copy_path(tmp_path / "alarms", file)
    copy.parent.mkdir()
    copy.write_text(CONTROLS)
    assert [command.control for command in controls.poll() or ()] == ["plugs", "valves", "shelly", "room"]
    copy.write_text(CONTROLS.replace("shelly/command", "#"))
    assert controls.poll() is None


@pytest.mark.parametrize(
    ("topic", "payload", "is_reported"),
    [("cmnd/plug/POWER", b"", False), ("cmnd/plug/POWER", b"ON", True), ("cmnd/other/POWER", b"", True)],
)
def test_tasmotas_empty_command_to_itself_is_dropped_without_a_report(topic, payload, is_reported):
    denials = Mock(spec=DenialTracker)
    router = Router(AccessControlList(()), denials, 1000)
    commands = [CommandTopic("plugs", "*", "cmnd/{device}/POWER")]
    router.set_access(AccessControlList((), sensor_rules("plug"), commands), ["plug"])

    assert not router.publish(Message(topic, payload), Mock(user="plug"))
    assert denials.record_denial.called == is_reported


def test_connected_plug_is_made_to_subscribe_again_when_it_gets_a_control(tmp_path: Path) -> None:
    Authority().identity(tmp_path, "service:mqtt", hosts=["127.0.0.1"])
    login = _text("plug") + _text(add_sensor(tmp_path / "passwords", "plug"))
    settings = MqttSettings(
        port=0, identity=str(tmp_path), passwords=str(tmp_path / "passwords"), plain_text_port=free_port()
    )

    async def subscribe() -> tuple[int, asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await asyncio.open_connection("127.0.0.1", settings.plain_text_port)
        writer.write(_packet(0x10, _text("MQTT") + b"\x04\xc2\x00\x00" + _text("c") + login))
        writer.write(_packet(0x82, b"\x00\x01" + _text("plant/plug") + b"\x00"))
        return (await reader.readexactly(9))[-1], reader, writer

    async def scenario() -> None:
        broker = EmbeddedBroker(settings, AccessControlList(()))
        await broker.start()
        try:
            code, reader, writer = await subscribe()
            commands = [CommandTopic("pump", "plug", "plant/{device}")]
            broker.set_commands(commands)
            assert (code, await reader.read()) == (0x80, b"")
            writer.close()

            code, reader, writer = await subscribe()
            broker.set_commands([*commands, CommandTopic("lamp", "plug", "cmnd/plug/POWER2")])
            broker.router.publish(Message("plant/plug", b"ON"))
            assert (code, await reader.readexactly(16)) == (0, _packet(0x30, _text("plant/plug") + b"ON"))
            writer.close()
        finally:
            await broker.shutdown()

    asyncio.run(asyncio.wait_for(scenario(), DEADLINE_S))
