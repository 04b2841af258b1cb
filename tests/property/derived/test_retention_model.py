"""Run the model test on the scenarios about retention and edits, and check that it can fail."""

from collections import Counter

import pytest

from tests.property.derived.model import run_scenario
from tests.property.derived.retention_scenarios import generate_forgetting_scenario, generate_retention_scenario
from tests.property.derived.sabotages import RETENTION_SABOTAGES
from tests.simulation.lake_transaction.sabotages import Edit, edited


@pytest.mark.parametrize("number", sorted({sabotage.seed for sabotage in RETENTION_SABOTAGES.values()}))
def test_retention_waits_and_frozen_results_survive_edits(number: int) -> None:
    run_scenario(generate_retention_scenario(number))


@pytest.mark.extended
@pytest.mark.timeout(3600)
def test_many_scenarios_pass_and_have_refusals_and_late_jobs(seed: int) -> None:
    outcomes: Counter[str] = Counter()
    for number in range(seed, seed + 20):
        try:
            outcomes += run_scenario(generate_retention_scenario(number))
        except Exception as error:
            error.add_note(f"shrink it with: python -m tests.property.derived --retention --first {number} --seeds 1")
            raise
    assert min(outcomes["refused"], outcomes["excluded"]) >= 2, outcomes


@pytest.mark.extended
@pytest.mark.parametrize("name", RETENTION_SABOTAGES)
def test_a_sabotage_is_noticed(name: str) -> None:
    sabotage = RETENTION_SABOTAGES[name]
    with edited(sabotage.edits), pytest.raises(AssertionError, match=r"^retention: "):
        run_scenario(generate_retention_scenario(sabotage.seed))


@pytest.mark.extended
@pytest.mark.parametrize("number", range(2))
def test_steps_equal_a_recomputation_while_their_keys_are_freed(seed: int, number: int) -> None:
    assert run_scenario(generate_forgetting_scenario(seed + number))["freed"]


@pytest.mark.extended
def test_keys_that_are_freed_too_early_are_noticed() -> None:
    edit = Edit("stream_jobs.engine.steps.step_share:find_ended_keys", " + step.forget_us", "")
    with edited([edit]), pytest.raises(AssertionError, match="differs from a recomputation"):
        run_scenario(generate_forgetting_scenario(1))
