"""What controls learn from a mapping's messages: who is online, who has returned, and which reports count."""

import json
from dataclasses import replace
from datetime import timedelta

import pytest

from edgewater.status.ingest import DevicesStatus, MappingStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.alarms.controls.wanted import TargetKey
from edgewater_server.status.remote_devices import RemoteDevices
from stream_jobs.ingest.mappings.dead_letter_encoder import DeadLetterEncoder
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler
from stream_jobs.presence.tracker import PresenceTracker
from stream_jobs.shared_status import records
from tests.component.edgewater_server.alarms.test_control_reports import PLUG, Site
from tests.support.cases import as_extended, extended_except
from tests.support.data.mapped_rows import make_decoder

TASMOTA = 'preset = "tasmota"\ntopic = ["tele/#", "stat/#"]'
WILL = "tele/plug-1/LWT"
POWER = "stat/plug-1/POWER"
TARGET = TargetKey("plug", "plug-1")


class MappedSite(Site):
    """A site with a mapping, whose rows reach the lake half a second after their messages."""

    def __init__(self, folder, keys=TASMOTA, *, commits=True, clock=None):
        super().__init__(folder, commits=commits)
        self.run_dir = folder / "run"
        self.tracker = PresenceTracker(100)
        self.now_us = self.to_us(0)
        self.outage = ""
        clock = clock or self.lake.clock
        letters = DeadLetterEncoder(clock, print)
        self.handler = MappingMessageHandler(make_decoder(keys).mapping, 65536, clock, print, letters, self._record)
        self.write_lists()

    def _record(self, activity):
        activity.record_in(self.tracker, self.now_us)

    def to_us(self, at_s):
        return round((self.start.timestamp() + at_s) * 1e6)

    def to_s(self, time):
        return time and round((time - self.start).total_seconds(), 1)

    def publish(self, at_s, topic, payload, *, retained=False, read_after_s=0, batch_s=0.5):
        self.now_us = self.to_us(at_s + read_after_s)
        items, _ = self.handler.handle(topic, payload.encode(), self.to_us(at_s), retained=retained)
        self.handler.report_activity()
        self.write_lists()
        for item in items:
            if "POWER" in item.readings:
                self.add(item.readings["POWER"], at_s + batch_s, (item.time_us - self.to_us(0)) / 1e6)

    def publish_dated(self, at_s, value, behind_s):
        dated = self.start + timedelta(seconds=at_s - behind_s)
        self.publish(at_s, "tele/plug-1/STATE", json.dumps({"Time": dated.isoformat(), "POWER": value}))

    def write_lists(self):
        status = DevicesStatus(**self.tracker.status_fields(self.now_us))
        StatusFile(self.run_dir, "mapping-devices", is_service=False).write(status)
        StatusFile(self.run_dir, "mapping").write(MappingStatus(mappings=[{"mapping": "m", "outage": self.outage}]))

    def restart_mapping(self):
        self.tracker = PresenceTracker(100)
        self.tracker.load_previous(json.loads((self.run_dir / "mapping-devices.json").read_text()), self.now_us)

    def get_availability(self):
        self.read()
        return self.reader.read_availability(["plug-1"]).get("plug-1")

    def describe(self):
        """Return whether the plug is online, since when, and when it has returned."""
        found = self.get_availability()
        return found and (found.is_online, self.to_s(found.since), self.to_s(found.returned_at))

    def find_last_report(self, since_s):
        self.read(since_s)
        report = self.reader.get_last_report(PLUG, "plug-1")
        return report and (report.value, self.to_s(report.arrived_at))


