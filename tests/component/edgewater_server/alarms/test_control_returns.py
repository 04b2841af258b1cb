"""Controls of devices that go offline, boot and report only changes, and the limits on repeats and run time."""

from datetime import timedelta

import pyarrow as pa
import pytest

from edgewater.system.clock import read_utc
from edgewater_server.alarms.controls import tables
from edgewater_server.alarms.controls.live_devices import Availability, LiveDevices
from edgewater_server.alarms.controls.transport import SendOutcome
from edgewater_server.alarms.controls.views import describe_control
from lake.commits import open_commits
from lake.tables.schema import READINGS
from stream_jobs.ingest.mappings.writing.quiet_rhythm import BEAT_S, HOLD_S_MAX
from tests.component.edgewater_server.alarms.test_control_loop import DRY, LOW, PUMP, Site
from tests.support.cases import as_extended, extended_except

PLUG = """
[controls.pump]
device = "plug"
mqtt = "cmnd/{device}"
on = "ON"
off = "OFF"
default = "off"
confirm = "power"
"""
PATIENT = 'expires = "1d"\n'
FULL = '[[alarms]]\nname = "full"\ndevice = "tank"\nreading = "level"\nabove = 9\nset = { pump = "off" }\n'
FORCE_ON = DRY.replace('"off"', '"on"')


class PlugSite(Site):
    """The plug announces its availability once it has connected."""

    availability = None
    is_cached = is_unheard = False

    def announce(self, *, ago_s=0):
        """Let the plug return, without a pass."""
        at = read_utc(self.clock) - timedelta(seconds=ago_s)
        self.availability = Availability(True, at, at, is_cached=self.is_cached)

    def store_reports(self, *powers):
        """Store reports that have arrived in one batch, without a pass."""
        self.clock.advance(0.1)
        now = read_utc(self.clock)
        row = {"ts": now, "received_at": now, "device": "plug", "name": "power", "epoch": 2}
        rows = [row | {"seq": seq, "value": power} for seq, power in enumerate(powers)]
        self.lake.write({"readings": pa.Table.from_pylist(rows, READINGS)})

    def crash(self):
        self.clock.advance(30)
        self.start()
        self.run(11, 0)

    def connect(self, power=None):
        self.clock.advance(2)
        self.announce()
        if power is None:
            self.run(0, 0)
        else:
            self.report(power)

    def disconnect(self):
        self.availability = self.availability._replace(is_online=False, since=read_utc(self.clock))
        self.run(0, 0)

    def report(self, power):
        self.measure("plug", "power", power)

    def restart(self, settings=None):
        self.service.close()
        self.start(settings)
        self.run(11, 0)

    def start_running(self, settings, by):
        """Have the pump started by "alarm", "force" or "person", and confirmed."""
        self.start(settings)
        self.connect(0)
        if by == "person":
            self.ask("on")
        else:
            self.measure(*{"alarm": ("tank", "level", 1), "force": ("well", "depth", 0)}[by])
        self.report(1)
        assert (self.sent, self.view.state) == (["on"], "confirmed")
        self.sent.clear()

    def list_causes(self):
        return [key.rpartition(":")[2] for key in self.list_problems()]


@pytest.fixture
def site(tmp_path, monkeypatch):
    with open_commits(str(tmp_path / "lake"), create=True) as lake:
        site = PlugSite(tmp_path, lake)
        monkeypatch.setattr(LiveDevices, "find_availability", lambda _self, _device: site.availability)
        monkeypatch.setattr(LiveDevices, "is_unheard", lambda _self, _device: site.is_unheard)
        yield site


def test_offline_target_waits_at_once_and_is_a_problem_after_two_minutes_across_a_restart(site):
    site.start_running(PLUG + LOW, "alarm")
    site.disconnect()
    assert (site.view.state, site.view.detail) == ("waiting", "the device is offline")

    site.run(60)
    site.restart()
    assert site.list_causes() == []
    site.run(50)
    assert (site.sent, site.list_causes()) == ([], ["offline"])

    site.connect(1)
    site.run(20)
    assert (site.sent, site.view.state, site.view.detail, site.list_causes()) == (["on"], "confirmed", "", [])


