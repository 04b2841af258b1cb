"""What lamps and actuators get when the first host takes the alarms back. Each host has a broker of its own."""

import threading
import time
from concurrent.futures import Future
from types import SimpleNamespace

import pyarrow as pa
import pytest

from edgewater.status.status_file import StatusFile
from edgewater.system.clock import ManualClock, SystemClock, read_utc
from edgewater_server.alarms import process, service
from edgewater_server.alarms.controls.transport import SendOutcome, SendResult
from edgewater_server.alarms.definition.message_fields import format_topic
from edgewater_server.alarms.definition.rules_file import RulesFile
from edgewater_server.alarms.delivery.delivery_queue import NotificationSender
from edgewater_server.alarms.pass_pause import PassPause
from edgewater_server.alarms.receivers.notification import SENT
from edgewater_server.alarms.receivers.payloads import build_payload
from edgewater_server.alarms.saved_state import mark_restored
from edgewater_server.alarms.service import AlarmService
from edgewater_server.alarms.standby.handover import WAIT_MAX_S, Handover
from edgewater_server.alarms.standby.links import AlarmLinks
from edgewater_server.alarms.standby.ownership import Role
from lake.commits import open_commits
from lake.stores.wake_ups import Waiter
from lake.tables.schema import READINGS
from stream_jobs.lake_probe import LakeProbe
from tests.support.fakes.ingest_status import build_ingest_status
from tests.support.fakes.probe_plant import START
from tests.support.wait import until

LAMP = '[to.{}]\nmqtt = "{}"\nserver = "mqtt://localhost"\ntext = "ON"\nover = "OFF"\n'
LAMPS = f"""
[[alarms]]
name = "hot"
reading = "t"
above = 80
to = ["own", "hall", "log"]

[to.log]
file = "log.jsonl"
{LAMP.format("own", "lamps/{device}")}
{LAMP.format("hall", "hall")}
"""
PUMP = """
[controls.pump]
device = "plug"
mqtt = "pump"
on = "ON"
off = "OFF"
default = "off"
repeat = "10m"

[[alarms]]
name = "hot"
reading = "t"
device = "oven"
above = 80
set = { pump = "on" }
"""


class Hosts:
    """One host at a time runs the alarms. `sent` has what the present one has published, as (topic, payload)."""

    def __init__(self, folder, lake):
        self.folder = folder
        self.file = folder / "edgewater.toml"
        self.lake = lake
        self.clock = ManualClock(int(START.timestamp()) * 1_000_000)
        self.service = None
        self.sent = []
        self.is_broker_down = False
        self._seq = 0

    def _deliver(self, receiver, messages):
        if self.is_broker_down:
            raise ConnectionRefusedError
        for message in messages:
            topic = format_topic(receiver.places[0], message.fields)
            self.sent.append((topic, build_payload(receiver, message).decode() if receiver.over else "event"))
            yield SENT

    def start_send(self, control, device, value, deadline_s):
        self.sent.append((control.name, value))
        result = Future()
        result.set_result(SendResult(SendOutcome.DONE))
        return result

    def close(self):
        pass

    def hand_to(self, host):
        if self.service is not None:
            self.service.close()
        self.sent = []
        self.service = AlarmService(
            self.file,
            self.folder / host,
            self.lake,
            clock=self.clock,
            read_status=lambda _: build_ingest_status(self.clock.time_us() / 1e6, {}),
            sender=NotificationSender(self.clock, lambda attempt: attempt.run(self._deliver)),
            control_transport=self,
            takes_back=host == "first",
            host=host,
        )
        self.run(0, 11, 1)

    def run(self, *steps_s):
        for step_s in steps_s:
            self.clock.advance(step_s)
            self.service.run_once()

    def measure(self, **values):
        for device, value in values.items():
            self._seq += 1
            now = read_utc(self.clock)
            row = {"ts": now, "received_at": now, "device": device, "epoch": 1, "seq": self._seq, "name": "t"}
            self.lake.write({"readings": pa.Table.from_pylist([row | {"value": value}], READINGS)})
        self.run(1, 1, 1)


@pytest.fixture
def hosts(tmp_path):
    with open_commits(tmp_path / "lake", create=True) as lake:
        hosts = Hosts(tmp_path, lake)
        hosts.file.write_text(LAMPS)
        yield hosts


