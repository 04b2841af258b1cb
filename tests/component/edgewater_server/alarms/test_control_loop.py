"""The controls of the real alarm service, with a transport that records what it is given."""

import uuid
from concurrent.futures import Future
from datetime import timedelta

import pyarrow as pa
import pytest

from edgewater.status.services import AlarmsStatus
from edgewater.system.clock import ManualClock, read_utc
from edgewater_server.alarms.controls import tables, target_set
from edgewater_server.alarms.controls.transport import RunResult, SendOutcome, SendResult
from edgewater_server.alarms.controls.views import list_controls
from edgewater_server.alarms.saved_state import mark_restored
from edgewater_server.alarms.service import AlarmService
from lake.commits import open_commits
from lake.devices.erasure import erase_device
from lake.devices.registry import update_registry
from lake.refresh.dropping import drop_table
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.stores.wake_ups import Waiter, WakeUpListener
from lake.tables.schema import READINGS
from stream_jobs.jobs.state_store import StateTakenError
from tests.support.data.lake_rows import readings
from tests.support.fakes.ingest_status import build_ingest_status
from tests.support.fakes.probe_plant import START
from tests.support.wait import DEADLINE_S

PUMP = """
[[calls]]
function = "relay"
safe = true

[controls.pump]
device = "well"
call = "relay"
on = { closed = true }
off = { closed = false }
default = "off"
"""
LOW = '[[alarms]]\nname = "low"\ndevice = "tank"\nreading = "level"\nbelow = 2\nset = { pump = "on" }\n'
DRY = '[[alarms]]\nname = "dry"\ndevice = "well"\nreading = "depth"\nbelow = 1\nforce = { pump = "off" }\n'
PLUGS = '[controls.pump]\ndevice = "plug-*"\nmqtt = "cmnd/{device}"\non = "ON"\noff = "OFF"\nconfirm = "power"\n'


class Site:
    """A lake, a service, and its transport. `sent` has the values in the order of their attempts."""

    def __init__(self, folder, lake):
        self.folder = folder
        self.lake = lake
        self.clock = ManualClock(int(START.timestamp()) * 1_000_000)
        self.sent = []
        self.outcome = SendOutcome.DONE
        self.function_run = "first"
        self.status = {}
        self._seq = 0

    def start_send(self, control, device, value, deadline_s):
        self.sent.append(value)
        reason = "" if self.outcome == SendOutcome.DONE else f"failure {len(self.sent)}"
        return _finished(SendResult(self.outcome, reason, self.function_run if control.call else ""))

    def start_run_check(self, control, device):
        return _finished(RunResult(self.function_run))

    def close(self):
        pass

    def start(self, settings=None):
        if settings is not None:
            (self.folder / "edgewater.toml").write_text(settings)
        self.service = AlarmService(
            self.folder / "edgewater.toml",
            self.folder,
            self.lake,
            clock=self.clock,
            read_status=lambda _: build_ingest_status(self.clock.time_us() / 1e6, {}) | self.status,
            control_transport=self,
        )
        self.run(0)

    def run(self, *steps_s):
        for step_s in steps_s:
            self.clock.advance(step_s)
            self.service.run_once()

    def measure(self, device, name, value):
        self._seq += 1
        self.clock.advance(1)
        now = read_utc(self.clock)
        row = {"ts": now, "received_at": now, "device": device, "epoch": 1, "seq": self._seq, "name": name}
        self.lake.write({"readings": pa.Table.from_pylist([row | {"value": value}], READINGS)})
        self.run(0, 0)

    def submit(self, value, *, age_s=0, outdated=False):
        view, now = self.view, read_utc(self.clock)
        request = tables.ControlRequest(
            id=uuid.uuid4().hex,
            control=view.control,
            device=view.device,
            value=value,
            user="anna",
            revision=view.revision - outdated,
            shown_at=now - timedelta(seconds=age_s),
            made_at=now,
        )
        self.lake.write({tables.CONTROL_REQUESTS: tables.build_request_rows([request])})
        return request.id

    def ask(self, value, **options):
        request_id = self.submit(value, **options)
        assert self.service.has_work()
        self.run(0, 0)
        return tables.load_request(self.lake.snapshot(), request_id).verdict

    @property
    def view(self):
        return list_controls(self.lake.snapshot())[0]

    def list_problems(self):
        status = AlarmsStatus(**self.service.get_status_fields())
        return [problem.key for problem in status.find_problems("alarms")]

    def list_notices(self):
        return [notice["text"] for notice in self.service.get_status_fields()["notices"]]


def _finished(result):
    future = Future()
    future.set_result(result)
    return future


@pytest.fixture
def site(tmp_path):
    with open_commits(str(tmp_path / "lake"), create=True) as lake:
        yield Site(tmp_path, lake)


