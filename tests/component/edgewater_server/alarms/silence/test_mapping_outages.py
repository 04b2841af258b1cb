"""Silence during an outage of one mapping, with the real alarm service and the status of a real mapping service."""

from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from edgewater_server.alarms.silence import ingest_status
from edgewater_server.status.observation import StackObservation
from lake.commits import Commits
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.liveness.activity import DeviceActivity
from stream_jobs.ingest.mappings.service import MappingService
from stream_jobs.ingest.mappings.settings import MappingSettings
from tests.property.alarms.world import open_lake
from tests.support.cases import as_extended
from tests.support.data.statuses import parse_statuses
from tests.support.fakes.probe_plant import MINUTE, Plant

MAPPINGS = """
[[mappings]]
name = "{http_name}"
http_token = "file:{token_file}"
format = "influx"
device = "{{field:tags.host}}"

[[mappings]]
name = "kafka"
kafka = "plant"
device = "{{1}}"

[[mappings]]
name = "mqtt"
topic = "plant/+"
device = "{{1}}"
"""
DEVICES = {"http", "kafka", "mqtt"}
SILENT = 'silent = "1m"'
OWNER = {"role": "owner", "source_ids": ["north"]}
CUT_OFF_OWNER = OWNER | {"outage": "it is not subscribed"}
STANDBY = OWNER | {"role": "standby", "outage": "its service is not its elected owner"}


class MappedPlant(Plant):
    """Each mapping has one device of its own name. The service never runs, so tests set its connections' states."""

    def __init__(self, folder: Path, lake: Commits) -> None:
        super().__init__(folder, lake)
        self._token_file = folder / "token"
        self.reported_entries: dict[str, dict[str, Any]] = {}
        """By service, the fields that it reports for the mapping `mqtt`. The service that is real is `mapping`."""
        self.start_mappings()

    def start_mappings(self, http_name: str = "http") -> None:
        self._http_name = http_name
        self._token_file.write_text("t" * 32)
        settings = MappingSettings(
            run_dir=str(self._folder / "run"), http_port=0, mqtt="mqtt://127.0.0.1:1", bootstrap_servers="127.0.0.1:1"
        )
        mappings = parse_mappings(Path("m.toml"), MAPPINGS.format(token_file=self._token_file, http_name=http_name))
        self.mappings = MappingService(settings, mappings, self.clock)
        self.set_fault("")

    def stop_mappings(self) -> None:
        self.mappings._device_files.write_last(self.clock.time_us())
        self.mappings._sources.close()
        self.mappings._log_writer.close()

    def set_fault(self, fault: str) -> None:
        sources = self.mappings._sources
        self._token_file.write_text("" if fault == "token" else "t" * 32)
        sources.get_source(self._http_name)._access.reload_tokens()
        sources.get_source("mqtt").sessions[0].connection.state = "unreachable" if fault == "broker" else "connected"

        kafka = sources.get_source("kafka").readers["kafka"]
        kafka.state = {"cluster": "disconnected", "topic": "waiting"}.get(fault, "connected")
        kafka.waiting_for = "the Kafka topic plant" if fault == "topic" else ""
        kafka.log_writer.state = self.mappings._log_writer.state = "disconnected" if fault == "log" else "connected"
        self._describe_mappings()

    def send(self, device: str, value: object, function: str = "measure", **report: Any) -> None:
        super().send(device, value, function, **report)
        mapping = self._http_name if device == "http" else device
        self.mappings._record_devices(DeviceActivity(Counter([device]), mapping=mapping))

    def list_blamed_after(self, duration_s: int, senders: set[str]) -> set[str]:
        self.run(duration_s, dict.fromkeys(senders, 4.0))
        return {alarm.device for alarm in self.service._tracker.open.values() if alarm.device}

    def list_server_alarms(self) -> list[str]:
        return [alarm.text for alarm in self.service._tracker.open.values() if not alarm.device]

    def _describe_mappings(self) -> dict[str, Any]:
        with mock.patch.object(self.mappings._status, "write") as write:
            self.mappings._write_status("running")
        return write.call_args.args[0].to_document()

    def _read_status(self, needs_devices: bool) -> Any:
        now_us = self.clock.time_us()
        stamp = {"at": now_us / 1e6, "pid": 1}
        files = {
            "mapping": self._describe_mappings() | stamp,
            "mapping-devices": self.mappings._devices.status_fields(now_us) | stamp,
        }
        real = files["mapping"]
        for service, fields in self.reported_entries.items():
            entries = [entry | fields if entry["mapping"] == "mqtt" else entry for entry in real["mappings"]]
            files[service] = real | {"name": service, "mappings": entries}

        stack = StackObservation("data", now_us / 1e6, parse_statuses(files), dict.fromkeys(files, True), {}, {})
        with mock.patch.object(ingest_status, "observe_stack", return_value=stack):
            status = ingest_status.read_ingest_status(self._folder, needs_devices)
        return status | {"partitions": {0: {"offset": 0, "end": 0}}} | self.status


@pytest.fixture
def plant() -> Iterator[MappedPlant]:
    with open_lake() as (folder, lake):
        plant = MappedPlant(folder, lake)
        plant.set_rule(SILENT)
        yield plant
        plant.stop_mappings()


