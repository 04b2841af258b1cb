"""Test rules with `set` and `force` against a lake: in the service, and in the commands that check them."""

from datetime import UTC, datetime
from pathlib import Path

import pytest

from edgewater.cli.main import main
from edgewater_server.alarms.controls.tables import Source, State, TargetRecord, build_control_rows
from edgewater_server.operations.check.alarms import check_alarms
from lake.devices.registry import update_registry
from lake.tables.own_tables import CONTROLS
from tests.component.edgewater_server.alarms.test_service import AlarmSetup, readings

RULE = '[[alarms]]\nname = "hot"\nsite = "north"\nreading = "temperature"\nabove = 80\nends_below = 70\nto = "me"\n'
SET = """\
set = { fan = "on" }
[controls.fan]
device = "roof"
call = "relay"
on = { closed = true }
off = { closed = false }
default = "off"
"""


def start(folder: Path, text: str) -> AlarmSetup:
    setup = AlarmSetup(folder, text)
    update_registry(setup.lake, {"gw": {"site": "north"}}, datetime.now(UTC))
    setup.lake.write({"readings": readings(95, 95, device="gw~boiler")})
    return setup


def test_adding_set_keeps_the_open_alarm_of_a_child_with_its_gateways_site(tmp_path: Path) -> None:
    setup = start(tmp_path, RULE)
    setup.process.run_once()
    assert len(setup.texts()) == 1

    setup.file.write_text(setup.file.read_text().replace(RULE, RULE + SET))
    setup.process.run_once()
    assert setup.process.rules.alarms["hot"].sets
    setup.start_service().run_once()
    assert len(setup.texts()) == 1
    assert setup.lake.snapshot().query("SELECT state FROM edgewater_alarms").dicts() == [{"state": "raised"}]


def test_commands_accept_a_rule_without_receivers_and_switch_nothing(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    setup = start(tmp_path, RULE.replace('to = "me"\n', "") + SET)
    options = ["--config", str(setup.file), "--dir", str(tmp_path)]
    assert main(["alarms", "check", *options]) == 0
    output = capsys.readouterr()
    assert "notifies nobody\n    sets fan to on\n  control fan on roof uses relay\n" in output.out
    assert "changes no control for some devices: 1 matches only through its gateway" in output.err

    assert main(["alarms", "test", *options]) == 0
    assert "hot: 1 time, 1 still open" in capsys.readouterr().out
    assert main(["alarms", "try", "fan", *options]) != 0
    assert "fan is a control, and was not changed" in capsys.readouterr().err
    assert CONTROLS not in setup.lake.snapshot().tables


def test_check_warns_that_the_actuator_of_an_active_control_is_left_behind(tmp_path: Path) -> None:
    setup = start(tmp_path, RULE + "inherit = true\n" + SET)
    targets = [
        TargetRecord(control="fan", device="roof", wanted="on", source=Source.ALARM),
        TargetRecord(control="fan", device="shed", wanted="on", source=Source.USER),
        TargetRecord(control="idle", device="shed", wanted="off", source=Source.DEFAULT),
        TargetRecord(control="gone", device="shed", wanted="on", source=Source.USER, state=State.REMOVED),
    ]
    setup.lake.write({CONTROLS: build_control_rows(targets, datetime.now(UTC))})
    (warning,) = check_alarms(setup.file, tmp_path, str(tmp_path / "lake"), ()).warnings
    assert "control fan on shed is wanted on but is no longer in the settings" in warning
