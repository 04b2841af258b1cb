"""A login's messages store no rows for another enrolled device, by the list that the broker writes."""

import contextlib
import errno
import time
from unittest import mock

import pytest

from edgewater.errors import StopError
from edgewater.status.brokers import MqttStatus
from edgewater_server.brokers.mqtt_broker.acl import AccessControlList
from edgewater_server.brokers.mqtt_broker.broker import EmbeddedBroker
from edgewater_server.brokers.mqtt_broker.enrollment_list import EnrollmentList
from edgewater_server.brokers.mqtt_broker.mapping_sessions import SessionSource
from edgewater_server.brokers.mqtt_broker.sensor_acl import sensor_rules
from edgewater_server.brokers.mqtt_broker.settings import MqttSettings
from edgewater_server.fleet.ca.authority import CertificateAuthority
from edgewater_server.fleet.ca.database import DATABASE
from edgewater_server.fleet.ca.local_certificates import CertificateFolders
from edgewater_server.fleet.ca.sensor_passwords import PASSWORDS, add_sensor
from stream_jobs.ingest.mappings.enrolled_devices import ENROLLMENT_FILE, EnrollmentFile
from stream_jobs.ingest.mappings.stack_journal import JournalAccess
from tests.support.fakes.mapping_service import open_service

TASMOTA = 'preset = "tasmota"\n'
BY_FIELD = 'topic = "#"\ndevice = "{field:id}"\nignore = ["id"]\n'


@pytest.fixture
def folder(tmp_path, monkeypatch):
    for name, value in JournalAccess(tmp_path, "key").to_environment().items():
        monkeypatch.setenv(name, value)
    EnrollmentList(tmp_path, MqttSettings()).update(["oak", "boiler"])
    return tmp_path


@pytest.mark.parametrize(
    ("keys", "topic", "payload", "stored"),
    [
        (TASMOTA, "tele/oak/boiler/SENSOR", {"a": 1}, []),
        (TASMOTA, "tele/oak/boiler/LWT", b"Offline", []),
        (BY_FIELD, "oak", {"id": "boiler", "a": {"b": 1}}, []),
        (BY_FIELD, "oak/x", [{"id": name, "a": 1} for name in ("oak", "boiler", "tag") * 3], ["oak", "tag"] * 3),
        (BY_FIELD, "oak/x", b'[{"id": "oak", "a": 1}, {"id": "boiler", "a": 1, "b": 1e999}]', []),
        (
            'topic = "#"\nformat = "influx"\ndevice = "{field:tags.host}"',
            "oak/x",
            b"m,host=oak a=1\nm,host=boiler a=1",
            ["oak"],
        ),
        (BY_FIELD + 'stream = "events"\ncolumns = { a = "int64" }', "oak/x", {"id": "boiler", "a": 1}, []),
    ],
)
def test_rows_for_another_login_become_one_dead_letter_and_are_no_sign_of_life(folder, keys, topic, payload, stored):
    with open_service(folder, keys) as service:
        assert [row[0] for row in service.send(topic, payload)] == stored
        assert set(service.list_seen()) == set(stored)
    (reason,) = service.reasons
    assert f"grants = 'oak write {topic}'" in reason


def test_login_is_found_for_every_topic_that_the_broker_lets_it_write(folder):
    enrollment = EnrollmentFile(folder).read()
    topics = [rule.filter.replace("#", "boiler") for rule in sensor_rules("oak") if "write" in rule.access]
    assert {enrollment.find_sender(topic, 0).login for topic in topics} == {"oak"}
    assert enrollment.find_sender("zigbee2mqtt/oak", 0) is None


