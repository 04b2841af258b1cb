"""The controller's stores of released versions remain readable. `write_v1` wrote v1.sql when the format was frozen."""

import contextlib
import sqlite3
from pathlib import Path

from edgewater.protocol.deployments import TrialOptions
from edgewater_server.fleet.controller import changes, views
from edgewater_server.fleet.controller.api_types import ConfigRequest
from edgewater_server.fleet.controller.store import DATABASE
from tests.support.fakes.controlled_fleet import NAME, ControlledFleet, build_release

GOLDEN = Path(__file__).parent / "controller" / "v1.sql"


def write_v1(folder: Path) -> str:
    """Return the SQL of a store with two complete revisions, and one that is paused after its first stage."""
    fleet = ControlledFleet(folder)
    for name in ("north-1", "north-2"):
        fleet.add(name, site="north")
    fleet.deploy("v1", to="site=north", now=True)
    fleet.configure(to="north-1", values={"limit": 85}, secrets={"key": "sample"}, now=True)
    fleet.deploy("v2", trial_s=30, allow_silent=True)
    changes.pause(fleet.state, NAME, "ben (console)", None, is_console=True)
    fleet.finish_trials()
    fleet.run(5)
    fleet.kill()
    with contextlib.closing(sqlite3.connect(folder / "store" / DATABASE)) as connection:
        return "\n".join([*connection.iterdump(), "PRAGMA user_version = 1;\n"])


def open_golden(folder: Path) -> ControlledFleet:
    (folder / "store").mkdir()
    with contextlib.closing(sqlite3.connect(folder / "store" / DATABASE)) as connection:
        connection.executescript(GOLDEN.read_text("utf-8"))
    return ControlledFleet(folder)


def test_version_1_store_is_read_correctly(tmp_path: Path) -> None:
    fleet = open_golden(tmp_path)
    fleet.kill()
    for name in ("north-1", "north-2"):
        fleet.register(name, site="north")

    deployment = fleet.state.deployments[NAME]
    assert [line.state for line in views.list_history(deployment)] == ["paused", "complete", "complete"]
    newest = deployment.newest
    assert (newest.rollout.trial, newest.rollout.paused_by_user) == (TrialOptions(30, allow_silent=True), True)
    assert (newest.is_paused_by_console, [stage.count("passed") for stage in newest.rollout.stages]) == (True, [1])
    assert deployment.head_index.resolve("north-1", {"site": "north"})[1:] == ({"limit": 85}, {"key": "sample"})
    assert deployment.head_index.resolve("north-1", {"site": "south"}) is None
    assert sorted((row.desired, row.reported) for row in fleet.get_status().devices) == [(2, 2), (3, 3)]


def test_paused_rollout_of_a_version_1_store_goes_on_beside_a_new_change(tmp_path: Path) -> None:
    fleet = open_golden(tmp_path)
    for name in ("north-1", "north-2"):
        fleet.register(name, site="north")
    changes.configure(fleet.state, NAME, "anna", ConfigRequest(values={"unit": "C"}, now=True))
    fleet.kill()
    fleet.start()
    fleet.kill()
    contents = [
        fleet.state.get_plan(device).assignments[NAME].content for device in fleet.state.devices.by_name.values()
    ]
    assert {content.release.digest for content in contents} == {build_release(code)[0] for code in ("v1", "v2")}
    assert [content.config["unit"] for content in contents] == ["C", "C"]
    assert [rollout.state for rollout in fleet.get_status().other_rollouts] == ["paused"]
