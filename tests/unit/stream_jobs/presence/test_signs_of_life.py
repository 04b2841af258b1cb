"""Test which messages show that a device is online, what a restart remembers, and the report of a wrong clock."""

import json
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from edge_agent.file_import.batches import assign_to_child
from edge_agent.file_import.device_senders import DeviceSenderPool
from edge_agent.settings import AgentSettings
from edge_agent.spool.spool import NewBatch
from edgewater.protocol import wire
from edgewater.protocol.acknowledgements import encode, make_hello, make_visitor_nonce
from edgewater.protocol.health_reports import make_report
from edgewater.protocol.streams import IMPORTED
from edgewater.protocol.topics import batch_topic, hello_topic
from edgewater.system.clock import ManualClock
from edgewater_server.operations.backup.create import _copy_own_files
from edgewater_server.status.device_stats import read_presence_list
from edgewater_server.status.reader import observe_stack
from edgewater_server.status.warnings import collect_warnings
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.service import MappingService
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mqtt_client.packets import Publish
from stream_jobs.presence.tracker import PresenceTracker
from stream_jobs.shared_status.presence_files import PresenceFiles
from tests.support.fakes.bridge_harness import BridgeHarness
from tests.support.fakes.mapping_service import deliver, get_mqtt_source
from tests.support.fakes.worker_fakes import epoch, readings_body, readings_message


class MappingSetup:
    """A mapping service that is not connected, and that writes its device list after each message."""

    def __init__(self, folder: Path, preset: str) -> None:
        self.folder, self.clock = folder, ManualClock()
        mappings = parse_mappings(Path("m.toml"), f'[[mappings]]\nname = "m"\npreset = "{preset}"')
        self.service = MappingService(MappingSettings(run_dir=str(folder / "run")), mappings, self.clock)

    def receive(self, topic: str, payload: Any, *, retained: bool = False) -> None:
        self.clock.advance(60)
        session = get_mqtt_source(self.service).sessions[0]
        data = payload if isinstance(payload, bytes) else json.dumps(payload).encode()
        deliver(self.service, Publish(topic, data, 0, 0, False, retained))
        session.handler.report_activity()
        self.service._device_files.write(self.clock.time_us())

    def seen(self) -> dict[str, float]:
        devices = read_presence_list(observe_stack(self.folder))["devices"]
        return {device["device"]: device["seen_at"] for device in devices}

    def warnings(self) -> list[str]:
        return [warning.text for warning in collect_warnings(observe_stack(self.folder))]

    def close(self) -> None:
        self.service._log_writer.close()


@pytest.mark.parametrize(
    ("preset", "live_topic", "topic", "payload", "retained"),
    [
        ("zigbee2mqtt", "zigbee2mqtt/a", "zigbee2mqtt/a/availability", {"state": "offline"}, False),
        ("zigbee2mqtt", "zigbee2mqtt/a", "zigbee2mqtt/a/availability", b"online", False),
        ("zigbee2mqtt", "zigbee2mqtt/a", "zigbee2mqtt/a", {"t": 1}, True),
        ("tasmota", "tele/a/SENSOR", "tele/a/LWT", b"Offline", False),
        ("shelly1", "shellies/a/t", "shellies/a/online", b"false", False),
        ("number", "sensors/a/t", "sensors/a/status", b"offline", False),
    ],
)
def test_availability_and_retained_messages_give_rows_but_are_no_sign_of_life(
    tmp_path, preset, live_topic, topic, payload, retained
) -> None:
    with closing(MappingSetup(tmp_path, preset)) as mapping:
        mapping.receive(topic, payload, retained=retained)
        assert mapping.seen() == {}
        mapping.receive(live_topic, {"t": 1})
        seen = {"a": mapping.clock.time_us() / 1e6}
        mapping.receive(topic, payload, retained=retained)
        assert mapping.seen() == seen
        (device,) = mapping.service._devices.list_all()
        assert (device["rows"], device["usual_s"]) == (3, 0)