def test_device_that_was_confirmed_off_may_be_unplugged_and_gets_off_when_it_returns_silently(site):
    site.start_running(PLUG, "person")
    site.ask("off")
    site.report(0)
    site.disconnect()
    site.run(3600)
    assert (site.sent, site.view.state, site.list_causes()) == (["off"], "waiting", [])

    site.connect()
    assert site.sent == ["off", "off"]
    site.run(10, 0)
    assert site.sent == ["off"] * 3


@pytest.mark.parametrize("is_stopped", [False, True])
def test_boot_state_is_overridden_also_if_the_service_was_stopped_meanwhile(site, is_stopped, caplog):
    site.start_running(PLUG + PATIENT + LOW, "alarm")
    if is_stopped:
        site.service.close()
        site.service.run_once = lambda: None
    site.connect(0)
    if is_stopped:
        site.start()
        site.run(11, 0)
    site.report(1)
    assert (site.sent, site.view.state) == (["on"], "confirmed")
    assert "undoes a press of its button" in describe_control(site.view, read_utc(site.clock))
    assert "control pump of plug got on again" in caplog.text

    site.run(3600)
    assert site.view.detail == ""


def test_boot_state_is_recognized_while_its_rows_are_held(site, caplog):
    site.status = {"hold_s": BEAT_S}
    site.start_running(PLUG + LOW, "alarm")
    site.connect()
    site.run(HOLD_S_MAX - 0.1)
    assert site.sent == []

    site.store_reports(0)
    site.run(0, 0, 1, 1)
    assert (site.sent, site.list_causes()) == (["on"], [])
    site.report(1)
    assert (site.sent, site.view.state) == (["on"], "confirmed")
    assert "control pump of plug got on again" in caplog.text


def test_off_holds_after_a_boot_into_on(site):
    site.start_running(PLUG, "person")
    site.ask("off")
    site.report(0)
    site.connect(1)
    assert site.sent == ["off", "off"]


def test_boot_ends_a_persons_on_with_a_problem_for_an_hour(site):
    site.start_running(PLUG + 'repeat = "1m"\n', "person")
    site.disconnect()
    site.run(61)
    site.connect(0)
    site.report(0)
    site.restart()
    assert (set(site.sent), site.view.source, site.list_causes()) == ({"off"}, "default", ["on-ended"])

    site.run(3600)
    assert site.list_causes() == []


def test_earlier_change_at_the_device_stays_after_a_boot(site):
    site.start_running(PLUG + LOW, "alarm")
    site.report(0)
    site.disconnect()
    site.restart()
    site.connect(0)
    site.run(20, 20)
    assert (site.sent, site.list_causes()) == ([], ["changed"])


def test_silent_return_gets_one_command_and_a_later_press_stays(site):
    site.start_running(PLUG + PATIENT + LOW, "alarm")
    site.connect()
    site.restart()
    site.run(580)
    assert (site.sent, site.view.state, site.list_causes()) == (["on"], "waiting", [])
    site.run(10)
    assert site.list_causes() == ["unreported"]

    site.report(0)
    site.run(60, 60)
    assert (site.sent, site.list_causes()) == (["on"], ["changed"])


def test_press_right_after_a_reconnection_stays(site):
    site.start_running(PLUG + LOW, "alarm")
    site.connect(1)
    site.report(0)
    site.run(6, 30)
    assert (site.sent, site.list_causes()) == (["on"], ["changed"])


def test_lost_command_for_a_boot_is_not_retried_and_becomes_a_problem(site):
    site.start_running(PLUG + LOW, "alarm")
    site.connect(0)
    assert site.view.state == "waiting"
    site.run(60, 61)
    assert (site.sent, site.list_causes()) == (["on"], ["unconfirmed"])


def test_refused_command_for_a_return_is_tried_again(site):
    site.start_running(PLUG + LOW, "alarm")
    site.outcome = SendOutcome.REFUSED
    site.connect(0)
    site.outcome = SendOutcome.DONE
    site.run(30, 0, 30, 30)
    assert site.sent == ["on", "on"]