def test_foreign_table_stops_only_the_controls_until_it_is_dropped(site):
    site.lake.write({tables.CONTROLS: pa.table({"control": ["mine"]})})
    site.start(PUMP + LOW)
    site.measure("tank", "level", 1)
    assert site.service.get_status_fields()["alarms_open"] == 1
    assert (site.sent, site.list_problems()) == ([], ["control:pump:foreign-table"])

    drop_table(site.lake, tables.CONTROLS)
    site.run(0, 0)
    assert (site.sent, site.list_problems()) == (["on"], [])


def test_set_lapses_without_a_fresh_reading_and_the_default_follows_it(site):
    site.start(PUMP + LOW)
    site.measure("tank", "level", 5)
    assert site.sent == []

    site.measure("tank", "level", 1)
    site.run(599)
    assert site.sent == ["on"]

    site.run(2, 0)
    assert (site.sent, site.list_problems()) == (["on", "off"], ["control:pump/well:stale"])


def test_requests_are_judged_and_force_leaves_only_off(site):
    site.start(PUMP + DRY)
    refused = [site.ask("on", age_s=16), site.ask("on", age_s=-3), site.ask("on", outdated=True), site.ask("1")]
    assert (refused, site.sent) == (["refused"] * 4, [])

    assert site.ask("on") == "accepted"
    site.measure("well", "depth", 0)
    assert [site.ask("on"), site.ask("off", outdated=True)] == ["refused", "accepted"]
    site.measure("well", "depth", 3)
    site.run(10_000)

    assert (site.sent, site.view.source) == (["on", "off", "off"], "user")
    assert site.list_notices() == ["control pump stays off until somebody chooses On or Auto: well (by anna)"]


def test_unknown_outcome_is_waited_out_and_retries_are_not_stored(site):
    site.start(PUMP)
    site.outcome = SendOutcome.UNKNOWN
    site.ask("on")
    site.ask("off")
    transaction = site.lake.snapshot().transaction
    site.run(9)
    assert site.sent == ["on"]

    site.run(1, *[10] * 10)
    assert len(site.sent) > 4
    assert (site.lake.snapshot().transaction, site.list_problems()) == (transaction, [])

    site.run(11)
    assert site.list_problems() == ["control:pump/well:unconfirmed"]


def test_calm_control_costs_nothing_until_its_function_restarts(site, monkeypatch):
    site.start(PUMP + LOW)
    site.measure("tank", "level", 1)
    site.run(1, 1)
    transaction = site.lake.snapshot().transaction
    with monkeypatch.context() as patch:
        patch.setattr(InternalSnapshot, "query", None)
        patch.setattr("edgewater_server.alarms.controls.demands.read_latest_arrivals", None)
        site.run(*[20] * 6)
    assert (site.sent, site.lake.snapshot().transaction) == (["on"], transaction)

    site.function_run = "second"
    site.run(30, 0, 0)
    assert site.sent == ["on", "on"]


def test_new_owner_waits_and_resends_only_after_a_crash_and_the_old_one_sends_nothing(site):
    site.start(PUMP + 'repeat = "1m"\n' + LOW)
    site.measure("tank", "level", 1)
    old = site.service
    site.start()
    site.run(9)
    assert (site.sent, site.view.state) == (["on"], "waiting")

    site.run(1, 0)
    site.clock.advance(60)
    with pytest.raises(StateTakenError):
        old.run_once()
    site.service.close()
    site.start(PUMP + LOW)
    site.run(11, 0)
    assert (site.sent, site.view.state) == (["on", "on"], "confirmed")


@pytest.mark.parametrize("has_crashed", [False, True])
def test_persons_on_is_confirmed_by_the_same_run_and_ended_by_a_new_one(site, has_crashed):
    site.start(PUMP)
    site.ask("on")
    site.start()
    site.run(11, 0)
    assert (site.sent, site.view.state) == (["on"], "confirmed")

    site.function_run = "second"
    if has_crashed:
        site.start()
    site.run(30, 0, 0)
    assert (site.sent, site.list_problems()) == (["on", "off"], ["control:pump/well:on-ended"])


@pytest.mark.parametrize(
    ("outcome", "run", "value"),
    [
        (SendOutcome.UNKNOWN, "first", "on"),
        (SendOutcome.UNKNOWN, "second", "off"),
        (SendOutcome.REFUSED, "second", "on"),
    ],
)
def test_persons_on_is_retried_only_if_no_earlier_run_can_have_got_it(site, outcome, run, value):
    site.start(PUMP)
    site.outcome = outcome
    site.ask("on")
    site.outcome, site.function_run = SendOutcome.DONE, run
    site.run(11, 0, 0)
    assert (site.sent, site.view.state == "confirmed") == (["on", value], value == "on")