@pytest.mark.parametrize(
    ("rule", "fault", "unheard", "dead"),
    [
        (SILENT, "cluster", "kafka", "http"),
        (SILENT, "broker", "mqtt", "http"),
        (MINUTE, "token", "http", "mqtt"),
        *as_extended((SILENT, "token", "http", "kafka"), (SILENT, "topic", "kafka", "mqtt")),
    ],
)
def test_outage_suspends_only_the_timeouts_of_its_own_devices(plant, rule, fault, unheard, dead):
    plant.set_rule(rule)
    assert plant.list_blamed_after(20, DEVICES) == set()

    plant.set_fault(fault)
    senders = DEVICES - {unheard, dead}
    assert plant.list_blamed_after(100, senders) == {dead}
    (text,) = plant.list_server_alarms()
    assert text.startswith(f"No data arrives through mapping {unheard}, because ")

    plant.set_fault("")
    assert plant.list_blamed_after(40, senders) == {dead}
    assert plant.list_server_alarms() == []
    assert plant.list_blamed_after(40, senders) == {dead, unheard}


def test_problem_rule_blames_no_device_of_a_mapping_that_is_out(plant):
    plant.set_rule('problems = true\nfor = "20s"')
    plant.list_blamed_after(120, DEVICES)
    plant.set_fault("token")
    assert plant.list_blamed_after(140, {"mqtt"}) == {"kafka"}


@pytest.mark.parametrize(("outage_s", "blamed"), [(2, DEVICES), (30, set())])
def test_outage_that_the_alarm_service_has_missed_restarts_the_timeouts_unless_it_was_brief(plant, outage_s, blamed):
    plant.list_blamed_after(20, DEVICES)
    plant.list_blamed_after(40, set())

    plant.set_fault("log")
    plant.clock.advance(outage_s)
    plant.set_fault("")
    plant.restart()
    assert plant.list_blamed_after(40, set()) == blamed


def test_restart_during_an_outage_neither_blames_its_devices_nor_repeats_its_alarm(plant):
    plant.list_blamed_after(20, DEVICES)
    plant.set_fault("topic")
    plant.list_blamed_after(80, {"http", "mqtt"})

    plant.stop_mappings()
    plant.start_mappings()
    plant.status = {"processes": [{"name": "mapping", "kind": "mapping", "state": "starting"}]}
    plant.list_blamed_after(20, set())
    plant.status = {}
    plant.set_fault("topic")

    assert plant.list_blamed_after(100, {"http", "mqtt"}) == set()
    assert [row["rule"] for row in plant.list_alarms()] == ["Edgewater cannot hear mapping kafka"]


def test_outage_of_a_mapping_that_is_no_longer_configured_ends_and_hides_no_device(plant):
    plant.list_blamed_after(20, DEVICES)
    plant.set_fault("token")
    assert plant.list_blamed_after(100, {"kafka", "mqtt"}) == set()
    assert len(plant.list_server_alarms()) == 1

    plant.stop_mappings()
    plant.start_mappings(http_name="telegraf")
    assert plant.list_blamed_after(100, {"kafka", "mqtt"}) == {"http"}
    assert plant.list_server_alarms() == []


def test_device_waits_for_its_mapping_under_the_new_name(plant):
    plant.list_blamed_after(20, DEVICES)
    plant.stop_mappings()
    plant.start_mappings(http_name="telegraf")
    plant.list_blamed_after(20, DEVICES)

    plant.set_fault("token")
    assert plant.list_blamed_after(100, {"kafka", "mqtt"}) == set()
    (text,) = plant.list_server_alarms()
    assert text.startswith("No data arrives through mapping telegraf, because ")


@pytest.mark.parametrize("rule", [SILENT, *as_extended(MINUTE)], ids=["device", "reading"])
@pytest.mark.parametrize("after", [STANDBY, OWNER | {"mapping": "renamed"}], ids=["handover", "rename"])
def test_timeouts_begin_again_when_an_outage_ends_without_a_report_from_an_owner(plant, rule, after):
    plant.set_rule(rule)
    plant.reported_entries = {"mapping": OWNER, "mapping-2": STANDBY}
    plant.list_blamed_after(20, DEVICES)
    plant.reported_entries["mapping"] = CUT_OFF_OWNER
    assert plant.list_blamed_after(100, {"http", "kafka"}) == set()

    plant.reported_entries["mapping"] = after
    plant.clock.advance(2)
    assert plant.evaluate() == set()
    assert plant.list_blamed_after(40, {"http", "kafka"}) == set()
    assert plant.list_blamed_after(40, {"http", "kafka"}) == {"mqtt"}


@pytest.mark.parametrize(
    ("partner", "namesake", "blamed"), [(OWNER, CUT_OFF_OWNER, {"mqtt"}), (CUT_OFF_OWNER, OWNER, set())]
)
def test_device_of_a_standby_follows_its_partner_and_not_another_site(plant, partner, namesake, blamed):
    other_site = namesake | {"source_ids": ["south"]}
    plant.reported_entries = {
        "mapping": STANDBY,
        "mapping-1": other_site,
        "mapping-2": partner,
        "mapping-3": other_site,
    }
    plant.list_blamed_after(20, DEVICES)
    assert plant.list_blamed_after(100, {"http", "kafka"}) == blamed


@pytest.mark.parametrize("fault", ["broker", "cluster"])
def test_state_does_not_outlast_its_for_while_its_end_may_be_waiting_at_the_source(plant, fault):
    plant.set_rule('reading = "t"\nequals = 4\nfor = "1m"')
    assert plant.list_blamed_after(20, {"mqtt", "kafka"}) == set()

    plant.set_fault(fault)
    assert plant.list_blamed_after(100, set()) == set()

    plant.set_fault("")
    assert plant.list_blamed_after(40, set()) == {"mqtt", "kafka"}