def test_import_under_the_name_of_a_silent_device_is_no_sign_of_life() -> None:
    with closing(BridgeHarness(1, bridges=1, devices=1)) as harness:
        harness.turn(0)
        harness.turn(0)
        bridge, name = harness.bridges[0], harness.devices[0].name
        assert bridge is not None
        bridge.receive([(hello_topic(name), harness.devices[0].connect())])
        seen_at = harness.clock.time_us() / 1e6
        harness.clock.advance(100)
        bridge.receive([(hello_topic(name), encode(make_hello(make_visitor_nonce(), ())))])
        for _ in range(2):  # The second one is a duplicate.
            bridge.receive([(batch_topic(name), readings_message(name, 1, function=IMPORTED))])
        history = assign_to_child(NewBatch("readings", 3, readings_body(name, 2, 3), IMPORTED), "meter")
        header = {"device": name, "epoch": epoch(), "seq": 2, "rows": 3, "stream": "readings", "function": IMPORTED}
        bridge.receive([(batch_topic(name), wire.encode_batch(history.body, children=True, **header))])
        assert [(device["seen_at"], device["rows"]) for device in bridge._devices.list_all()] == [(seen_at, 3)]

        close = wire.encode_close(device="gateway", epoch=epoch(), seq_last=0, from_file=True)
        bridge.receive([(batch_topic("gateway"), close)])
        assert len(bridge._devices.list_all()) == 1


@pytest.mark.parametrize(("is_live", "reports"), [(True, 1), (False, 0)])
def test_sender_of_an_import_reports_no_shutdown_for_the_device(tmp_path, is_live, reports) -> None:
    class Broker(list):
        usable = True

        def publish(self, topic: str, _payload: bytes) -> None:
            self.append(topic)

    pool, broker = DeviceSenderPool(tmp_path, AgentSettings(), 1.0, ManualClock(), is_live=is_live), Broker()
    pool.open("pump").sender.health_reporter.send_final_report(broker, 0.0)  # type: ignore[arg-type]
    pool.close_all()
    assert len(broker) == reports


def test_backup_keeps_more_devices_than_the_summary_has(tmp_path) -> None:
    before = PresenceTracker(1000)
    for number in range(600):
        before.record_message(f"meter-{number}", 1)
    PresenceFiles(str(tmp_path / "stack/run"), "bridge", before, 0).write_last(2)
    _copy_own_files(tmp_path / "stack", tmp_path / "copy")
    after = PresenceTracker(1000)
    PresenceFiles(str(tmp_path / "copy/run"), "bridge", after, 3)
    assert len(after) == 600


def test_reboot_keeps_a_device_that_was_seen_once_and_one_that_has_shut_down(tmp_path) -> None:
    before, after = PresenceTracker(10), PresenceTracker(10)
    files = PresenceFiles(str(tmp_path), "bridge", before, 0)
    before.record_message("once", 1_000_000)
    report = make_report(time_us=1, backlog_batches=0, backlog_bytes=0, rows_dropped=0, problem="", ended=True)
    before.record_report("ended", 2_000_000, report)
    files.write_last(3_000_000)
    (tmp_path / "bridge-devices.json").resolve().unlink()  # It is in shared memory, which a reboot clears.
    PresenceFiles(str(tmp_path), "bridge", after, 9_000_000)
    devices = [(device["device"], device["seen_at"], "ended" in device) for device in after.list_all()]
    assert devices == [("ended", 2.0, True), ("once", 1.0, False)]


@pytest.mark.parametrize(
    ("offsets_s", "text"),
    [
        ((-3600, -3601), "is 1 h 0 min behind the server's"),
        ((600, 600), "is 10 min ahead of the server's"),
        ((-3600, -3600, 0), ""),
        ((-3600, -2400, -1200), ""),
        ((-30, -30), ""),
    ],
)
def test_clock_that_stays_far_off_is_a_warning_but_a_backlog_is_not(tmp_path, offsets_s, text) -> None:
    with closing(MappingSetup(tmp_path, "tasmota")) as mapping:
        for offset_s in offsets_s:
            mapping.receive("tele/plug/SENSOR", {"Time": mapping.clock.time_us() // 10**6 + 60 + offset_s, "t": 1})
        expected = (
            [f"the clock of device 'plug' {text}; check its time, and `timezone` if a mapping reads it"] if text else []
        )
        assert mapping.warnings() == expected


def test_wrong_clock_of_an_agent_is_found_in_its_health_reports() -> None:
    devices = PresenceTracker(10)
    for at_us in (10**9, 10**9 + 10**7):
        report = make_report(
            time_us=at_us - 300 * 10**6, backlog_batches=0, backlog_bytes=0, rows_dropped=0, problem=""
        )
        devices.record_report("pi", at_us, report)
    assert devices.status_fields()["wrong_clocks"] == [{"device": "pi", "offset_s": -300}]
