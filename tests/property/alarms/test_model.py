"""Run the model test for a few seeds in CI and for many in `make test-all`, and check that it can fail."""

from collections import Counter
from collections.abc import Iterable

import pytest

from tests.property.alarms.model import UNSPECIFIED, run_scenario
from tests.property.alarms.sabotages import SABOTAGES
from tests.property.alarms.scenarios import REMOTE_SEEDS_FROM, generate_scenario
from tests.simulation.lake_transaction.sabotages import edited

CI_SEEDS = (3, 46, 52)
"""Together they have each of EVENTS. After a change to the scenarios, choose new ones that do."""
SEEDS_THAT_FOUND_FAULTS = (50,)
EVENTS = {
    *("early", "late", "imported"),
    *("limit raised", "limit ended", "silence raised", "silence ended", "query raised", "query ended"),
    *("rise raised", "rise ended", "latest raised", "latest ended", "table raised", "table ended"),
    *("over when found", "taken back", "raised by an edit", "ended by an edit", "no longer watched"),
    *("closed", "returned after close", "step back", "step forward"),
    *("stopped", "killed", "killed before its commit", "killed before it sends", "unrecorded at a kill"),
    *("works", "fails", "refuses", "hangs", "loses replies"),
    *("visibly failing", "others told of a failure", "sent to a removed address"),
}
REMOTE_EVENTS = {"rise late by design", "table late by design", "raised by an inherited site", "no longer watched"}
STATE_EVENTS = {"raised by a text", "held by its kind", "limit ended", "taken back", "raised by an edit", "late"}


def run_seeds(seeds: Iterable[int]) -> Counter[str]:
    counts = Counter[str]()
    for seed in seeds:
        try:
            counts += run_scenario(generate_scenario(seed))
        except Exception as error:
            error.add_note(f"repeat it with: python -m tests.property.alarms --first {seed} --seeds 1")
            raise
    return counts


def test_alarms_equal_a_replay_in_a_few_seeds_that_have_each_kind_of_event() -> None:
    assert run_seeds(CI_SEEDS).keys() == EVENTS


@pytest.mark.extended
@pytest.mark.timeout(3600)
def test_alarms_equal_a_replay_in_many_seeds(seed: int) -> None:
    counts = run_seeds({*range(seed, seed + 17), *CI_SEEDS, *SEEDS_THAT_FOUND_FAULTS})
    assert counts.pop(UNSPECIFIED, 0) <= 5
    assert counts.keys() == EVENTS


def test_alarms_equal_a_replay_for_metered_gateways_and_their_children() -> None:
    assert run_seeds([REMOTE_SEEDS_FROM]).keys() >= REMOTE_EVENTS


@pytest.mark.extended
@pytest.mark.timeout(3600)
def test_alarms_equal_a_replay_for_remote_sites_in_many_seeds(seed: int) -> None:
    counts = run_seeds(range(REMOTE_SEEDS_FROM + seed, REMOTE_SEEDS_FROM + seed + 8))
    assert counts[UNSPECIFIED] <= 2
    assert counts.keys() >= REMOTE_EVENTS


def test_alarms_equal_a_replay_for_texts_and_states() -> None:
    assert run_seeds([-2]).keys() >= STATE_EVENTS


@pytest.mark.extended
@pytest.mark.timeout(3600)
def test_alarms_equal_a_replay_for_texts_and_states_in_many_seeds(seed: int) -> None:
    counts = run_seeds(range(-seed - 8, -seed))
    assert counts[UNSPECIFIED] <= 2
    assert counts.keys() >= STATE_EVENTS


@pytest.mark.extended
def test_the_seeds_of_the_sabotages_pass_without_them() -> None:
    run_seeds({sabotage.seed for sabotage in SABOTAGES.values()})


@pytest.mark.extended
@pytest.mark.parametrize("name", SABOTAGES)
def test_a_sabotage_is_noticed(name: str) -> None:
    with edited(SABOTAGES[name].edits), pytest.raises(AssertionError):
        run_scenario(generate_scenario(SABOTAGES[name].seed))
