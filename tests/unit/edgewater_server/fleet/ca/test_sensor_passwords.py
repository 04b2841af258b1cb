"""Test how password users are stored and enrolled, and which topics they may use."""

import re
from pathlib import Path

import pytest

from edgewater.cli.main import main
from edgewater.errors import RejectError, StopError
from edgewater_server.brokers.mqtt_broker.acl import AccessControlList, build_rules
from edgewater_server.brokers.mqtt_broker.sensor_acl import check_sensor_name, sensor_rules
from edgewater_server.fleet.ca.authority import CertificateAuthority
from edgewater_server.fleet.ca.sensor_passwords import add_sensor, read_sensors, remove_sensor, verify_sensor_password


def test_password_is_stored_as_a_hash_in_a_private_file_and_can_be_replaced(tmp_path: Path) -> None:
    file = tmp_path / "passwords"
    first = add_sensor(file, "plug")
    second = add_sensor(file, "plug")
    lamp = add_sensor(file, "lamp")
    assert first not in file.read_text()
    assert second not in file.read_text()
    assert file.stat().st_mode & 0o777 == 0o600
    sensors = read_sensors(file)
    assert [verify_sensor_password(word, sensors["plug"]) for word in (first, second, lamp, "")] == [
        False,
        True,
        False,
        False,
    ]
    assert remove_sensor(file, "plug")
    assert not remove_sensor(file, "plug")
    assert list(read_sensors(file)) == ["lamp"]
    file.write_text("plug:x\n")
    with pytest.raises(StopError, match="passwords:1 is not a user"):
        read_sensors(file)


@pytest.mark.parametrize(
    ("topic", "allowed"),
    [
        ("plug/events/rpc", True),
        ("shellies/plug/relay/0", True),
        ("tele/plug/SENSOR", True),
        ("sensors/plug/temperature", True),
        ("tele/lamp/SENSOR", False),
        ("sensors/lamp/temperature", False),
        ("edgewater/batch/7/plug", False),
        ("edgewater/batch/7/lamp", False),
        ("cmnd/plug/POWER", False),
        ("home/plug", False),
    ],
)
def test_sensor_may_publish_only_to_its_own_topics(topic: str, allowed: bool) -> None:
    access = AccessControlList(build_rules(mapped=["#"])).with_rules(sensor_rules("plug"))
    assert access.denies("plug", "publish to", topic) is not allowed
    assert access.denies("lamp", "publish to", "plug/events/rpc"), "a device with a certificate"


@pytest.mark.parametrize("name", ["tele", "shellies", "sensors", "edgewater", "zigbee2mqtt", "cmnd"])
def test_name_that_is_a_shared_topic_level_is_rejected(name: str) -> None:
    """For example, a user called `tele` would own `tele/#`, the topics of every Tasmota device."""
    with pytest.raises(RejectError, match="topics of many devices"):
        check_sensor_name(name)


def test_password_user_can_be_enrolled_listed_and_revoked(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    ca = str(tmp_path / "ca")
    assert main(["ca", "init", "--dir", ca]) == 0
    assert main(["ca", "issue", "pump", "--out", str(tmp_path / "pump"), "--dir", ca]) == 0
    assert main(["enroll", "pump", "--password", "--ca", ca]) == 1
    assert "pump is the name of a machine with a certificate" in capsys.readouterr().err
    assert main(["enroll", "--password", "--ca", ca]) == 1
    assert "edgewater enroll NAME --password" in capsys.readouterr().err
    assert main(["enroll", "plug", "--password", "--ca", ca]) == 0
    shown = dict(line.split(None, 1) for line in capsys.readouterr().out.splitlines())
    assert shown["user"] == "plug"
    assert verify_sensor_password(shown["password"], read_sensors(tmp_path / "ca" / "passwords")["plug"])
    assert main(["ca", "list", "--dir", ca]) == 0
    assert "plug" in capsys.readouterr().out
    assert main(["mqtt", "passwords"]) == 1
    assert "--passwords is missing" in capsys.readouterr().err
    assert main(["mqtt", "passwords", "--passwords", f"{ca}/passwords"]) == 0
    assert capsys.readouterr().out.startswith("plug:$7$1000$")
    assert main(["mqtt", "acl", "--passwords", f"{ca}/passwords"]) == 0
    assert "user plug\ntopic deny edgewater/#\ntopic readwrite plug/#\n" in capsys.readouterr().out
    assert main(["ca", "revoke", "plug", "--dir", ca]) == 0
    assert "revoked the password of plug" in capsys.readouterr().out
    assert main(["ca", "revoke", "plug", "--dir", ca]) == 1


def test_enroll_prints_the_brokers_host_and_ports(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    ca = str(tmp_path / "ca")
    assert main(["ca", "init", "--dir", ca]) == 0
    authority = CertificateAuthority(tmp_path / "ca")
    authority.store.set_settings(mqtt="10.0.0.5:8883", plain_text_port=1884, mapped=False)
    capsys.readouterr()
    assert main(["enroll", "plug", "--password", "--ca", ca]) == 0
    out, err = capsys.readouterr()
    assert re.search(r"host +10\.0\.0\.5\nport +8883 with TLS\nor port +1884 without TLS: everybody", out)
    assert "[[mappings]]" in err
    authority.store.set_settings(mapped=True)
    assert main(["enroll", "plug", "--password", "--ca", ca]) == 0
    assert "[[mappings]]" not in capsys.readouterr().err