@pytest.mark.parametrize(("is_cached", "sent"), [(False, []), (True, ["on"])])
def test_off_after_a_report_of_on_is_the_button_unless_a_gateway_may_have_cached_that(site, is_cached, sent):
    site.is_cached = is_cached
    site.start_running(PLUG + LOW, "alarm")
    site.clock.advance(5)
    site.announce()
    site.store_reports(1, 0)
    site.run(0, 0, 30)
    assert site.sent == sent


def test_boot_state_that_is_read_before_its_return_is_no_button(site):
    site.start_running(PLUG + LOW, "alarm")
    site.run(5)
    site.report(0)
    site.run(3)
    site.announce(ago_s=2.5)
    site.run(0, 0)
    assert site.sent == ["on"]


def test_press_before_a_return_stays_although_the_workers_store_it_late(site):
    site.start_running(PLUG + LOW, "alarm")
    site.status = {"partitions": {}}
    site.run(5)
    pressed_at = read_utc(site.clock)
    site.connect()
    site.run(20)

    row = {"ts": pressed_at, "received_at": pressed_at, "device": "plug", "name": "power", "value": 0}
    site.lake.write({"readings": pa.Table.from_pylist([row | {"epoch": 2, "seq": 1}], READINGS)})
    site.status = {}
    site.report(0)
    site.run(30)
    assert (site.sent, site.list_causes()) == ([], ["changed"])


def test_crash_is_answered_once_when_the_mapping_is_back(site):
    site.start_running(PLUG + LOW, "alarm")
    site.is_unheard = True
    site.store_reports(1, 0)  # The plug has connected before the mapping, so that its return was not heard.
    site.crash()
    assert site.sent == []

    site.is_unheard = False
    site.run(1, 0, 30, 30)
    assert site.sent == ["on"]


def test_device_without_a_will_gets_retries_after_a_crash(site):
    site.start(PLUG + LOW)
    site.measure("tank", "level", 1)
    site.report(1)
    site.crash()
    site.run(30)
    assert site.sent == ["on"] * 3


@pytest.mark.parametrize("by", ["alarm", "person"])
def test_press_that_arrives_together_with_the_confirmation_stays(site, by):
    site.start(PLUG + LOW)
    site.connect(0)
    if by == "person":
        site.ask("on")
    else:
        site.measure("tank", "level", 1)
    site.store_reports(1, 0)
    site.run(0, 6, 30)
    assert site.sent == ["on"]


def test_press_stays_after_an_off_that_was_never_confirmed(site):
    site.start(PLUG)
    site.connect(0)
    site.ask("off")
    site.ask("on")
    site.report(1)
    site.report(0)
    site.run(6, 30)
    assert (site.sent, site.view.source) == (["off", "on"], "default")


def test_press_stays_if_the_relay_was_on_already_and_has_not_answered(site):
    site.start_running(PLUG + LOW, "alarm")
    site.ask("on")
    site.report(0)
    site.run(6, 30)
    assert (site.sent, site.list_causes()) == (["on"], ["changed"])


def test_late_effect_of_an_on_is_stopped_although_an_old_report_has_confirmed_off(site):
    site.start(PLUG)
    site.connect(0)
    site.ask("on")
    site.ask("off")
    site.report(0)
    site.report(1)
    assert site.sent == ["on", "off", "off"]


@pytest.mark.parametrize("is_confirmed", [False, True], ids=["unconfirmed", "repeated"])
@pytest.mark.parametrize("event", extended_except(["disconnect", "connect", "restart", "crash"], "disconnect", "crash"))
def test_on_that_may_have_arrived_waits_for_a_report_and_off_ends_it(site, event, is_confirmed):
    site.start(PLUG + 'repeat = "1m"\n' * is_confirmed)
    site.connect(0)
    site.ask("on")
    if is_confirmed:
        site.report(1)
    getattr(site, event)()
    site.availability = site.availability._replace(is_online=True)
    site.run(61, 61, 61)
    assert (site.sent, site.view.source) == (["on"], "user")

    site.report(0)
    assert site.sent == ["on", "off"]
    site.report(0)
    assert site.list_causes() == ["on-ended"]


