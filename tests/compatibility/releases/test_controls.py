"""A release's controls continue, and its panels Controls, Map and Table show. See `write_controls_sample.py`."""

import json
import re
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import httpx2
import pytest

from edgewater_server.alarms.controls.target_set import TargetSet
from edgewater_server.alarms.definition.config import AlarmConfig
from lake.commits import open_commits
from tests.compatibility.releases.release_commands import query
from tests.compatibility.releases.samples import list_stack_cases, releases_with, running_up, unpacked
from tests.compatibility.releases.write_controls_sample import (
    CONTROLS_UP,
    DATA,
    REQUESTS,
    SETTINGS_WITH_SPARE,
    connect_plugs,
    publish_tank,
)
from tests.support import forked
from tests.support.processes import Product, edgewater
from tests.support.wait import DEADLINE_S, until

RELEASED_REQUESTS = [
    ["mixer", "mixer", "off", "anna", "accepted"],
    ["spare", "spare", "off", "anna", "accepted"],
    ["lamp", "lamp", "on", "anna", "accepted"],
    ["heater", "heater", "on", "anna", "accepted"],
    ["valve", "well", "37.5", "anna", "accepted"],
    ["drain", "drain", "on", "anna", "refused"],
]


@pytest.fixture(params=releases_with("controls.tar.xz"), ids=lambda release: release.name, autouse=True)
def in_sample(request, tmp_path, monkeypatch):
    monkeypatch.chdir(unpacked(request.param, "controls", tmp_path))


def run_controls(*words):
    result = forked.run(edgewater("controls", *words), cwd=Path.cwd())
    assert result.returncode == 0, result.stderr
    return result.stdout


def list_controls():
    return json.loads(run_controls("--json"))


def summarize_controls():
    return {view["control"]: (view["state"], view["wanted"], view["source"]) for view in list_controls()}


def wait_for_controls(expected):
    try:
        until(lambda: expected.items() <= summarize_controls().items(), what=f"the controls {expected}", poll_s=0.5)
    except AssertionError as error:
        raise AssertionError(f"{error}\nthey are {summarize_controls()}") from None


def test_controls_and_requests_show_as_they_did_in_the_release():
    assert summarize_controls() == {
        "drain": ("paused", None, ""),
        "heater": ("confirmed", "on", "user"),
        "lamp": ("confirmed", "on", "user"),
        "mixer": ("confirmed", "off", "user"),
        "pump": ("confirmed", "on", "alarm"),
        "valve": ("confirmed", 37.5, "user"),
    }
    for old, new in zip(json.loads(Path("controls.json").read_bytes()), list_controls(), strict=True):
        assert old.items() <= new.items()
    assert query(REQUESTS) == RELEASED_REQUESTS


def test_stored_controls_keep_their_state_when_each_takes_the_name_of_another():
    controls = AlarmConfig(Path("edgewater.toml")).controls
    names = sorted(controls)
    new_names = dict(zip(names, [*names[1:], names[0]], strict=True))
    targets = TargetSet(lambda *_: None)
    with open_commits(DATA / "lake") as lake:
        records = [record for record in targets.load(lake.snapshot()) if record.control in controls]
    expected = {(new_names[item.control], item.device): (item.hand, item.pause, item.is_settled) for item in records}

    targets.set_controls({new: replace(controls[old], name=new) for old, new in new_names.items()}, lambda _: {}, 1e9)
    assert len(expected) == 6
    assert expected == {
        key: (target.record.hand, target.record.pause, target.record.is_settled)
        for key, target in targets.active.items()
    }


@pytest.mark.parametrize("in_sample", list_stack_cases("controls.tar.xz"), indirect=True)
def test_only_the_pump_follows_the_alarm_until_a_person_releases_the_others():
    # These plugs have no will, so after the crash each wanted value is sent again, except for a person's On.
    with running_up(*CONTROLS_UP), connect_plugs() as commands:
        Path("edgewater.toml").write_text(SETTINGS_WITH_SPARE)
        publish_tank("level", 1.5)
        wait_for_controls(
            {
                "drain": ("paused", None, ""),
                "heater": ("confirmed", "off", "default"),  # Its two hours have passed.
                "lamp": ("waiting", "on", "user"),
                "mixer": ("confirmed", "off", "user"),
                "pump": ("confirmed", "on", "alarm"),
                "spare": ("confirmed", "off", "user"),
                "valve": ("confirmed", 37.5, "user"),
            }
        )
        assert Path("valve.txt").read_text() == "37.5"
        assert commands.pop("pump")[-1] == "ON"
        received = {name: set(values) for name, values in commands.items()}
        assert received == {"heater": {"OFF"}, "mixer": {"OFF"}, "spare": {"OFF"}}

        released = ("drain", "mixer", "spare")
        for name in released:
            run_controls("set", name, "auto")
        wait_for_controls(dict.fromkeys(released, ("confirmed", "on", "alarm")))
        assert [commands[name][-1] for name in released] == ["ON"] * 3

    assert query(REQUESTS)[: -len(released)] == RELEASED_REQUESTS


@pytest.mark.parametrize("in_sample", list_stack_cases("controls.tar.xz"), indirect=True)
def test_panels_show_their_controls_the_track_and_the_rows_of_the_job(tmp_path):
    start_s = datetime(2025, 1, 14, tzinfo=UTC).timestamp()
    day = {"from": start_s, "to": start_s + 86_400}
    panels = {}
    with Product(tmp_path, "console", edgewater("console", "--dir", DATA.resolve(), "--port", "0")) as console:
        url = until(lambda: re.search(r"http://127\.0\.0\.1:\d+", console.tail()), what="the console's address")[0]
        with httpx2.Client(base_url=url, timeout=DEADLINE_S, trust_env=False) as client:
            for dashboard in client.get("/api/dashboards").json()["dashboards"]:
                data = client.get("/api/dashboard-data", params={"id": dashboard["id"], **day}).json()
                panels[dashboard["name"]] = data["panels"]

    (controls,), (map_panel, table) = panels["Well"], panels["Vans"]
    assert [(target["control"], target["device"]) for target in controls["targets"]] == [
        ("pump", "pump"),
        ("valve", "well"),
    ]
    (marker,), (track,) = map_panel["markers"], map_panel["tracks"]
    assert (marker["device"], marker["latitude"], marker["longitude"]) == ("van-1", 52.75, 13.5)
    assert [fix[:2] for part in track["parts"] for fix in part] == [[52.5, 13.25], [52.75, 13.5]]
    assert [float(row["cells"][1]) for row in table["rows"]] == [33, 4]
