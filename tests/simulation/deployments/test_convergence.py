"""Once faults stop, every reachable device runs what was asked for, or `status` names it and the reason."""

import logging
import shutil
from collections import Counter

import pytest

from tests.simulation.deployments.sabotages import SABOTAGES
from tests.simulation.deployments.scenario import run_scenario
from tests.simulation.lake_transaction.sabotages import edited


@pytest.fixture(autouse=True)
def _quiet(caplog):
    caplog.set_level(logging.CRITICAL, "edgewater")


def run_seeds(folder, seeds):
    seen = Counter()
    for seed in seeds:
        (folder / "world").mkdir()
        seen += run_scenario(folder / "world", seed)
        shutil.rmtree(folder / "world")
    return seen


def test_devices_converge_in_a_few_seeds_that_have_each_outcome(tmp_path):
    seen = run_seeds(tmp_path, range(12))
    assert set(seen) >= {"complete", "rolled back", "superseded", "paused", "named", "left alone"}


@pytest.mark.parametrize("seed", [7266, 7323, 7439])
def test_canary_whose_calls_always_fail_does_not_keep_a_good_change_from_the_others(tmp_path, seed):
    assert run_seeds(tmp_path, [seed])["paused"]


@pytest.mark.extended
@pytest.mark.parametrize("part", range(2))
def test_devices_converge_in_160_seeds(tmp_path, seed, part):
    first = 160 * seed + 80 * part
    run_seeds(tmp_path, range(first, first + 80))


@pytest.mark.extended
@pytest.mark.parametrize("sabotage", SABOTAGES)
def test_model_detects_a_broken_rule(tmp_path, sabotage):
    with edited([SABOTAGES[sabotage]]), pytest.raises(AssertionError):
        run_seeds(tmp_path, range(200))