def test_report_that_arrives_while_the_service_is_stopped_confirms_an_on(site):
    site.start(PLUG)
    site.connect(0)
    site.ask("on")
    site.service.close()
    site.store_reports(1)
    site.start()
    site.run(11, 0)
    assert (site.sent, site.view.state) == (["on"], "confirmed")


def test_repeats_of_an_on_resume_once_the_device_reports_on(site):
    site.start_running(PLUG + 'repeat = "1m"\n', "person")
    site.restart()
    site.run(61)
    assert site.sent == []
    site.report(1)
    assert (site.sent, site.view.state) == (["on"], "confirmed")


def test_on_that_was_chosen_for_an_offline_device_is_sent_until_it_is_confirmed(site):
    site.start(PLUG)
    site.connect(0)
    site.disconnect()
    site.ask("on")
    site.restart()
    site.connect(0)
    site.sent.clear()
    site.run(30)
    site.report(1)
    assert (site.sent, site.view.state, site.view.source) == (["on"], "confirmed", "user")


def test_alarm_takes_the_place_of_an_on_at_a_return_so_that_a_later_press_stays(site):
    site.start_running(PLUG + LOW, "person")
    site.measure("tank", "level", 1)
    site.connect()
    assert (site.sent, site.view.source) == (["on"], "alarm")

    site.report(0)
    site.run(30)
    assert (site.sent, site.list_causes()) == (["on"], ["changed"])


@pytest.mark.parametrize("last_report", [0, 1])
def test_fourth_boot_in_ten_minutes_waits_unless_the_device_reports_on(site, last_report):
    site.start_running(PLUG + PATIENT + LOW, "alarm")
    for _ in range(3):
        site.connect(0)
        site.report(1)
    site.connect(last_report)
    site.restart()
    site.run(500)
    assert (site.sent, site.list_causes()) == ((["on"] * 4, []) if last_report else (["on"] * 3, ["restarts"]))

    site.run(100)
    assert site.sent == ["on"] * 4


def test_force_is_sent_after_every_boot(site):
    site.start_running(PLUG + FORCE_ON, "force")
    for _ in range(4):
        site.connect(0)
        site.report(1)
    assert site.sent == ["on"] * 4


@pytest.mark.parametrize("is_restarted", [False, True])
def test_earlier_report_confirms_after_one_command(site, is_restarted):
    site.start_running(PLUG, "person")
    if is_restarted:
        site.restart()
    site.ask("on")
    site.run(4)
    assert site.view.state == "waiting"

    site.run(1, 30)
    assert (site.sent, site.view.state) == (["on"], "confirmed")


@pytest.mark.parametrize("doubt", ["another value", "a return", "no availability"])
def test_earlier_report_does_not_confirm_after(site, doubt):
    site.start_running(PLUG, "person")
    if doubt == "another value":
        site.ask("off")
    elif doubt == "a return":
        site.connect()
    else:
        site.availability = None
    site.ask("on")
    site.run(*[31, 0] * 4)

    assert site.list_causes() == ["unconfirmed"]
    assert site.sent.count("on") > 4


@pytest.mark.parametrize(
    "stall", [{"partitions": {0: {"offset": 0, "end": 5}}}, *as_extended({"partitions": {}}, {"workers_age_s": 1000.0})]
)
def test_repeats_stop_once_the_workers_have_been_behind_for_expires_and_resume(site, stall):
    site.start_running(PLUG + 'repeat = "1m"\nexpires = "5m"\n', "person")
    site.status = stall
    site.run(*[61] * 10)
    assert (site.sent, site.list_causes()) == (["on"] * 4, ["not-repeated"])

    site.status = {}
    site.run(1, 0)
    assert (site.sent, site.list_causes()) == (["on"] * 5, [])


