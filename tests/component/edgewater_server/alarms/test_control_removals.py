"""Removing a control sends off if that is its default, and no edit starts a machine that was held back."""

import pytest

from edgewater.system.clock import read_utc
from edgewater_server.alarms.controls.transport import SendOutcome
from lake.commits import open_commits
from lake.devices.registry import update_registry
from tests.component.edgewater_server.alarms.test_control_loop import DRY, LOW, PUMP, Site

NO_CONTROLS = '[[calls]]\nfunction = "relay"\nsafe = true\n'
_PLUG = '[controls.pump]\ndevice = "well"\nmqtt = "cmnd/well"\non = "ON"\noff = "OFF"\ndefault = "off"\n'
PLUG = _PLUG + 'repeat = "1h"\n'
REPORTING = _PLUG + 'confirm = "power"\n'


class EditedSite(Site):
    def edit(self, settings, *, is_stopped=False):
        """Save the settings, and return the values that are sent in the next minutes."""
        self.sent = []
        (self.folder / "edgewater.toml").write_text(settings)
        if is_stopped:
            self.service.close()
            self.start()
        self.run(3, 3, 11, 0, 60, 60)
        return self.sent

    def start_pump(self, settings):
        self.start(settings + LOW)
        self.measure("tank", "level", 1)
        assert self.sent == ["on"]


@pytest.fixture
def site(tmp_path):
    with open_commits(str(tmp_path / "lake"), create=True) as lake:
        yield EditedSite(tmp_path, lake)


@pytest.mark.parametrize(("control", "is_stopped"), [(PUMP, True), (REPORTING, False)], ids=["stopped", "running"])
def test_removal_sends_off_once(site, control, is_stopped):
    site.start_pump(control)
    assert site.edit(NO_CONTROLS, is_stopped=is_stopped) == ["off"]
    assert site.list_notices() == []
    assert site.edit(NO_CONTROLS, is_stopped=True) == []
    assert site.edit(control + LOW)[0] == "on"


def test_off_that_fails_is_not_retried_and_leaves_a_warning(site):
    site.start_pump(PUMP)
    site.outcome = SendOutcome.UNKNOWN
    assert site.edit(NO_CONTROLS) == ["off"]
    assert site.list_notices() == ["control pump of well was removed, and its off may not have arrived: failure 1"]


def test_off_waits_for_the_deadline_of_an_on_that_may_still_arrive(site):
    site.outcome = SendOutcome.UNKNOWN
    site.start_pump(PUMP)
    (site.folder / "edgewater.toml").write_text(NO_CONTROLS)
    site.run(3, 3)
    assert site.sent == ["on"]
    site.run(5)
    assert site.sent == ["on", "off"]


@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param(PLUG.replace('default = "off"\n', ""), NO_CONTROLS, id="no default"),
        pytest.param(PLUG, PLUG.replace("pump", "fan").replace("cmnd", "fan"), id="gained control"),
        pytest.param(PLUG, PLUG.replace('"well"', '"shed"'), id="same topic for another device"),
    ],
)
def test_other_removals_only_warn(site, before, after):
    site.start(before)
    site.ask("on")
    assert site.edit(after) == []
    assert "was last wanted on" in site.list_notices()[0]


def test_removal_does_not_stop_a_forced_machine(site):
    site.start(PUMP + DRY.replace('"off"', '"on"'))
    site.measure("well", "depth", 0)
    assert site.edit(NO_CONTROLS) == []
    assert "stays as it is, and was last wanted on" in site.list_notices()[0]


def test_neither_a_retirement_nor_the_removal_of_an_unused_control_sends_off(site):
    site.start(PUMP)
    assert site.edit(NO_CONTROLS) == []

    site.edit(PUMP)
    site.ask("on")
    update_registry(site.lake, {"well": {"expected": "retired"}}, read_utc(site.clock))
    site.run(1, 11)
    assert site.sent == ["on"]


def test_no_edit_undoes_a_stop_at_the_device(site):
    site.start_pump(REPORTING)
    site.measure("well", "power", 1)
    site.measure("well", "power", 0)
    assert site.edit(REPORTING.replace('"ON"', '"1"') + LOW) == []
    assert site.edit(NO_CONTROLS) == ["off"]
    assert site.edit(REPORTING.replace('"ON"', '"1"') + LOW) == []
    assert site.edit(REPORTING.replace("cmnd", "other") + LOW) == []
    assert site.view.state == "paused"


def test_other_messages_resend_an_alarms_value_but_not_a_persons_on(site):
    site.start_pump(PLUG)
    assert site.edit(PLUG.replace('"ON"', '"1"') + LOW) == ["on"]

    site.edit(REPORTING + LOW.replace("below = 2", "below = 0"))
    site.ask("on")
    site.measure("well", "power", 1)
    assert site.edit(REPORTING.replace('"ON"', '"1"') + LOW.replace("below = 2", "below = 0")) == []
    assert site.view.state == "waiting"
    site.measure("well", "power", 1)
    assert (site.sent, site.view.state, site.view.wanted) == ([], "confirmed", "on")


def test_longer_set_for_does_not_start_a_machine_that_has_used_up_the_earlier_one(site):
    site.start_pump(PUMP + 'set_for = "1m"\n')
    site.run(60, 0)
    assert site.edit(PUMP + 'set_for = "1h"\n' + LOW) == []
    assert "before an edit" in site.view.detail
    site.ask("auto")
    assert site.sent == ["on"]
