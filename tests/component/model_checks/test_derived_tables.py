"""Run the model test for a few seeds in CI and for many in `make test-all`, and check that it can fail."""

import random
from collections import Counter

import pytest

from tests.property.derived.model import run_scenario
from tests.property.derived.sabotages import SABOTAGES
from tests.property.derived.scenarios import generate_scenario
from tests.property.derived.stored_step_scenarios import generate_stored_step_scenario
from tests.property.derived.templates import BOUNDED_TEMPLATES, SERIES_TEMPLATES, TEMPLATES
from tests.property.derived.uncommitted_scenarios import EVENTS, build_uncommitted_scenario
from tests.simulation.lake_transaction.sabotages import Edit, edited
from tests.support.cases import as_extended, extended_except

BOUNDED_IN_CI = ("lag and moving sum", "full join using", "rollup")
EVENTS_IN_CI = ("rerun", "replay", "two owners", "power cut that spares the results")


@pytest.mark.parametrize("number", [0, 12, *as_extended(6, 18)])
def test_tables_equal_a_recomputation(seed: int, number: int) -> None:
    # The step spreads these few seeds over the templates.
    run_scenario(generate_scenario(seed + 5 * number))


@pytest.mark.extended
@pytest.mark.timeout(3600)  # About 200 CPU seconds, on cores that other tests share.
def test_tables_of_every_template_equal_a_recomputation_and_few_are_excused(seed: int) -> None:
    outcomes: Counter[str] = Counter()
    for number in range(seed, seed + len(TEMPLATES)):
        timezone = "Asia/Kolkata" if number % 2 else "UTC"
        try:
            outcomes += run_scenario(generate_scenario(number), timezone)
        except Exception as error:
            command = f"python -m tests.property.derived --first {number} --seeds 1 --timezone {timezone}"
            error.add_note(f"shrink it with: {command}")
            raise
    events = outcomes.pop("frozen"), outcomes.pop("killed")
    assert min(events) >= 10
    assert outcomes["equal"] >= 0.6 * outcomes.total(), outcomes


@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=[] if name in BOUNDED_IN_CI else pytest.mark.extended) for name in BOUNDED_TEMPLATES],
)
def test_bounded_query_is_accepted_with_retention_and_equals_a_recomputation(seed: int, name: str) -> None:
    assert run_scenario(generate_scenario(seed, BOUNDED_TEMPLATES[name]))["equal"] > 0


@pytest.mark.extended
@pytest.mark.parametrize("name", SERIES_TEMPLATES)
def test_tables_of_series_macros_equal_a_recomputation(seed: int, name: str) -> None:
    scenarios = [generate_scenario(seed + number, SERIES_TEMPLATES[name]) for number in range(2)]
    assert sum(map(run_scenario, scenarios), Counter())["equal"] > 0


@pytest.mark.extended
def test_final_table_with_an_asof_join_is_marked_when_retention_overtakes_it() -> None:
    run_scenario(generate_scenario(1673))


@pytest.mark.parametrize("number", extended_except(range(4), 0))
def test_stored_steps_equal_a_recomputation_despite_kills_edits_reruns_and_retention(
    seed: int, number: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    if number % 2:  # These cases treat the few rows like a long history.
        monkeypatch.setattr("stream_jobs.engine.steps.feeding.PART_ROWS", 12)
        monkeypatch.setattr("stream_jobs.engine.steps.rerun._PERIOD_ROWS", 1)

    outcomes = run_scenario(generate_stored_step_scenario(seed + number))
    assert min(outcomes["equal"], outcomes["killed"], outcomes["frozen"]) > 0, outcomes


@pytest.mark.extended
@pytest.mark.parametrize(
    ("target", "old", "new", "error"),
    [
        ("batch_calls:label_results", "_find_rows(labels, batch.rows)", "[0] * len(results)", "differs"),
        ("batch_calls:BatchCalls.run", "if count > 1", "if count > 4", "differs"),
        ("rerun_results:TableRewrite.plan", "not obsolete and not added", "True", "outdated version"),
    ],
)
def test_a_sabotage_of_stored_steps_is_noticed(target: str, old: str, new: str, error: str) -> None:
    with edited([Edit(f"stream_jobs.engine.steps.{target}", old, new)]), pytest.raises(AssertionError, match=error):
        run_scenario(generate_stored_step_scenario(0))


@pytest.mark.parametrize(
    "event", [pytest.param(event, marks=[] if event in EVENTS_IN_CI else pytest.mark.extended) for event in EVENTS]
)
def test_uncommitted_results_are_neither_lost_nor_doubled(event: str) -> None:
    assert run_scenario(build_uncommitted_scenario([event]))["equal"] >= 9


@pytest.mark.extended
def test_uncommitted_results_survive_all_events_in_any_order(seed: int) -> None:
    run_scenario(build_uncommitted_scenario(random.Random(seed).sample([*EVENTS], len(EVENTS))))


@pytest.mark.extended
@pytest.mark.parametrize("event", ["rerun", "two owners"])
def test_taking_uncommitted_results_for_stored_ones_is_noticed(event: str, monkeypatch: pytest.MonkeyPatch) -> None:
    # Results can appear just after a flush, so the tables must be right without it.
    monkeypatch.setattr("lake.commits.Commits.flush_uncommitted", lambda *_: 0)
    operations = build_uncommitted_scenario([event])
    run_scenario(operations)

    monkeypatch.setattr(
        "lake.snapshots.internal_snapshot.InternalSnapshot.without_uncommitted", lambda snapshot: snapshot
    )
    with pytest.raises(AssertionError, match="differs from a recomputation"):
        run_scenario(operations)


@pytest.mark.extended
@pytest.mark.parametrize("name", SABOTAGES)
def test_a_sabotage_makes_a_table_differ(name: str) -> None:
    operations = generate_scenario(SABOTAGES[name].seed)
    run_scenario(operations)
    with edited(SABOTAGES[name].edits), pytest.raises(AssertionError, match="differs from a recomputation"):
        run_scenario(operations)
