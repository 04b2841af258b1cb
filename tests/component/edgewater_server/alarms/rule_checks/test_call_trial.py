"""`alarms try` asks the devices whether they have the function of a receiver or a control."""

import json
from pathlib import Path

import pytest

from edgewater.cli.main import main
from edgewater_server.alarms.rule_checks import call_trial
from lake.commits import open_commits
from tests.component.edgewater_server.alarms import test_call_attempts
from tests.component.edgewater_server.alarms.test_call_attempts import SETTINGS, Handler, write_reading

gateway = test_call_attempts.gateway

CONTROL = '[controls.flow]\ndevice = "{}"\ncall = "valve/set"\non = {{ open = 1 }}\noff = {{ open = 0 }}\n'


@pytest.fixture
def served(gateway, monkeypatch):
    """Provide the set of the devices that have the function."""
    devices = set()

    def respond(handler):
        device = handler.path.removeprefix("/runs/").removesuffix("/valve")
        if device in devices:
            handler._respond((200, {"Edgewater-Outcome": "done", "Edgewater-Run": "1"}, "{}"))
        else:
            handler._respond((503, {"Edgewater-Outcome": "refused"}, json.dumps({"error": "it serves vlave"})))

    monkeypatch.setattr(Handler, "do_GET", respond)
    yield devices
    assert gateway.calls == []


@pytest.mark.parametrize("name", ["gas", "flow"])
def test_named_device_must_have_the_function(served, name, capsys):
    Path("edgewater.toml").write_text(SETTINGS.replace("start =", 'device = "a"\nstart =') + CONTROL.format("a"))
    assert main(["alarms", "try", name, "--dir", "."]) == 1
    assert "a cannot be called: it serves vlave" in capsys.readouterr().err

    served.add("a")
    assert main(["alarms", "try", name, "--dir", "."]) == 0
    assert "a has the function valve\n" in capsys.readouterr().out


@pytest.mark.parametrize("name", ["gas", "flow"])
def test_one_of_the_devices_that_could_be_called_must_have_the_function(served, name, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(call_trial, "DEVICES_MAX", 2)
    Path("edgewater.toml").write_text(SETTINGS + CONTROL.format("boiler-*"))
    assert main(["alarms", "try", name, "--dir", "."]) == 0
    assert "no device was asked" in capsys.readouterr().out

    with open_commits(tmp_path / "lake", create=True) as lake:
        write_reading(lake, 1, 20, device="attic", name="humidity")
        for device in ("boiler-1", "boiler-1~probe", "boiler-2", "boiler-3"):
            write_reading(lake, 1, 20, device=device)
    served.add("attic")
    assert main(["alarms", "try", name, "--dir", "."]) == 1

    served.add("boiler-2")
    assert main(["alarms", "try", name, "--dir", "."]) == 0
    assert capsys.readouterr().out.splitlines()[:3] == [
        "boiler-1 cannot be called: it serves vlave",
        "boiler-2 has the function valve",
        "1 more device was not asked",
    ]