@pytest.mark.parametrize(
    ("grants", "rows"),
    [("oak write tele/oak/#", 1), ("%u readwrite tele/+/%u/#", 1), ("oak read tele/#; oak write tele/oak/pump/#", 0)],
)
def test_only_a_grant_to_write_the_topic_exempts_it(folder, grants, rows):
    with open_service(folder, TASMOTA) as service:
        assert not service.send("tele/oak/boiler/SENSOR", {"a": 1})
        EnrollmentList(folder, MqttSettings(grants=grants)).update(["oak", "boiler"])
        assert len(service.send("tele/oak/boiler/SENSOR", {"a": 1})) == rows


def test_refused_sender_neither_collides_with_a_device_nor_ends_its_values(folder):
    with open_service(folder, TASMOTA + 'ends_offline = ["a"]\nignore = ["LWT"]') as service:
        service.send("tele/oak/boiler/SENSOR", {"a": 5})
        assert service.send("tele/boiler/SENSOR", {"a": 1})
        assert not service.service._alerts.latest
        assert not service.send("tele/oak/boiler/LWT", b"Offline")


def test_revoked_login_still_owns_its_earlier_messages_after_a_restart(folder):
    before_us = time.time_ns() // 1000
    for _ in range(2):
        EnrollmentList(folder, MqttSettings()).update(["boiler"])
    enrollment = EnrollmentFile(folder).read()
    assert enrollment.find_sender("oak/x", before_us).list_refused(["boiler"]) == ["boiler"]
    assert enrollment.find_sender("oak/x", before_us + 86_400_000_000) is None


def test_broker_lists_new_logins_and_machines_that_are_not_revoked(tmp_path):
    now_s = int(time.time())
    passwords = tmp_path / "ca" / PASSWORDS
    with contextlib.closing(CertificateAuthority.create(passwords.parent, 86_400, now_s)) as authority:
        source = SessionSource(JournalAccess(tmp_path, "key"), lambda: None)
        broker = EmbeddedBroker(MqttSettings(passwords=str(passwords)), AccessControlList([]), source)
        assert EnrollmentFile(tmp_path).read() is None

        add_sensor(passwords, "oak")
        authority.store.set_settings(own_device="server")
        for name in ("pump", "sold"):
            CertificateFolders(authority).issue(name, (), tmp_path / name, "", now_s)
        authority.revoke("sold", now_s)
        broker.reload_passwords()

    sender = EnrollmentFile(tmp_path).read().find_sender("oak/x", 0)
    assert sender.list_refused(["oak", "pump", "sold", "server", "tag"]) == ["pump", "server"]


def test_damaged_list_stops_its_reader_until_the_broker_starts_again(folder):
    (folder / ENROLLMENT_FILE).write_text("{")
    with pytest.raises(StopError, match="restart `edgewater up`"):
        EnrollmentFile(folder).read()
    EnrollmentList(folder, MqttSettings()).update(["oak"])
    assert EnrollmentFile(folder).read().logins == {"oak"}


def test_list_that_cannot_be_updated_is_an_alert_until_it_can(tmp_path, caplog):
    def list_alerts():
        broker.reload_passwords()
        return [condition.text for condition in MqttStatus(**broker.refusals.status_fields()).find_warnings("mqtt")]

    passwords = tmp_path / "ca" / PASSWORDS
    CertificateAuthority.create(passwords.parent, 86_400, int(time.time())).close()
    source = SessionSource(JournalAccess(tmp_path, "key"), lambda: None)
    broker = EmbeddedBroker(MqttSettings(passwords=str(passwords)), AccessControlList([]), source)
    add_sensor(passwords, "oak")

    with mock.patch("os.fsync", side_effect=OSError(errno.ENOSPC, "No space left on device")):
        (alert,) = list_alerts()
        assert list_alerts() == [alert]
    assert f"cannot write {tmp_path / ENROLLMENT_FILE}: No space left on device" in alert
    assert caplog.text.count("No space left") == 1
    assert list_alerts() == []
    assert EnrollmentFile(tmp_path).read().logins == {"oak"}

    passwords.with_name(DATABASE).write_text("not a database" * 100)
    (alert,) = list_alerts()
    assert "cannot read" in alert
