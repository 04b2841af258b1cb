"""Simulate the whole pipeline with seeded faults. Accepted data must be written once, and readers must see a consistent
state.
"""

import logging
from collections.abc import Callable, Iterator
from dataclasses import asdict
from typing import Any

import pytest

from tests.simulation.flow import plan
from tests.simulation.flow.plan import FAULTS, SLOW_LINK, Totals, patched, plan_of, run, run_seed, shrunk
from tests.simulation.flow.sabotages import SABOTAGES, Sabotage, sabotaged
from tests.simulation.flow.table import found_by, rules_in_page
from tests.simulation.flow.world import World
from tests.simulation.lake_transaction.sabotages import Edit

SEEDS = 350
PARTS = 7
"""Of the seeds, so that several processes share them."""


@pytest.fixture(autouse=True)
def quiet() -> Iterator[None]:
    """What the product logs of its troubles is no news here."""
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("part", [0, *(pytest.param(part, marks=pytest.mark.extended) for part in range(1, PARTS))])
def test_pipeline_keeps_its_invariants_under_seeded_faults(
    part: int, seed: int, together: Callable[[Any], list[Any]]
) -> None:
    totals = Totals()
    failure = ""
    with patched():
        for each in range(seed + part * (SEEDS // PARTS), seed + (part + 1) * (SEEDS // PARTS)):
            kind, events = plan_of(each)
            result = run(kind, events)
            totals.add(result)
            if result.found:
                failure = f"make simulate SEEDS=1 SEED={each}\n{shrunk(result, kind)}"
                break
    if parts := together(asdict(totals)):
        print(f"figure: whole flow: {Totals.of(parts)} (first seed {seed})")
    assert not failure, failure


@pytest.mark.extended
def test_simulation_exercises_every_kind_of_fault() -> None:
    seen: dict[str, int] = {}
    worlds: list[World] = []

    class Seen(World):
        def __init__(self, *arguments: object, **more: object) -> None:
            super().__init__(*arguments, **more)  # type: ignore[arg-type]
            worlds.append(self)

    with patched(), pytest.MonkeyPatch.context() as patch:
        patch.setattr(plan, "World", Seen)
        happened = {name for seed in range(15) for name, _ in run_seed(seed).events}
        happened |= {name for seed in range(10) for name, _ in run_seed(seed, ("rewind", "table")).events}
        happened |= {name for seed in range(18, 23) for name, _ in run_seed(seed, ("expire", "month")).events}
    assert set(FAULTS) <= happened
    for world in worlds:
        for name, count in world.checks.outcomes.items():
            seen[name] = seen.get(name, 0) + count
        seen["skipped"] = seen.get("skipped", 0) + sum(map(len, world.checks.skipped.values()))
        seen["expired records"] = seen.get("expired records", 0) + world.checks.counted_expired
        seen["deleted records"] = seen.get("deleted records", 0) + sum(
            part.start for (topic, _), part in world.log.parts.items() if topic == "edgewater.batches"
        )
        seen["clones"] = seen.get("clones", 0) + world.clones
        seen["rewound"] = seen.get("rewound", 0) + world.rewound
        seen["restarts"] = seen.get("restarts", 0) + sum(each.starts - 1 for each in (*world.workers, *world.bridges))
    for name in ("ACCEPTED", "DUPLICATE", "GAP", "FENCED", "CLOSED", "OUT MOVED", "IN MOVED", "OUT FENCED", "IN FENCED",
                 "skipped", "expired records", "deleted records", "clones", "rewound", "restarts"):  # fmt: skip
        assert seen.get(name, 0) > 0, (name, seen)
    print("figure: in 30 seeds of the flow:", ", ".join(f"{count} {name}" for name, count in sorted(seen.items())))


@pytest.mark.extended
@pytest.mark.timeout(600)
@pytest.mark.parametrize("sabotage", [pytest.param(each, id=each.rule) for each in SABOTAGES])
def test_flow_simulation_detects_each_removed_safety_rule(
    sabotage: Sabotage, together: Callable[[Any], list[Any]]
) -> None:
    found = found_by(sabotage)
    if tried := together(found and found[0]):
        seeds = [each for each in tried if each]
        print(
            f"figure: rules of the flow taken away: {len(tried)} of {len(SABOTAGES)}, noticed {len(seeds)}, after "
            f"{min(seeds)} to {max(seeds)} seeds, {sum(seeds)} in all"
        )
    assert found is not None, f"nothing is wrong without: {sabotage.rule}"
    with patched():
        assert not run_seed(found[0] - 1, sabotage.focus).found, "with the rule it is wrong too"
    print(f"figure: without '{sabotage.rule}': {found[0]} seeds, {found[1]}")


@pytest.mark.parametrize(
    "sabotage", [pytest.param(each, id=each.rule) for each in SABOTAGES if each.focus == SLOW_LINK]
)
def test_slow_link_detects_each_removed_rule_within_five_seeds(sabotage: Sabotage) -> None:
    assert found_by(sabotage, seeds_max=5) is not None


def test_sabotage_that_only_breaks_the_code_does_not_count_as_detected() -> None:
    broken = Sabotage(
        "", (Edit("edge_agent.uplink.send_window:SendWindow.check_stalls", "due = True", "{}['nothing']"),)
    )
    assert found_by(broken, seeds_max=3) is None
    with patched(), sabotaged(broken):
        kind, events = plan_of(0)
        found = shrunk(run(kind, events), kind, runs_max=10)
    assert str(found).startswith("seed 0: KeyError: 'nothing', after ")
    assert "in check_stalls" in str(found)


def test_sabotages_page_lists_every_sabotage() -> None:
    """`python -m tests.simulation.flow --sabotages` generates the table in sabotages.md."""
    assert rules_in_page() == [sabotage.rule for sabotage in SABOTAGES]
    assert len(SABOTAGES) >= 20


def test_same_seed_gives_the_same_trace() -> None:
    with patched():
        for seed in (3, 8, 21):
            one, two = run_seed(seed, trace=True), run_seed(seed, trace=True)
            assert one == two
            assert len(one.trace) > 200


def test_violation_report_has_the_seed_and_only_the_necessary_events() -> None:
    sabotage = next(each for each in SABOTAGES if "PUBACK" in each.rule)
    with patched(), sabotaged(sabotage):
        kind, events = plan_of(0)
        result = run(kind, events)
        assert "the log has 0 durably" in result.found
        found = shrunk(result, kind)
    assert len(found.events) <= 12
    text = str(found)
    assert text.startswith("seed 0: ")
    assert f"after {len(found.events)} events:" in text
    assert "d0 accepts 1" in text
