"""A rollout pauses for the new dead letters of its devices, which the controller reads from a real lake."""

import asyncio

import msgspec
import pyarrow as pa
import pytest

from edgewater.protocol.deployments import FAILED, TrialOptions
from edgewater_server.fleet.controller import changes
from edgewater_server.fleet.controller.api_types import ConfigRequest, DeployRequest
from edgewater_server.fleet.controller.dead_letter_reader import summarize_dead_letters
from edgewater_server.fleet.controller.dead_letters import DeadLetterSummary, DeadLetterWatcher
from lake.commits import open_commits
from lake.tables.schema import DEAD_LETTERS
from tests.support.data.landed_lake import moment
from tests.support.fakes.controlled_fleet import NAME, ControlledFleet

STAGE_START = moment(0.25).timestamp()


def write_letters(location, *letters):
    rows = [
        {"device": device, "job": job, "received_at": moment(seconds), "reason": f"at {seconds}\ndetails"}
        for device, job, seconds in letters
    ]
    with open_commits(location, create=True) as lake:
        lake.write({"dead_letters": pa.Table.from_pylist(rows, schema=DEAD_LETTERS)}, [])


def test_only_letters_of_a_kind_that_the_device_did_not_have_in_the_day_before_are_new(tmp_path):
    write_letters(
        tmp_path,
        *[("new", None, 1), ("new", None, 2), ("gateway~meter", None, 3), (None, None, 4)],
        *[("as-before", None, -60), ("as-before", None, 5), ("fixed", None, -60)],
        *[("other-job", None, -60), ("other-job", "alerts", 6), ("long-ago", None, -90_000), ("long-ago", None, 7)],
    )
    reasons = summarize_dead_letters(str(tmp_path), [STAGE_START]).get_reasons(STAGE_START)
    assert reasons == {"new": "at 2", "gateway": "at 3", "other-job": "at 6", "long-ago": "at 7"}


def test_watcher_reads_only_when_a_stage_runs_and_the_table_has_changed(tmp_path, monkeypatch):
    monkeypatch.setattr("edgewater_server.fleet.controller.dead_letters.compute_period_s", lambda took_s: 0)

    async def follow() -> None:
        open_commits(tmp_path, create=True).close()
        watcher = DeadLetterWatcher(str(tmp_path))
        assert await watcher.read_if_changed([STAGE_START]) is None

        write_letters(tmp_path, ("pump-1", None, 1))
        assert await watcher.read_if_changed([]) is None
        assert (await watcher.read_if_changed([STAGE_START])).get_reasons(STAGE_START) == {"pump-1": "at 1"}
        assert await watcher.read_if_changed([STAGE_START]) is None

    asyncio.run(follow())


def test_lake_that_cannot_be_read_is_only_logged(tmp_path, caplog):
    assert asyncio.run(DeadLetterWatcher(str(tmp_path / "missing")).read_if_changed([STAGE_START])) is None
    assert "rollouts go on without looking at dead letters" in caplog.text


@pytest.fixture
def two_pumps(tmp_path):
    fleet = ControlledFleet(tmp_path)
    for name in ("pump-1", "pump-2"):
        fleet.add(name)
    fleet.run(70)
    fleet.deploy("v1", to="all")
    fleet.finish_trials()
    yield fleet
    fleet.kill()


def report_letter(fleet, device):
    started_at = fleet.get_status().rollout.stages[0].started_at
    fleet.state.dead_letters = DeadLetterSummary({started_at: {device.name: "step alert: KeyError"}})
    fleet.run(10)


def test_letters_of_the_canary_pause_the_rollout_across_a_restart_until_it_is_resumed(two_pumps):
    fleet = two_pumps
    fleet.deploy("v2")
    [canary] = fleet.list_on_trial()
    assert fleet.state.list_watched_stage_starts() == [fleet.get_status().rollout.stages[0].started_at]
    report_letter(fleet, canary)
    fleet.kill()
    fleet.start()
    fleet.end_trial(canary)
    fleet.run(70)

    rollout = fleet.get_status().rollout
    assert (rollout.state, fleet.list_on_trial()) == ("paused", [])
    assert rollout.reason.startswith(f"new dead letters from {canary.name}: step alert: KeyError; ")
    assert "--allow-changed-values" in rollout.reason

    changes.resume(fleet.state, NAME, None, is_console=False)
    report_letter(fleet, canary)
    fleet.finish_trials()
    assert fleet.get_status().rollout.state == "complete"


def test_canary_that_fails_during_the_pause_rolls_back(two_pumps):
    two_pumps.deploy("v2")
    [canary] = two_pumps.list_on_trial()
    report_letter(two_pumps, canary)
    two_pumps.end_trial(canary, FAILED)
    two_pumps.run()
    assert two_pumps.get_status().rollout.state == "rolled back"


@pytest.mark.parametrize("is_allowed", [False, True])
def test_letters_of_another_device_or_allowed_ones_do_not_pause(two_pumps, is_allowed):
    two_pumps.deploy("v2", allow_changed_values=is_allowed)
    [canary] = two_pumps.list_on_trial()
    [other] = [device for device in two_pumps.devices.values() if device is not canary]
    assert canary.desired[NAME].trial == TrialOptions(allow_changed_values=is_allowed)

    report_letter(two_pumps, canary if is_allowed else other)
    two_pumps.finish_trials()
    assert two_pumps.get_status().rollout.state == "complete"


@pytest.mark.parametrize("change", [DeployRequest(release="0" * 64), ConfigRequest(values={"limit": 1})])
def test_request_without_the_flag_lacks_the_field_that_older_controllers_refuse(change):
    assert b"allow_changed_values" not in msgspec.json.encode(change)