@pytest.mark.parametrize(
    ("keys", "topic", "online", "offline"),
    [
        (TASMOTA, WILL, "Online", "Offline"),
        ('preset = "esphome"\ntopic = "#"', "plug-1/status", "online", "offline"),
        ('preset = "shelly"\ntopic = "#"', "plug-1/online", "true", "false"),
        ('preset = "shelly1"', "shellies/plug-1/online", "true", "false"),
        ('preset = "zigbee2mqtt"', "zigbee2mqtt/plug-1/availability", '{"state":"online"}', '{"state":"offline"}'),
        *as_extended(
            (TASMOTA + '\nfields = ["POWER"]', WILL, "Online", "Offline"),
            ('preset = "zigbee2mqtt"', "zigbee2mqtt/plug-1/availability", "online", "offline"),
        ),
    ],
)
def test_wills_and_returns_are_known_across_restarts(tmp_path, keys, topic, online, offline):
    site = MappedSite(tmp_path, keys)
    assert site.describe() is None
    site.publish(1, topic, online, retained=True)
    assert site.describe() == (True, 1, None)

    for at_s, payload, expected in (
        (10, offline, (False, 10, None)),
        (20, online, (True, 20, 20)),
        (40, online, (True, 40, 40)),
        (50, offline, (False, 50, 40)),
    ):
        site.publish(at_s, topic, payload)
        assert site.describe() == expected
        site.restart_mapping()
        site.publish(at_s + 5, topic, payload, retained=True)
        assert site.describe() == expected

    site.publish(60, topic, online, retained=True)
    assert site.describe() == (True, 60, 40)
    site.publish(70, topic, "")
    assert site.describe() is None


def test_status_of_zero_is_no_will(tmp_path):
    site = MappedSite(tmp_path, 'preset = "number"')
    site.publish(1, "sensors/plug-1/status", "0")
    assert site.describe() is None


def test_regular_online_is_a_heartbeat(tmp_path):
    site = MappedSite(tmp_path)
    for at_s in (0, 30, 60, 91, 120):
        site.publish(at_s, WILL, "Online")
    assert site.describe() == (True, 30, 30)
    site.publish(130, WILL, "Online")
    assert site.describe() == (True, 130, 130)


def test_only_a_later_message_refutes_a_will(tmp_path):
    site = MappedSite(tmp_path)
    site.publish(1, POWER, "ON", read_after_s=59)  # Both have waited in the broker's journal.
    site.publish(2, WILL, "Offline", read_after_s=58)
    site.publish(70, POWER, "ON", retained=True)
    assert site.describe() == (False, 60, None)
    for at_s in (80, 90):
        site.publish(at_s, POWER, "ON")
        assert site.describe() == (True, 80, None)
    site.publish(100, WILL, "Offline")
    assert site.describe() == (False, 100, None)


def test_cached_state_of_zigbee2mqtt_does_not_refute_offline(tmp_path):
    site = MappedSite(tmp_path, 'preset = "zigbee2mqtt"')
    site.publish(1, "zigbee2mqtt/plug-1", '{"state":"ON"}')
    site.publish(10, "zigbee2mqtt/plug-1/availability", '{"state":"offline"}')
    site.restart_mapping()
    site.publish(40, "zigbee2mqtt/plug-1", '{"state":"ON"}')
    assert site.describe() == (False, 10, None)


def test_announcement_of_a_known_zigbee_device_is_a_return(tmp_path):
    site = MappedSite(tmp_path, 'preset = "zigbee2mqtt"')

    def announce(at_s, kind="device_announce", **options):
        event = {"type": kind, "data": {"friendly_name": "plug-1", "ieee_address": "0x01"}}
        site.publish(at_s, "zigbee2mqtt/bridge/event", json.dumps(event), **options)

    announce(1)
    site.publish(2, "zigbee2mqtt/plug-1", '{"state":"ON"}')
    announce(3, "device_interview")
    announce(4, retained=True)
    for payload in ("", "{", "[]", '{"type": "device_announce", "data": {"friendly_name": 1}}'):
        site.publish(5, "zigbee2mqtt/bridge/event", payload)
    assert site.describe() is None

    announce(10)
    assert (site.describe(), site.get_availability().is_cached) == ((True, 10, 10), True)

    for at_s in (40, 70, 100):  # A loop of boots is as regular as a heartbeat.
        announce(at_s)
        assert site.describe() == (True, at_s, at_s)


