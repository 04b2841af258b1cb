"""Run lake transactions under every schedule of small setups and under seeded schedules of large ones."""

import re
from collections.abc import Callable
from typing import Any

import pytest

from tests.simulation.lake_transaction.explore import Explored, Setup, exhaustive, seeded, shrunk
from tests.simulation.lake_transaction.sabotages import LOG, SABOTAGES, Edit, Sabotage, edited, sabotaged
from tests.simulation.lake_transaction.setups import LARGE, MEDIUM, SMALL

BY_NAME = {setup.name: setup for setup in (*SMALL, *MEDIUM)}
SEEDS = 20


def _all_schedules(setup: Setup) -> None:
    explored = exhaustive(setup)
    assert explored.found is None, f"{setup.name}: {shrunk(setup, explored.found)}"
    power = f", {explored.losses} power losses" if explored.losses else ""
    print(
        f"figure: lake transaction, {setup.name}: all schedules, {explored.states} states, {explored.steps} steps, "
        f"{explored.stores} roll-forwards{power}, 0 violations"
    )


@pytest.mark.extended
@pytest.mark.parametrize("setup", SMALL, ids=lambda setup: setup.name)
def test_transactions_are_atomic_and_exactly_once_under_every_schedule(setup: Setup) -> None:
    _all_schedules(setup)


@pytest.mark.extended
@pytest.mark.timeout(600)
@pytest.mark.parametrize("setup", MEDIUM, ids=lambda setup: setup.name)
def test_transactions_keep_invariants_under_every_schedule_of_larger_setups(setup: Setup) -> None:
    _all_schedules(setup)


def _seeds(setup: Setup, first: int, count: int) -> None:
    explored: Explored = seeded(setup, range(first, first + count))
    assert explored.found is None, f"EDGEWATER_SEED={explored.seed} {setup.name}: {explored.found}"
    print(
        f"figure: lake transaction, {setup.name}: seeds {first} to {first + count - 1}, {explored.steps} steps, "
        f"{explored.stores} roll-forwards, {explored.losses} power losses, 0 violations"
    )


@pytest.mark.parametrize("setup", LARGE, ids=lambda setup: setup.name)
def test_transactions_keep_invariants_under_seeded_schedules(setup: Setup, seed: int) -> None:
    _seeds(setup, seed, SEEDS)


@pytest.mark.extended
@pytest.mark.timeout(600)
@pytest.mark.parametrize("setup", LARGE, ids=lambda setup: setup.name)
def test_transactions_keep_invariants_under_more_seeded_schedules(setup: Setup, seed: int) -> None:
    _seeds(setup, seed + SEEDS, SEEDS)


@pytest.mark.extended
@pytest.mark.timeout(600)
@pytest.mark.parametrize("setup", [BY_NAME["the log is cleaned under a writer"], *LARGE], ids=lambda setup: setup.name)
def test_appending_without_reading_first_keeps_the_invariants(setup: Setup, seed: int) -> None:
    """In an object store, the first attempt skips reading if the state is recent. Here it does so at any age."""
    with edited([Edit(f"{LOG}is_recent", "return False", "return self._trusted == self.state.number > 0")]):
        if setup in LARGE:
            _seeds(setup, seed, SEEDS)
        else:
            _all_schedules(setup)


@pytest.mark.extended
@pytest.mark.parametrize("sabotage", SABOTAGES, ids=lambda sabotage: sabotage.rule)
def test_model_checker_detects_each_removed_safety_rule(
    sabotage: Sabotage, together: Callable[[Any], list[Any]]
) -> None:
    with sabotaged(sabotage):
        explored = exhaustive(BY_NAME[sabotage.setup])
    if tried := together(explored.found is not None):
        print(f"figure: rules of the lake's transaction taken away: {len(tried)}, noticed {sum(tried)}")
    assert explored.found is not None, f"nothing is wrong without: {sabotage.rule} ({explored.states} states)"
    # What any broken edit raises says nothing of a rule.
    assert not re.search("stops with (KeyError|AssertionError)", explored.found.what), explored.found.what
    print(f"figure: without '{sabotage.rule}': {explored.found.what}, after {explored.states} states")


@pytest.mark.extended
@pytest.mark.parametrize("sabotage", [one for one in SABOTAGES if one.by_seeds], ids=lambda sabotage: sabotage.rule)
def test_seeded_schedules_detect_a_removed_safety_rule(sabotage: Sabotage) -> None:
    with sabotaged(sabotage):
        found = [seeded(setup, range(20), shrink=False) for setup in LARGE]
    seeds = [explored.seeds for explored in found if explored.found is not None]
    assert seeds, f"nothing is wrong without: {sabotage.rule}"
    print(f"figure: without '{sabotage.rule}': found by seeds too, after {min(seeds)}")


def test_violation_report_has_only_the_necessary_steps() -> None:
    sabotage = next(one for one in SABOTAGES if "state comes from" in one.rule)
    setup = BY_NAME[sabotage.setup]
    with sabotaged(sabotage):
        explored = exhaustive(setup)
        assert explored.found is not None
        found = shrunk(setup, explored.found)
        shortest = exhaustive(setup, shortest=True).found
    assert shortest is not None
    assert len(found.told) == len(shortest.told) == 7
    text = str(found)
    assert "brings ['0:0'] into a a second time, after 7 steps:" in text
    assert "  7. w" in text


def test_same_seed_gives_the_same_schedule() -> None:
    one, two = (seeded(LARGE[0], [7]) for _ in range(2))
    assert vars(one) == vars(two)
    assert one.steps > 100
