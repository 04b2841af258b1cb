"""Equal revisions are rarely rolled back, and faulty ones reach one device and come back."""

import itertools

import pytest

from tests.simulation.lake_transaction.sabotages import edited
from tests.simulation.rollout.device import TRIGGERS
from tests.simulation.rollout.fleet import Scenario, share
from tests.simulation.rollout.sabotages import SABOTAGES


def check_equal(seed: int, triggers: list[str], runs_by_size: dict[int, int]) -> None:
    outcomes = [
        outcome
        for trigger in triggers
        for devices, runs in runs_by_size.items()
        for outcome in Scenario("equal", trigger, devices).run(seed, runs)
    ]
    assert share(outcomes, "complete") >= 0.98, {outcome.rollout.failure for outcome in outcomes}


def check_faulty(seed: int, devices: int, runs: int) -> None:
    candidates = ("raises", "is silent", "cuts the link", "returns text", "leaves out a value", "times out")
    for candidate, trigger in [*itertools.product(candidates, TRIGGERS), ("stops yielding", "yield")]:
        scenario = Scenario(candidate, trigger, devices)
        for outcome in scenario.run(seed, runs):
            assert (outcome.rollout.state, outcome.reached, outcome.kept) == ("rolled back", 1, 0), scenario


def test_equal_revisions_complete_in_a_harsh_fleet(seed):
    check_equal(seed, list(TRIGGERS), {1: 45, 3: 5})


def test_faulty_revisions_reach_one_device_and_come_back(seed):
    check_faulty(seed, devices=20, runs=1)


@pytest.mark.parametrize(
    ("candidate", "state"), [("equal", "complete"), ("raises", "rolled back"), ("is silent", "rolled back")]
)
def test_trials_of_three_seconds_reach_the_same_verdicts(candidate, state):
    """The manual uses such trials. Most fleets are done within a minute; outages delay the rest."""
    outcomes = Scenario(candidate, "second", 3, window_s=3).run(seed=0, count=5)
    assert share(outcomes, state) == 1
    assert sorted(outcome.duration_s for outcome in outcomes)[2] < 60


@pytest.mark.extended
@pytest.mark.parametrize("trigger", TRIGGERS)
def test_at_most_2_percent_of_equal_revisions_are_rolled_back(seed, trigger):
    check_equal(seed, [trigger], {1: 400, 3: 150, 20: 20, 1000: 1})


@pytest.mark.extended
@pytest.mark.parametrize(("devices", "runs"), [(1, 20), (3, 20), (20, 10), (1000, 1)])
def test_faulty_revisions_reach_one_device_in_fleets_of_any_size(seed, devices, runs):
    check_faulty(seed, devices, runs)


def check_with_a_fixed_seed() -> None:
    check_faulty(0, devices=20, runs=1)
    check_equal(0, ["second"], {1: 10})
    for trigger in TRIGGERS:
        check_equal(0, [trigger], {3: 150})


@pytest.mark.extended
def test_checks_for_sabotages_pass_without_one():
    check_with_a_fixed_seed()


@pytest.mark.extended
@pytest.mark.parametrize("sabotage", SABOTAGES)
def test_simulation_detects_a_removed_rule(sabotage):
    with edited([SABOTAGES[sabotage]]), pytest.raises(AssertionError):
        check_with_a_fixed_seed()