@pytest.mark.parametrize("has_will", [True, False])
def test_zigbee_device_leaves_and_returns_with_its_own_bridge(tmp_path, has_will):
    site = MappedSite(tmp_path, 'preset = "zigbee2mqtt"\ntopic = "#"')
    site.publish(1, "attic/bridge/state", '{"state":"online"}', retained=True)
    if has_will:
        site.publish(1, "attic/plug-1/availability", '{"state":"online"}', retained=True)
    site.publish(2, "attic/plug-1", '{"state":"ON"}')
    site.publish(3, "attic2/bridge/state", "offline")
    site.publish(4, "attic/bridge/state", "{")
    assert (site.describe(), site.get_availability().has_will) == ((True, 1, None), has_will)

    site.publish(10, "attic/bridge/state", '{"state":"offline"}')
    assert site.describe() == (False, 10, None)
    site.restart_mapping()
    site.publish(15, "attic/plug-1", '{"state":"ON"}', retained=True)
    assert site.describe() == (False, 10, None)

    site.publish(20, "attic/bridge/state", "online")
    assert (site.describe(), site.get_availability().is_cached) == ((True, 20, 20), True)
    site.restart_mapping()
    site.publish(30, "attic/bridge/state", "online", retained=True)
    assert site.describe() == (True, 20, 20)


def test_return_of_the_bridge_leaves_an_offline_device_offline(tmp_path):
    site = MappedSite(tmp_path, 'preset = "zigbee2mqtt"')
    site.publish(1, "zigbee2mqtt/plug-1/availability", "offline")
    site.publish(10, "zigbee2mqtt/bridge/state", "online")
    site.publish(20, "zigbee2mqtt/plug-1", '{"state":"ON"}')
    assert site.describe() == (False, 1, 10)


def test_retained_will_of_the_bridge_holds_until_it_publishes_something(tmp_path):
    site = MappedSite(tmp_path, 'preset = "zigbee2mqtt"')
    site.publish(1, "zigbee2mqtt/bridge/state", "offline", retained=True)
    site.publish(5, "zigbee2mqtt/plug-1/availability", "online", retained=True)
    assert site.describe() == (False, 1, None)
    site.publish(20, "zigbee2mqtt/plug-1", '{"state":"ON"}')
    assert site.describe() == (True, 5, None)


def test_outage_of_the_mapping_keeps_what_was_known(tmp_path):
    site = MappedSite(tmp_path)
    site.publish(1, WILL, "Offline")
    known = site.get_availability()
    assert not known.has_outage
    assert not site.reader.has_outage("plug-1")

    site.outage = "it is not subscribed"
    site.write_lists()
    assert site.get_availability() == known._replace(has_outage=True)
    assert not site.reader.has_outage("another")

    (site.run_dir / "mapping-devices.json").unlink()
    assert site.get_availability() == known._replace(has_outage=True)
    assert site.reader.has_outage("plug-1")


def test_other_hosts_see_a_will_also_after_the_mapping_has_moved(tmp_path):
    site, remote = MappedSite(tmp_path), RemoteDevices()

    def share(instance, *, only_changed):
        (body,) = records.split_devices(site.tracker.take_records(site.now_us, only_changed=only_changed))
        record = records.StatusRecord(1, records.DEVICES, "mapping", instance, clock_offset_s=2.0, body=body)
        remote.add_list(record, site.now_us / 1e6, 0.0)
        (entry,) = remote.list_all()
        keys = "online_at", "offline_at", "returned_at"
        return body, [key in entry and round(entry[key] - site.start.timestamp()) for key in keys]

    site.tracker.track_changes()
    site.publish(1, WILL, "Online")
    site.publish(2, POWER, "ON")
    body, times_s = share("first", only_changed=False)
    assert times_s == [3, False, 3]

    site.tracker = PresenceTracker(100)
    site.tracker.track_changes()
    site.publish(10, WILL, "Online", retained=True)
    site.tracker.take_over(records.decode_devices(body), site.now_us)
    assert share("second", only_changed=False)[1] == [3, False, 3]
    site.publish(20, WILL, "Offline")
    body, times_s = share("second", only_changed=True)
    assert times_s == [False, 22, 3]


