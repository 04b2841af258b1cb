"""A control's state stays with its actuator through edits. The real alarm service sends to relays that remember."""

import uuid

import pytest
from msgspec.structs import replace

from edgewater.settings.toml_file import TomlFile
from edgewater.system.clock import read_utc
from edgewater_server.alarms.controls import tables
from edgewater_server.alarms.controls.views import list_controls
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.operations.check.alarms import _describe_abandoned_targets
from lake.commits import open_commits
from lake.devices.registry import update_registry
from tests.component.edgewater_server.alarms.test_control_loop import Site

GRANT = '[[calls]]\nfunction = "relay*"\nsafe = true\n'


def format_settings(*, device="well", own_addresses=False, **relays):
    """Return a control for each relay number, by name, and a rule that starts them all."""
    text = GRANT
    for name, relay in relays.items():
        text += f'[controls.{name}]\ndevice = "{device}"\ncall = "relay{relay if own_addresses else ""}"\n'
        text += f"on = {{ relay = {relay}, closed = true }}\noff = {{ relay = {relay}, closed = false }}\n"
        text += 'default = "off"\nexpires = "1d"\nset_for = "10h"\n'
    text += '[[alarms]]\nname = "low"\ndevice = "well"\nreading = "level"\nbelow = 2\n'
    actions = ", ".join(f'{name} = "on"' for name in relays)
    return text + (f"set = {{ {actions} }}\n" if relays else 'to = "log"\n[to.log]\nfile = "alarms.log"\n')


class Well(Site):
    """`commands` has each relay's number and value, in the order of their attempts."""

    def __init__(self, folder, lake):
        super().__init__(folder, lake)
        self.commands = []
        self.is_restarted = False

    def start_send(self, control, device, value, deadline_s):
        self.commands.append((control.on["relay"], value))
        return super().start_send(control, device, value, deadline_s)

    def edit(self, **settings):
        """Save the settings, and return the commands that follow."""
        self.commands = []
        (self.folder / "edgewater.toml").write_text(format_settings(**settings))
        if self.is_restarted:
            self.service.close()
            self.start()
        self.run(3, 3, 11, 0)
        return self.commands

    def choose(self, name, value, revision=None):
        now = read_utc(self.clock)
        request = tables.ControlRequest(
            id=uuid.uuid4().hex,
            control=name,
            device="well",
            value=value,
            user="anna",
            revision=self.views[name].revision if revision is None else revision,
            shown_at=now,
            made_at=now,
        )
        self.lake.write({tables.CONTROL_REQUESTS: tables.build_request_rows([request])})
        self.run(0, 0)
        return tables.load_request(self.lake.snapshot(), request.id).verdict

    def start_with_first_off(self, **settings):
        """Let the alarm start all relays, and switch off the control `a`."""
        self.start(format_settings(**settings))
        self.measure("well", "level", 1)
        self.choose("a", "off")

    @property
    def views(self):
        return {view.control: view for view in list_controls(self.lake.snapshot())}

    def summarize(self):
        return {name: "paused" if view.state == "paused" else view.wanted for name, view in self.views.items()}


@pytest.fixture
def well(tmp_path):
    with open_commits(str(tmp_path / "lake"), create=True) as lake:
        yield Well(tmp_path, lake)


@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.parametrize(
    "shape", [{}, pytest.param({"own_addresses": True}, marks=pytest.mark.extended), {"device": "w*"}], ids=str
)
def test_renames_and_swaps_keep_each_relays_state_and_send_nothing(well, shape, is_restarted):
    well.is_restarted = is_restarted
    well.start_with_first_off(a=1, b=2, **shape)

    assert well.edit(b=1, a=2, **shape) == []
    assert well.summarize() == {"b": "off", "a": "on"}
    assert well.edit(c=1, b=2, **shape) == []
    assert well.summarize() == {"c": "off", "b": "on"}
    assert well.list_notices() == ["control c stays off until somebody chooses On or Auto: well (by anna)"]


def test_request_from_before_a_swap_does_not_start_the_other_relay(well):
    well.start_with_first_off(a=1, b=2)
    well.choose("b", "off")
    revision = well.views["b"].revision
    assert revision == well.views["a"].revision
    well.edit(b=1, a=2)
    assert well.choose("b", "on", revision) == "refused"


@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.parametrize("device", ["well", "w*"])
def test_rename_in_two_saves_keeps_off_and_does_not_bring_back_a_persons_on(well, device, is_restarted):
    well.is_restarted = is_restarted
    well.start_with_first_off(a=1, b=2, device=device)
    well.choose("b", "on")
    assert sorted(well.edit()) == [(1, "off"), (2, "off")]
    well.measure("well", "level", 5)

    assert sorted(well.edit(c=1, d=2, device=device)) == [(1, "off"), (2, "off")]
    assert [well.views[name].source for name in "cd"] == ["user", "default"]
    assert not any("former actuator" in notice for notice in well.list_notices())


