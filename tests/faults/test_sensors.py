"""Under `up`, each acknowledged message of a sensor is stored once, whatever is restarted, killed, edited or full."""

import contextlib
import os
import random
import signal
import time

import paho.mqtt.client as paho
import pytest

import lake
from edgewater.status.status_file import read_status
from edgewater_server.operations.backup import create, journals
from tests.support.faults.chaos_disk import full_disk, small_disk
from tests.support.forked import run
from tests.support.ports import free_port
from tests.support.processes import edgewater
from tests.support.required import requires
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.running_stack import RunningStack
from tests.support.services.sensors import MAPPING, Sensor, Sensors
from tests.support.wait import DEADLINE_S, until

pytestmark = pytest.mark.timeout(420)


class Site(RunningStack):
    def __init__(self, folder, settings):
        self.port = free_port()
        self.settings = folder / "edgewater.toml"
        self.settings.write_text(settings)
        super().__init__(folder / "data", "--config", str(self.settings), "--mqtt-port", str(self.port))

    def read(self, service):
        return read_status(self.directory / "run", service) or {}

    def signal(self, service, number):
        pid = self.read(service)["pid"]
        os.kill(pid, number)
        return pid

    def wait_for_successor(self, service, pid):
        until(lambda: self.read(service).get("pid", pid) != pid, what=f"a new {service}")

    def kill(self, service):
        self.wait_for_successor(service, self.signal(service, signal.SIGKILL))

    def crash(self, service, point, armed):
        pid = self.read(service)["pid"]
        armed.write_text(point)
        until(lambda: not os.path.exists(f"/proc/{pid}"), what=point)
        armed.unlink()
        self.wait_for_successor(service, pid)

    def save(self, settings):
        version = self.read("mapping")["config_version"]
        self.settings.write_text(settings)
        until(lambda: self.read("mapping")["config_version"] != version, what="the saved mapping")

    def wait_for_problem(self, text):
        until(lambda: text in str(self.status()[1]["problems"]), what=text)


@contextlib.contextmanager
def run_site(folder, settings=MAPPING):
    site = Site(folder, settings)
    try:
        yield site.start()
        assert site.interrupt() == 0
        assert "Traceback" not in (site.directory / "run" / "mqtt.log").read_text()
    finally:
        print(site.all_output)
        site.product.kill()


def store_without_trimming_the_journal(site, sensors):
    """Let messages reach the log while the broker is paused, so that a restart must replay them."""
    site.signal("log", signal.SIGSTOP)
    sensors.wait_for_acknowledgements()
    site.signal("mqtt", signal.SIGSTOP)
    until(lambda: site.read("mapping")["in_flight_bytes"], what="waiting rows")
    site.signal("log", signal.SIGCONT)
    until(lambda: not site.read("mapping")["in_flight_bytes"], what="stored rows")


def test_acknowledged_messages_survive_edits_a_restart_and_a_kill_of_each_service(tmp_path, seed):
    with run_site(tmp_path) as site, Sensors(site.port) as sensors:
        site.save(MAPPING.replace('"sensors"', '"meters"'))
        site.save(MAPPING.replace('"sensors"', '"meters"') + 'topic = "sensors/+/count"\n')
        assert sensors.assert_stored(site.directory) == 0

        with MqttClient("127.0.0.1", site.port, "panel") as client:
            client.publish("hall/target", b"19.5", retain=True)
        assert site.interrupt() == 0
        site.settings.write_text(MAPPING + 'topic = "sensors/+/count"\n')
        site.start()
        sensors.assert_stored(site.directory)
        with MqttClient("127.0.0.1", site.port, "panel") as client:
            client.subscribe("hall/#")
            assert client.wait_received(1) == [("hall/target", b"19.5")]

        for service in random.Random(seed).sample(["mqtt", "mapping", "log", "worker"], 4):
            sensors.wait_for_acknowledgements()
            site.kill(service)
        sensors.assert_stored(site.directory)


