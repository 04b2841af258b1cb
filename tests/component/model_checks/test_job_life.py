"""Run the model of a job's life, and check that it notices a rerun or a save that is judged wrongly, late or never."""

import pytest

from tests.property.derived.job_life import JobLifeModel
from tests.property.derived.job_life_scenarios import generate_job_life, generate_saves
from tests.property.derived.model import run_scenario
from tests.simulation.lake_transaction.sabotages import Edit, edited


@pytest.mark.parametrize("number", [0, *(pytest.param(number, marks=pytest.mark.extended) for number in range(1, 4))])
def test_whole_rerun_equals_a_recomputation_and_a_refused_one_changes_nothing(seed: int, number: int) -> None:
    assert run_scenario(generate_job_life(seed + number), model_class=JobLifeModel)["equal"] >= 3


@pytest.mark.extended
@pytest.mark.parametrize(
    ("function", "old", "new", "error"),
    [
        ("_judge", "[*trial.find_losses()]", "[]", "wrong verdict 0"),
        ("rerun_steps", "_plan_changed_steps", "_register_changed_steps", "a refused rerun has changed"),
    ],
)
def test_a_sabotage_of_the_verdict_is_noticed(function: str, old: str, new: str, error: str) -> None:
    with edited([Edit(f"stream_jobs.cli.rerun:{function}", old, new)]), pytest.raises(AssertionError, match=error):
        run_scenario(generate_job_life(0), model_class=JobLifeModel)


@pytest.mark.parametrize("number", [0, *(pytest.param(number, marks=pytest.mark.extended) for number in range(1, 4))])
def test_save_keeps_the_results_or_is_judged_like_a_rerun(seed: int, number: int) -> None:
    assert run_scenario(generate_saves(seed + number), model_class=JobLifeModel)["kept"] >= 1


@pytest.mark.extended
@pytest.mark.parametrize(
    ("function", "old", "new", "error"),
    [
        ("engine.steps.edit_reruns:EditReruns._rerun", "[*rerun.find_losses()]", "[]", "save has the wrong verdict"),
        ("engine.steps.step_share:StepShare._adopt_edited_views", "recounts=True", "", "a save has changed the past"),
        (
            "engine.steps.step_share:StepShare._try_finding_work",
            "self._find_work(source, retentions)",
            "pass",
            "life",
        ),
        ("cli.rerun:_list_changed_steps", "reads & edited_views or ", "", "life"),
    ],
)
def test_a_sabotage_of_saves_is_noticed(function: str, old: str, new: str, error: str) -> None:
    with edited([Edit(f"stream_jobs.{function}", old, new)]), pytest.raises(AssertionError, match=error):
        run_scenario(generate_saves(0), model_class=JobLifeModel)