def test_control_that_returns_much_later_keeps_only_off_and_its_run_time(well):
    well.start_with_first_off(a=1, b=2, c=3)
    well.run(9 * 3600)
    well.choose("b", "on")
    well.edit()
    well.run(3601)

    assert sorted(well.edit(d=1, e=2, f=3)) == [(1, "off"), (2, "on"), (3, "on")]
    well.run(3600, 0)
    assert [well.views[name].source for name in "def"] == ["user", "alarm", "default"]
    assert well.list_problems() == ["control:f/well:set-for"]


@pytest.mark.parametrize("own_addresses", [False, True])
@pytest.mark.parametrize(
    "steps",
    [
        [{"b": 2}, {"a": 2}, {"a": 2, "b": 1}],
        pytest.param([{"a": 2, "b": 2}, {"a": 2, "b": 1}], marks=pytest.mark.extended),
        pytest.param([{"a": 1, "b": 1}, {"a": 2, "b": 1}], marks=pytest.mark.extended),
        [{"a": 1, "b": 2, "copy": 1}, {"b": 2, "copy": 1}],
        [{"b": 2, "c": 1, "d": 1}],
    ],
    ids=str,
)
def test_no_order_of_edits_starts_the_relay_that_is_off(well, steps, own_addresses):
    well.is_restarted = own_addresses
    well.start_with_first_off(a=1, b=2, own_addresses=own_addresses)
    for relays in steps:
        assert (1, "on") not in well.edit(**relays, own_addresses=own_addresses)


def test_rename_with_another_message_pauses_only_if_a_candidate_was_off(well):
    well.start_with_first_off(a=1, b=2)
    assert well.edit(a=1, c=3) == [(3, "on")]

    assert well.edit(d=4, c=3) == []
    assert well.list_problems() == ["control:d/well:paused"]
    well.choose("d", "auto")
    assert well.edit(e=4, c=3) == []
    assert well.summarize() == {"c": "on", "e": "on"}


@pytest.mark.parametrize("device", ["well", pytest.param("w*", marks=pytest.mark.extended)])
def test_new_controls_with_other_addresses_are_paused_once_for_a_lost_off(well, device):
    shape = {"own_addresses": True, "device": device}
    well.start_with_first_off(a=1, **shape)
    assert well.edit(b=2, c=3, **shape) == []
    assert well.summarize() == {"b": "paused", "c": "paused"}

    well.choose("b", "auto")
    well.is_restarted = True
    assert well.edit(b=2, c=3, d=4, **shape) == [(4, "on")]


def test_new_control_is_paused_if_the_lost_one_was_past_set_for(well):
    well.start(format_settings(a=1, own_addresses=True))
    well.measure("well", "level", 1)
    well.run(10 * 3600, 0)
    well.is_restarted = True
    assert well.edit(b=2, own_addresses=True) == []
    assert well.summarize() == {"b": "paused"}


def test_control_that_already_runs_is_not_paused_for_an_off_that_an_earlier_release_lost(well):
    well.start(format_settings(b=2, own_addresses=True))
    well.measure("well", "level", 1)
    lost = tables.TargetRecord(control="a", device="well", state=tables.State.REMOVED, hand="off", address="other")
    well.lake.write({tables.CONTROLS: tables.build_control_rows([lost], read_utc(well.clock))})
    well.is_restarted = True
    assert well.edit(b=2, own_addresses=True) == []
    assert well.summarize() == {"b": "on"}


def test_off_is_kept_through_a_rename_while_the_device_is_retired(well):
    well.start_with_first_off(a=1, b=2)
    update_registry(well.lake, {"well": {"expected": "retired"}}, read_utc(well.clock))
    well.edit(b=1, a=2)
    update_registry(well.lake, {"well": {"expected": ""}}, read_utc(well.clock))
    well.run(1)
    well.measure("well", "level", 1)
    assert well.summarize() == {"a": "on", "b": "off"}


def test_off_that_an_earlier_release_removed_without_digests_pauses_a_new_name(well):
    removed = tables.TargetRecord(control="a", device="well", state=tables.State.REMOVED, hand="off", user="anna")
    rows = [removed, replace(removed, device="other", control="b")]
    well.lake.write({tables.CONTROLS: tables.build_control_rows(rows, read_utc(well.clock))})
    well.clock.advance(1)
    well.start(format_settings(b=1))
    well.measure("well", "level", 1)
    assert (well.commands, well.summarize()) == ([], {"b": "paused"})


def test_check_warns_of_a_removed_control_but_not_of_a_renamed_one(well):
    well.start_with_first_off(a=1, b=2)
    file = well.folder / "next.toml"
    file.write_text(format_settings(c=1))
    well.service.close()
    (warning,) = _describe_abandoned_targets(TomlFile.read(file), AlarmConfig(file), str(well.folder / "lake"))
    assert "control b on well" in warning
    assert "will get off" in warning