def test_restored_backup_has_each_message_from_before_it_and_none_twice(tmp_path, monkeypatch):
    copy_log = create.copy_log

    def copy_log_late(*folders):
        sensors.assert_stored(site.directory)  # Whatever the backup has seen in the journal is now in the log too.
        return copy_log(*folders)

    monkeypatch.setattr(create, "copy_log", copy_log_late)
    monkeypatch.setattr(journals, "STUCK_AFTER_S", DEADLINE_S)
    with run_site(tmp_path) as site:
        with Sensors(site.port) as sensors:
            sensors.wait_for_acknowledgements()
            expected = {(sensor.name, number) for sensor in sensors.sensors for number in sensor.list_acknowledged()}
            backup = create.back_up(site.directory, str(site.directory / "lake"), tmp_path / "backups", print)
        assert site.interrupt() == 0

        site.directory.rename(tmp_path / "before")
        assert run(edgewater("restore", backup.path, "--dir", site.directory)).returncode == 0
        site.start()
        with MqttClient("127.0.0.1", site.port, "marker") as client:
            for sensor in sensors.sensors:
                client.publish(f"sensors/{sensor.name}/count", b"-1")

        until(site.rows, what="rows")
        with lake.open(site.directory) as data_lake:
            until(lambda: len(data_lake.query("FROM readings WHERE value = -1").dicts()) == 4, what="the last rows")
            rows = [(row["device"], row["value"]) for row in data_lake.query("FROM readings").dicts()]
        assert expected <= set(rows)
        assert len(rows) == len(set(rows))


@pytest.mark.extended
def test_backup_of_a_killed_stack_restores_each_message_once(tmp_path):
    with run_site(tmp_path) as site, Sensors(site.port) as sensors:
        sensors.assert_stored(site.directory)
        store_without_trimming_the_journal(site, sensors)
        site.signal("mqtt", signal.SIGKILL)
        site.product.kill()

        backup = create.back_up(site.directory, str(site.directory / "lake"), tmp_path / "backups", print)
        site.directory.rename(tmp_path / "before")
        assert run(edgewater("restore", backup.path, "--dir", site.directory)).returncode == 0
        site.start()
        sensors.assert_stored(site.directory)


@pytest.mark.extended
def test_restart_with_a_full_log_doubles_nothing(tmp_path):
    with run_site(tmp_path, f"[log]\nbytes_max = 30000\n{MAPPING}") as site, Sensors(site.port) as sensors:
        until(lambda: site.read("log")["bytes"] >= 30_000, 2 * DEADLINE_S, "a full log")
        until(lambda: site.read("mqtt")["bytes_waiting"] > 20_000, what="a backlog")
        assert site.interrupt() == 0

        site.settings.write_text(MAPPING)
        site.start()
        sensors.assert_stored(site.directory)


@pytest.mark.extended
def test_acknowledged_messages_survive_a_kill_of_up(tmp_path):
    with run_site(tmp_path) as site, Sensors(site.port) as sensors:
        sensors.wait_for_acknowledgements()
        site.product.kill()
        site.start()
        sensors.assert_stored(site.directory)


def test_message_is_stored_once_after_a_crash_around_each_write_of_the_outbox_and_the_journal(tmp_path, monkeypatch):
    armed = tmp_path / "crash-point"
    monkeypatch.setenv("EDGEWATER_CRASH_POINT", f"@{armed}")
    with run_site(tmp_path) as site, Sensors(site.port) as sensors:
        for point in ("mapping_outbox.save.before", "mapping_outbox.save.after", "mapping.append.after"):
            until(lambda: site.read("mapping")["durable_rows"], what="stored rows")
            site.crash("mapping", point, armed)
        assert sensors.assert_stored(site.directory) == 0

        site.signal("mapping", signal.SIGSTOP)  # From here on, the journal has the only copy.
        for point in ("mqtt.journal.write.before", "mqtt.journal.write.after"):
            sensors.wait_for_acknowledgements()
            site.crash("mqtt", point, armed)

        site.kill("mapping")
        sensors.assert_stored(site.directory)