def test_last_report_is_one_that_the_device_has_sent_itself(tmp_path):
    site = MappedSite(tmp_path)
    site.publish(1, POWER, "ON", retained=True)
    site.publish(2, "tele/plug-1/SENSOR", '{"Temperature": 20}')
    assert (site.read(), site.find_last_report(0)) == ("on", None)

    site.publish(10, POWER, "ON")
    assert site.find_last_report(0) == ("on", 10.5)
    site.publish(20, POWER, "ON", retained=True)
    site.publish(21, "tele/plug-1/SENSOR", '{"Temperature": 20}')
    assert site.find_last_report(0) == site.find_last_report(25) == ("on", 10.5)

    site.publish(29, POWER, "OFF")  # It reaches the lake after the attempt at 30.
    assert (site.read(30), site.find_last_report(30)) == (None, ("off", 29.5))
    site.publish(40, POWER, "ON", retained=True)
    assert site.find_last_report(30) is None


def test_report_right_after_the_retained_ones_is_live_if_the_device_has_returned(tmp_path):
    site = MappedSite(tmp_path)
    site.publish(1, POWER, "ON", retained=True)
    site.publish(1.3, WILL, "Online")
    site.publish(1.4, POWER, "OFF")
    assert site.find_last_report(0) == ("off", 1.9)


@pytest.mark.parametrize("commits", [True, False])
@pytest.mark.parametrize("behind_s", extended_except([20, 90, 3600], 20, 3600))
def test_clock_that_is_behind_is_named_until_a_second_report_shows_the_same_lag(tmp_path, behind_s, commits):
    site = MappedSite(tmp_path, commits=commits)
    site.publish_dated(101, "ON", behind_s)
    assert site.read(100) is None
    assert site.reader.find_clock_offsets() == {TARGET: pytest.approx(behind_s + 0.5, abs=0.01)}

    site.publish_dated(111, "ON", behind_s + 1)
    assert (site.read(100), site.reader.find_clock_offsets()) == ("on", {})
    site.publish_dated(113, "OFF", behind_s)
    assert site.read(112) == "off"


@pytest.mark.parametrize(("online_s", "value"), [(5, "on"), (99, None)])
def test_first_report_counts_by_its_arrival_if_the_device_was_online_all_along(tmp_path, online_s, value):
    site = MappedSite(tmp_path)
    site.publish(online_s, WILL, "Online")
    site.publish_dated(101, "ON", 90)
    assert site.read(100) == value


def test_backlog_is_not_taken_for_a_clock_that_is_behind(tmp_path):
    site = MappedSite(tmp_path)
    for at_s, behind_s in ((101, 300), (102, 299), (107, 200), (112, 100)):
        site.publish_dated(at_s, "ON", behind_s)
        assert site.read(100) is None


def test_steady_lag_of_a_function_is_only_named(tmp_path):
    site = Site(tmp_path)
    controls = {"plug": replace(PLUG, mqtt="", call="relay")}
    for at_s in (101, 111):
        site.add(1, at_s, at_s - 90)
        assert not site.reader.read(site.lake.snapshot(), controls, {TARGET: site.start + timedelta(seconds=100)})
        assert site.reader.find_clock_offsets() == {TARGET: pytest.approx(90, abs=0.01)}


def test_wait_in_a_slow_batch_loses_no_report(tmp_path):
    site = MappedSite(tmp_path)
    site.publish(1, WILL, "Online")
    site.publish(101, POWER, "ON", batch_s=10)
    assert site.read(100) == "on"