def test_each_lamp_gets_its_present_command_once_and_no_other_receiver_gets_anything(hosts):
    hosts.hand_to("first")
    hosts.measure(oven=90, kiln=90)
    hosts.measure(kiln=20)
    hosts.measure(kiln=90)
    hosts.hand_to("b")
    assert hosts.sent == []

    hosts.measure(oven=20, kiln=20)
    hosts.measure(kiln=90)
    hosts.hand_to("first")
    assert sorted(hosts.sent) == [("hall", "ON"), ("lamps/kiln", "ON"), ("lamps/oven", "OFF")]

    hosts.hand_to("b")
    hosts.measure(kiln=20)
    hosts.hand_to("first")
    hosts.file.write_text(LAMPS + "# An edit loads the state again.\n")
    hosts.run(5, 5, 5)
    assert sorted(hosts.sent) == [("hall", "OFF"), ("lamps/kiln", "OFF")]


def test_over_is_repeated_only_if_another_host_sent_it_and_only_once(hosts):
    hosts.hand_to("first")
    hosts.measure(oven=90)
    hosts.measure(oven=20)
    hosts.hand_to("first")
    assert hosts.sent == []

    hosts.hand_to("b")
    hosts.measure(kiln=90, dryer=90)
    hosts.measure(kiln=20, dryer=20)
    hosts.hand_to("first")
    assert sorted(hosts.sent) == [("hall", "OFF"), ("lamps/dryer", "OFF"), ("lamps/kiln", "OFF")]

    hosts.hand_to("b")
    hosts.hand_to("first")
    assert hosts.sent == []


def test_lamp_gets_no_command_from_a_restored_lake(hosts):
    hosts.hand_to("first")
    hosts.measure(oven=90)
    mark_restored(hosts.lake)
    hosts.hand_to("first")
    assert hosts.sent == []


@pytest.mark.parametrize(("value", "command"), [(20, "OFF"), (90, "ON")])
def test_old_command_waits_for_the_broker_and_does_not_undo_a_newer_one(hosts, value, command):
    hosts.hand_to("b")
    hosts.measure(oven=90)
    hosts.measure(oven=20)
    hosts.run(3 * 86_400)

    hosts.is_broker_down = True
    hosts.hand_to("first")
    hosts.measure(oven=value)
    hosts.is_broker_down = False
    hosts.run(600, 600, 1)
    assert sorted(item for item in hosts.sent if item[1] != "event") == [("hall", command), ("lamps/oven", command)]


@pytest.mark.parametrize(("value", "commands"), [(20, [("pump", "off")]), (90, [("pump", "on")])])
def test_control_without_reports_gets_its_value_without_waiting_for_the_next_repeat(hosts, value, commands):
    hosts.file.write_text(PUMP)
    hosts.hand_to("b")
    hosts.measure(oven=90)
    hosts.measure(oven=value)
    hosts.hand_to("first")
    hosts.run(60, 60)
    assert hosts.sent == commands


def test_handover_waits_for_the_last_commit_but_not_for_an_owner_that_hangs(hosts):
    hosts.hand_to("b")
    handover = Handover(hosts.lake, hosts.clock)
    hosts.run(WAIT_MAX_S - 1)
    assert not handover.is_ready()
    hosts.run(1)
    assert handover.is_ready()

    handover = Handover(hosts.lake, hosts.clock)
    hosts.service.close()
    assert handover.is_ready()


def test_new_owner_stays_if_the_old_one_began_its_term_only_during_the_handover(hosts, monkeypatch):
    monkeypatch.setattr(service, "read_ingest_status", lambda *_: build_ingest_status(time.time(), {}))
    stopping = threading.Event()
    releases = []
    ownership = SimpleNamespace(
        claim=lambda: Role.OWNER, release=lambda: releases.append(1), is_standby=False, displaces_owner=True, problem=""
    )
    alarms = process._AlarmProcess(
        RulesFile(hosts.file, SystemClock()),
        hosts.folder,
        hosts.lake,
        ownership,
        StatusFile(None, "alarms"),
        stopping,
        links=AlarmLinks(LakeProbe(hosts.lake.storage)),
        pause=PassPause(stopping, Waiter(), is_woken=False),
    )
    loop = threading.Thread(target=alarms.run)
    loop.start()

    try:
        until(lambda: not Handover(hosts.lake, hosts.clock).is_ready(), what="the new owner's first commit")
        hosts.hand_to("b")
        hosts.service.close()
        until(lambda: not Handover(hosts.lake, hosts.clock).is_ready(), what="the new owner to run again")
    finally:
        stopping.set()
        loop.join()
    assert not releases