def test_same_run_does_not_confirm_an_on_whose_responses_were_all_lost(site):
    site.start(PUMP)
    site.outcome = SendOutcome.UNKNOWN
    site.ask("on")
    site.run(11, 0, 0)
    site.start()
    site.run(11, 0)
    assert site.sent == ["on", "on", "off"]


def test_new_run_that_reports_off_gets_an_alarms_value_once(site):
    site.start(PUMP + 'confirm = "closed"\n' + LOW)
    site.measure("tank", "level", 1)
    site.measure("well", "closed", 1)
    site.function_run = "second"
    site.measure("well", "closed", 0)
    site.run(0, 30, 30)
    assert (site.sent, site.view.state) == (["on", "on"], "waiting")


def test_change_at_the_device_ends_a_persons_value_and_is_not_undone(site):
    site.start(PUMP + 'confirm = "closed"\n')
    site.ask("on")
    site.measure("well", "closed", 1)
    assert site.view.state == "confirmed"

    site.measure("well", "closed", 0)
    site.measure("well", "closed", 1)
    site.run(60, 60)
    assert (site.sent, site.view.wanted, site.view.reported, site.view.state) == (["on"], "off", "on", "changed")


def test_report_confirms_after_a_lost_response_and_a_step_back_of_the_clock(site):
    site.start(PUMP + 'confirm = "closed"\n')
    site.measure("well", "closed", 0)
    site.clock.jump(-3600)
    site.outcome = SendOutcome.UNKNOWN
    site.ask("on")
    site.measure("well", "closed", 1)
    site.run(130)

    assert (site.sent, site.view.state, site.list_problems()) == (["on"], "confirmed", [])


def test_edit_that_ends_a_force_pauses_until_auto(site):
    site.start(PUMP + LOW + DRY)
    site.measure("well", "depth", 0)
    site.measure("tank", "level", 1)
    site.start(PUMP + LOW + DRY.replace("below = 1", "below = -1"))
    site.run(11)
    assert (site.sent, site.list_problems()) == (["off"], ["control:pump/well:paused"])

    site.ask("auto")
    assert site.sent == ["off", "on"]


def test_restore_voids_requests_and_values(site):
    site.start(PUMP)
    site.ask("on")
    request_id = site.submit("off")
    mark_restored(site.lake)
    site.start()
    site.run(11)

    assert tables.load_request(site.lake.snapshot(), request_id).verdict == "refused"
    assert (site.sent, site.view.state, site.view.wanted) == (["on"], "paused", None)
    assert "may still be running" in site.view.detail


def test_pattern_follows_devices_up_to_its_limit(site, monkeypatch):
    monkeypatch.setattr(target_set, "TARGETS_MAX", 2)
    site.start(PLUGS)
    update_registry(site.lake, {f"plug-{n}": {"site": "a"} for n in "123"}, read_utc(site.clock))
    site.run(1)
    assert site.list_problems() == ["control:pump:too-many"]

    site.ask("on")
    update_registry(site.lake, {"plug-1": {"expected": "retired"}}, read_utc(site.clock))
    site.run(1)
    assert "the former actuator stays as it is, and was last wanted on" in site.list_notices()[0]

    erase_device(site.lake, "plug-2", site.clock)
    site.run(1, 1)
    assert [view.device for view in list_controls(site.lake.snapshot())] == ["plug-3"]


def test_request_and_reading_wake_the_service(site):
    site.start(PUMP + LOW)
    waiter = Waiter()
    waiter.watch(site.service.list_input_tables())
    with WakeUpListener(site.lake.storage) as listener:
        listener.add(waiter)
        site.submit("on")
        assert waiter.wait(DEADLINE_S)

        site.lake.write({"readings": readings(1)})
        assert waiter.wait(DEADLINE_S)


def test_service_has_an_attempt_until_it_has_collected_the_result_of_a_command(site):
    site.start(PUMP)
    site.run(60, 0, 0)
    site.submit("on")
    site.run(0)
    assert site.sent[-1] == "on"
    assert site.service.has_attempts()

    site.run(0, 0)
    assert not site.service.has_attempts()


def test_reported_since_moves_only_with_another_value(site):
    site.start(PUMP + 'confirm = "closed"\n')
    site.ask("off")
    site.measure("well", "closed", 0.0)
    since = site.view.reported_at
    assert since is not None

    site.run(60)
    site.ask("off")
    site.measure("well", "closed", 0.0)
    assert (site.view.state, site.view.reported_at) == ("confirmed", since)

    site.start()
    site.run(60, 0)
    site.measure("well", "closed", 0.0)
    assert (site.view.state, site.view.reported_at) == ("confirmed", since)

    site.measure("well", "closed", 1.0)
    site.run(5, 0)
    assert site.view.reported_at > since
