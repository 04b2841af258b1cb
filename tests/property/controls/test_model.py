"""Run the model test for a few seeds in CI and for many in `make test-all`, and check that it can fail."""

from collections import Counter

import pytest

from edgewater.errors import RejectError
from tests.property.controls.runner import run_seed
from tests.property.controls.sabotages import SABOTAGES
from tests.simulation.lake_transaction.sabotages import edited

CHECKS = {
    *("calm with force", "calm with person", "calm with set", "calm with default", "calm with nothing"),
    *("refused as invalid", "refused as too old", "refused as outdated", "refused as forced", "lapsed set"),
    *("killed before it sends", "stale owner stands back", "power cut", "edit", "local switch"),
}


def test_relays_follow_the_oracle_in_a_few_seeds_that_have_the_main_events() -> None:
    assert sum(map(run_seed, range(10)), Counter[str]()).keys() >= CHECKS


def test_relays_follow_the_oracle_with_the_whole_service() -> None:
    assert run_seed(0, is_real=True, bursts=1)["applied"]


@pytest.mark.extended
@pytest.mark.timeout(3600)
def test_relays_follow_the_oracle_in_many_seeds() -> None:
    for seed in range(330):
        run_seed(seed)


@pytest.mark.extended
@pytest.mark.timeout(3600)
def test_relays_follow_the_oracle_with_the_whole_service_in_more_seeds() -> None:
    for seed in range(2):
        run_seed(seed, is_real=True, bursts=2)


@pytest.mark.extended
@pytest.mark.parametrize("name", SABOTAGES)
def test_a_sabotage_is_noticed(name: str) -> None:
    # An invalid value that is not refused stops the service with RejectError.
    with edited(SABOTAGES[name].edits), pytest.raises((AssertionError, RejectError)):
        run_seed(SABOTAGES[name].seed)