def test_retries_stop_like_repeats_and_force_goes_on(site):
    site.start(PLUG + 'repeat = "1m"\nexpires = "5m"\n' + FORCE_ON)
    site.status = {"partitions": {}}
    site.run(301)
    site.ask("on")
    site.run(61, 0, 61)
    assert site.sent == ["on"]

    site.measure("well", "depth", 0)
    site.run(61, 0, 61)
    assert site.sent == ["on"] * 4


def test_repeats_go_on_while_busy_workers_follow_the_log(site):
    site.start_running(PLUG + 'repeat = "1m"\nexpires = "5m"\n', "person")
    for step in range(10):
        site.status = {"partitions": {0: {"offset": step, "end": step + 1}}}
        site.run(61)
    assert site.sent == ["on"] * 10


def test_set_for_adds_up_across_lapses_restarts_and_edits_until_the_condition_ends(site):
    settings = PUMP + 'set_for = "15m"\n' + LOW
    site.start(settings)
    site.measure("tank", "level", 1)
    site.run(601, 3600)
    site.measure("tank", "level", 1)
    site.restart(settings.replace('"low"', '"lower"'))
    site.measure("tank", "level", 1)
    site.run(250)
    assert (site.view.wanted, site.list_causes()) == ("on", [])

    site.service.close()
    site.clock.advance(60)
    site.start()
    site.run(11, 86_400)
    site.measure("tank", "level", 1)
    assert (site.sent[-1], site.view.source, site.list_causes()) == ("off", "default", ["set-for"])

    site.measure("tank", "level", 5)
    site.measure("tank", "level", 1)
    site.run(500)
    assert (site.sent[-1], site.list_causes()) == ("on", [])


def test_person_resets_set_for_and_force_ignores_it(site):
    site.start(PUMP + 'set_for = "1m"\n' + LOW + FORCE_ON)
    site.measure("tank", "level", 1)
    site.run(60, 0)
    site.measure("well", "depth", 0)
    site.measure("well", "depth", 5)
    assert site.sent == ["on", "off", "on", "off"]

    site.ask("auto")
    site.run(59)
    assert site.sent[4:] == ["on"]


def test_running_against_off_is_a_problem_and_not_said_to_stay_off(site):
    site.start_running(PLUG, "person")
    site.ask("off")
    site.report(0)
    site.report(1)
    assert (site.sent, site.list_causes(), site.list_notices()) == (["off"], ["running"], [])


def test_forced_machine_is_not_said_to_stay_off(site):
    site.start_running(PLUG + FORCE_ON, "force")
    site.ask("off")
    assert site.list_notices() == ["an alarm forces control pump on, although it is Off: plug (by anna)"]


def test_new_set_to_off_stops_what_the_button_has_started_once(site):
    site.start_running(PLUG + FULL, "person")
    site.report(0)
    site.report(1)
    site.measure("tank", "level", 10)
    site.report(0)
    site.report(1)
    assert (site.sent, site.list_causes()) == (["off"], ["changed"])


def test_refusal_names_the_way_out_of_a_force_whose_sensor_has_died(site):
    def refuse():
        request_id = site.submit("on")
        site.run(0, 0)
        return tables.load_request(site.lake.snapshot(), request_id).reason

    site.start(PLUG + DRY)
    site.measure("well", "depth", 0)
    assert refuse() == "an alarm forces this control; try again when it has ended"
    site.run(601)
    assert "remove the alarm's rule" in refuse()

    site.restart(PLUG)
    assert site.ask("on") == "accepted"


def test_unconfirmed_problem_names_a_clock_that_is_behind(site):
    site.start(PLUG)
    site.ask("on")
    site.run(1)
    now = read_utc(site.clock)
    row = {"ts": now - timedelta(seconds=45), "received_at": now, "device": "plug", "name": "power", "value": 1}
    site.lake.write({"readings": pa.Table.from_pylist([row | {"epoch": 1, "seq": 1}], READINGS)})
    site.run(120)
    assert "its reports are dated 45 s before their arrival; set its clock" in site.view.detail
