"""Tests of `edgewater devices replace` and `edgewater devices remove`."""

import time
from datetime import UTC, datetime
from pathlib import Path

import pytest

import lake
from edgewater.cli.main import main
from edgewater.errors import RejectError
from edgewater.tls.join_token import JoinToken
from edgewater_server.console.users import set_password
from edgewater_server.fleet.ca.local_certificates import CertificateFolders
from edgewater_server.fleet.ca.sensor_passwords import PASSWORDS, add_sensor, read_sensors
from edgewater_server.fleet.ca.x509 import generate_key
from lake.devices.registry import update_registry
from stream_jobs.presence.expectations import read_expectations
from tests.component.edgewater_server.alarms import test_service as alarms
from tests.support.data.lake_rows import readings
from tests.support.fakes.identities import URL, TestedAuthority, request_for


class Site:
    """A stack that does not run, with a CA and the rows of `pump-7`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        (directory / "run").mkdir()
        self.ca = TestedAuthority(directory, int(time.time()))
        self.ca.authority.store.set_settings(url=URL, mqtt="127.0.0.1:8883")
        self.certificate = self.ca.enrol("pump-7", generate_key()).certificate
        with lake.open(directory / "lake", create=True) as opened:
            opened.commit({"readings": readings(3, device="pump-7")})

    def run(self, *words: str) -> int:
        return main(["devices", *words, "--dir", str(self.directory)])

    def describe(self) -> tuple[int, str | None]:
        """Return the number of rows of `pump-7`, and its field `expected`."""
        with lake.open(self.directory / "lake") as opened:
            (row,) = opened.query("SELECT count(*) AS n, max(expected) AS e FROM device_readings").dicts()
        return row["n"], row["e"]


@pytest.fixture
def site(tmp_path: Path) -> Site:
    return Site(tmp_path)


def test_remove_revokes_tells_the_broker_and_keeps_the_rows(site: Site) -> None:
    broker = site.directory / "broker"
    CertificateFolders(site.ca.authority).issue("service:mqtt", ["127.0.0.1"], broker, "", site.ca.now_s)
    before = (broker / "revoked.pem").read_text()
    for _ in range(2):
        assert site.run("remove", "pump-7", "--yes") == 0
    with pytest.raises(RejectError, match="was revoked"):
        site.ca.renew(site.certificate)
    assert before != (broker / "revoked.pem").read_text() == site.ca.authority.revoked
    assert site.describe() == (3, "retired")
    assert [*read_expectations(site.directory / "run").retired_us] == ["pump-7"]


def test_remove_revokes_the_password_of_a_device_that_never_sent(site: Site) -> None:
    add_sensor(site.directory / "ca" / PASSWORDS, "esp-1")
    assert site.run("replace", "esp-1", "--yes") == 1
    assert site.run("remove", "esp-1", "--yes") == 0
    assert read_sensors(site.directory / "ca" / PASSWORDS) == {}


def test_nothing_changes_without_confirmation_or_for_a_wrong_name(
    site: Site, capsys: pytest.CaptureFixture[str]
) -> None:
    for command in ("remove", "replace"):
        assert site.run(command, "pump-7") == 1
        assert "add --yes" in capsys.readouterr().err
        assert site.run(command, "pump7", "--yes") == 1
        assert "did you mean pump-7?" in capsys.readouterr().err
        assert site.run(command, "service:mqtt", "--yes") == site.run(command, "*", "--yes") == 1
    assert site.run("set", "*", "expected=retired") == 1
    site.ca.renew(site.certificate)
    assert site.describe() == (3, None)


def test_replace_admits_one_new_machine_under_the_name_and_ends_its_retirement(
    site: Site, capsys: pytest.CaptureFixture[str]
) -> None:
    assert site.run("set", "pump-7", "expected=retired") == 0
    assert site.run("replace", "pump-7", "--yes") == 0
    output = capsys.readouterr()
    (token,) = (word for word in output.out.split() if "#" in word)  # Scripts find it in this way.
    assert f"--device pump-7 --join {token}" in output.out
    assert token in output.err

    secret = JoinToken.read(token).token.secret
    with pytest.raises(RejectError, match="was revoked"):
        site.ca.renew(site.certificate)
    site.ca.authority.enroll(secret, request_for(generate_key()), site.ca.now_s, "raspberrypi")
    assert [certificate.name for certificate in site.ca.authority.active_certificates(site.ca.now_s)] == ["pump-7"]
    with pytest.raises(RejectError, match="used already"):
        site.ca.authority.enroll(secret, request_for(generate_key()), site.ca.now_s, "pump-7")
    assert site.describe() == (3, "yes")
    assert read_expectations(site.directory / "run").retired_us == {}


def test_replace_warns_that_a_customer_will_see_the_new_hardware(site: Site, capsys: pytest.CaptureFixture) -> None:
    set_password(site.directory, "oak", "three unrelated words", devices="pump-7")
    assert site.run("replace", "pump-7", "--yes") == 0
    assert "continues the history of pump-7, which oak can see" in capsys.readouterr().err


def test_retirement_ends_open_alarms_and_raises_no_new_ones(tmp_path: Path) -> None:
    stack = alarms.AlarmSetup(tmp_path, alarms.HOT)
    stack.lake.write({"readings": alarms.readings(95, 95, 95, 95, 95)})
    stack.process.run_once()
    update_registry(stack.lake, {"boiler-1": {"expected": "retired"}}, datetime.now(UTC))
    stack.process.run_once()
    stack.lake.write({"readings": alarms.readings(70, 95, 95, 95, 95, 95, seq=10, ago_s=300)})
    stack.process.run_once()
    stack.start_service().run_once()
    _, end = stack.texts()
    assert "it was retired" in end
