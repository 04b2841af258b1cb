"""The stages of a rollout, with scripted devices."""

import random

import msgspec
import pytest

from edgewater.errors import RejectError
from edgewater.protocol.deployments import (
    BLOCKED,
    DOWNLOADING,
    FAILED,
    INCONCLUSIVE,
    RUNNING,
    DeploymentReport,
    TrialOptions,
)
from edgewater_server.fleet.controller.rollout import DeviceProgress, Rollout


class Script:
    """A rollout of revision 7, which is stored and loaded again at each step."""

    def __init__(self, count: int, offline: int = 0) -> None:
        self.devices = {f"pump-{number}": DeviceProgress(number >= offline) for number in range(count)}
        self.rollout = Rollout.start(7, TrialOptions())
        self.now = 0.0
        self.advance()

    def advance(self, seconds: float = 1) -> bool:
        self.now += seconds
        self.rollout = msgspec.json.decode(msgspec.json.encode(self.rollout), type=Rollout)
        return self.rollout.advance(self.devices, self.now, random.Random(self.now))

    @property
    def started(self) -> list[str]:
        return [name for name in self.devices if self.rollout.includes(name)]

    @property
    def pending(self) -> list[str]:
        return [name for name in self.started if self.devices[name].report is None]

    def report(self, names: list[str], state: str, revision: int = 7) -> None:
        report = DeploymentReport("boiler", revision, state, current_revision=6, reason="why", strikes=3)
        self.devices.update(dict.fromkeys(names, DeviceProgress(True, report)))
        self.advance()

    def pass_stages(self, count: int) -> None:
        for _ in range(count):
            self.report(self.pending, RUNNING)


@pytest.mark.parametrize(
    ("count", "offline", "sizes"), [(1, 0, [1]), (3, 0, [1, 2]), (21, 1, [1, 1, 18]), (1000, 0, [1, 99, 900])]
)
def test_stages_reach_one_device_then_a_tenth_then_all_that_are_connected(count, offline, sizes):
    script = Script(count, offline)
    assert script.rollout.stage_count == len(sizes)
    for size in sizes:
        assert (script.rollout.state, len(script.pending)) == ("running", size)
        assert not script.advance()
        script.pass_stages(1)
    assert (script.rollout.state, len(script.started)) == ("complete", count)
    assert all(stage.ended_at for stage in script.rollout.stages)


def test_rollout_without_a_trial_or_without_devices_is_complete_at_once():
    assert Rollout.start(7, None).includes("pump-1")
    assert Script(0).rollout.state == "complete"


def test_download_without_progress_pauses_until_it_continues():
    script = Script(3)
    (canary,) = script.started
    states = []
    for size in (0, 0, 10, 10, 10, 20):
        script.devices[canary] = DeviceProgress(True, DeploymentReport("boiler", 7, DOWNLOADING, downloaded_bytes=size))
        script.advance(1000)
        states.append(script.rollout.reason)
    assert states == [*[""] * 4, f"stage 1 cannot end: {canary} has downloaded nothing for 30 minutes", ""]


def test_rollout_waits_while_no_device_is_connected():
    script = Script(2, offline=2)
    assert (script.started, script.rollout.reason) == ([], "waiting for a device to connect: pump-0 and pump-1")
    script.devices["pump-1"] = DeviceProgress(True)
    script.advance()
    assert (script.started, script.rollout.reason) == (["pump-1"], "")


def test_failed_canary_rolls_back_with_the_reason():
    script = Script(20)
    [canary] = script.started
    script.report([canary], FAILED)
    assert (script.rollout.state, script.started, script.rollout.failure) == ("rolled back", [], f"{canary}: why")
    assert script.rollout.reason == f"revision 7 failed 3 times on {canary}, and revision 6 worked each time"


def test_report_about_another_revision_is_no_verdict():
    script = Script(3)
    script.report(script.started, RUNNING, revision=6)
    assert len(script.started) == 1


@pytest.mark.parametrize(("failed", "state"), [(10, "complete"), (11, "rolled back")])
def test_more_than_a_tenth_must_fail_for_a_rollback(failed, state):
    script = Script(100)
    script.pass_stages(2)
    script.report(script.pending[:failed], FAILED)
    script.pass_stages(1)
    assert script.rollout.state == state


def test_stage_ends_when_90_percent_have_a_verdict():
    script = Script(100)
    script.pass_stages(2)
    script.report(script.pending[:80], RUNNING)
    assert script.rollout.state == "running"
    script.report(script.pending[:1], RUNNING)
    assert script.rollout.state == "complete"


def test_canary_that_stays_offline_pauses_the_rollout_until_it_returns():
    script = Script(20)
    [canary] = script.started
    script.devices[canary] = DeviceProgress(False)
    script.advance()
    script.advance(599)
    assert script.rollout.state == "running"
    script.advance()
    assert (script.rollout.state, script.started) == ("paused", [canary])
    assert script.rollout.reason == f"stage 1 cannot end: {canary} went offline and has not come back"
    script.report([canary], RUNNING)
    assert (script.rollout.state, len(script.started)) == ("running", 2)


def test_resume_draws_another_canary_for_one_that_cannot_install():
    script = Script(3)
    [canary] = script.started
    script.report([canary], BLOCKED)
    assert script.rollout.reason == f"stage 1 cannot end: {canary} cannot install it: why"
    script.rollout.resume(script.devices)
    script.advance()
    assert (script.rollout.state, len(script.rollout.stages), len(script.pending)) == ("running", 1, 1)


def test_resume_does_not_complete_an_untried_revision_while_the_other_devices_are_offline():
    script = Script(3, offline=2)
    script.report(["pump-2"], BLOCKED)
    script.rollout.resume(script.devices)
    script.advance()
    assert (script.rollout.state, script.started) == ("running", ["pump-2"])


def test_resume_waits_for_a_repeated_trial_if_no_other_device_can_judge():
    script = Script(1)
    [canary] = script.started
    script.report([canary], INCONCLUSIVE)
    assert script.rollout.state == "paused"
    script.rollout.resume(script.devices)
    script.devices[canary] = DeviceProgress(True)
    script.advance()
    assert (script.rollout.state, script.rollout.attempt, script.started) == ("running", 1, [canary])


def test_paused_rollout_starts_no_device_until_it_is_resumed():
    script = Script(3)
    script.rollout.pause("paused by anna")
    script.pass_stages(1)
    assert (script.rollout.state, script.rollout.reason, len(script.started)) == ("paused", "paused by anna", 1)
    script.rollout.resume(script.devices)
    script.advance()
    assert (script.rollout.attempt, len(script.started)) == (0, 3)


def test_paused_rollout_still_rolls_back():
    script = Script(3)
    script.rollout.pause("paused by anna")
    script.report(script.started, FAILED)
    assert script.rollout.state == "rolled back"


def test_canary_that_leaves_is_replaced_and_a_device_that_joins_enters_the_last_stage():
    script = Script(3)
    del script.devices[script.started[0]]
    script.advance()
    assert (len(script.rollout.stages), len(script.started)) == (1, 1)
    script.pass_stages(1)
    script.devices["new"] = DeviceProgress(True)
    script.advance()
    assert "new" in script.pending


def test_superseded_rollout_includes_no_device_and_rejects_commands():
    script = Script(3)
    script.rollout.supersede(8, script.now)
    assert (script.started, script.rollout.reason) == ([], "superseded by revision 8")
    with pytest.raises(RejectError, match="cannot pause the rollout of revision 7: it is superseded"):
        script.rollout.pause("")