def test_message_that_waits_for_a_shared_sync_at_a_kill_is_resent_and_stored_once(tmp_path, monkeypatch):
    armed = tmp_path / "crash-point"
    monkeypatch.setenv("EDGEWATER_CRASH_POINT", f"@{armed}")
    with run_site(tmp_path) as site, contextlib.closing(Sensor(site.port, "room", 1, paho.MQTTv311)) as sensor:
        until(sensor.client.is_connected, what="the CONNACK")
        time.sleep(1)  # Only a message that follows a pause waits.
        pid = site.read("mqtt")["pid"]
        armed.write_text("mqtt.wait.end.before")
        sensor.publish()
        until(lambda: not os.path.exists(f"/proc/{pid}"), what="the crash")
        armed.unlink()

        until(sensor.list_acknowledged, what="the PUBACK of the resent message")
        sensor.publish()
        until(site.rows, what="rows")
        with lake.open(site.directory) as data_lake:
            until(lambda: data_lake.query("FROM readings WHERE value = 1").dicts(), what="the last row")
            assert len(data_lake.query("FROM readings").dicts()) == 2


def test_replay_skips_an_erased_device_and_a_full_journal_is_reported_with_the_exact_loss(tmp_path):
    with run_site(tmp_path, f'[mqtt]\njournal_bytes_max = "64KiB"\nstall_timeout_s = 0.1\n{MAPPING}') as site:
        site.signal("mapping", signal.SIGSTOP)
        with MqttClient("127.0.0.1", site.port, "sensor") as client:
            client.subscribe("sensors/#")
            client.publish("sensors/private/count", b"1")
            assert run(edgewater("devices", "erase", "private", "--dir", site.directory, "--yes")).returncode == 0
            client.publish("sensors/private/count", b"2")
            for number in range(1500):
                client.publish("sensors/meter/count", b"%d" % number, wait=False)
            client.wait_received(1502)

        site.kill("mqtt")
        site.kill("mapping")
        until(lambda: site.read("mqtt")["bytes_waiting"] == 0, what="the replay")
        with MqttClient("127.0.0.1", site.port, "sensor") as client:
            client.publish("sensors/meter/count", b"-1")
            client.publish("sensors/private/count", b"-1")

        until(site.rows, what="rows")
        with lake.open(site.directory) as data_lake:
            until(lambda: len(data_lake.query("FROM readings WHERE value = -1").dicts()) == 2, what="the last rows")
            rows = data_lake.query("SELECT device, value FROM readings WHERE value >= 0").dicts()
        assert [row["value"] for row in rows if row["device"] == "private"] == [2]
        site.wait_for_problem(f"has lost {1501 - len(rows)} messages of mapping sensors")


@pytest.mark.extended
def test_full_disk_doubles_nothing_and_is_reported_and_the_journal_catches_up_afterwards(tmp_path, monkeypatch):
    requires("small-disk")
    armed = tmp_path / "crash-point"
    monkeypatch.setenv("EDGEWATER_CRASH_POINT", f"@{armed}")
    disk = tmp_path / "data" / "mqtt-journal"
    with small_disk(disk, "4m"), run_site(tmp_path) as site, Sensors(site.port) as sensors:
        sensors.assert_stored(site.directory)
        with full_disk(disk):
            site.crash("mapping", "mapping.append.after", armed)
            assert sensors.assert_stored(site.directory) == 0
            assert not site.read("mapping")["alarms"]

        site.signal("mapping", signal.SIGSTOP)
        with full_disk(disk):
            site.wait_for_problem("No space left on device; until that is fixed, a restart loses")
            sensors.wait_for_acknowledgements()
        until(lambda: not site.read("mqtt")["journal_problems"], what="the journal")

        site.kill("mqtt")
        site.kill("mapping")
        sensors.assert_stored(site.directory)
