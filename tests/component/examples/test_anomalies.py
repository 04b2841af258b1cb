"""Tests for examples/anomalies.py, written as its author would write them."""

from typing import Any

import pytest

from edgewater.testing import JobKit
from stream_jobs.jobs.loader import load_module
from tests.support.processes import ROOT

JOB = ROOT / "examples" / "anomalies.py"


def measurements(device: str, temperature: float, vibration: float, count: int) -> list[dict[str, Any]]:
    return [
        {"device": device, "temperature": temperature + number % 5 / 2, "vibration": vibration + number % 3 / 10}
        for number in range(count)
    ]


def test_measurement_is_unusual_only_for_a_machine_that_normally_runs_differently() -> None:
    kit = JobKit(JOB)
    kit.feed(
        "bearings",
        [
            *measurements("fan", 40, 1, 250),
            *measurements("fan", 90, 8, 1),
            *measurements("crusher", 90, 8, 250),
        ],
    )
    assert kit.dead_letters == []
    found = kit.tables["anomalies"].select(["device", "temperature", "vibration"]).to_pylist()
    assert found == [{"device": "fan", "temperature": 90, "vibration": 8}]


@pytest.mark.parametrize("learned", [0, 30, 130])
def test_loaded_model_scores_like_the_one_that_was_dumped(learned: int) -> None:
    example = load_module(JOB)
    rows = [{name: row[name] for name in example.RANGES} for row in measurements("fan", 40, 1, 300)]
    model = example.UNTRAINED.clone()
    for row in rows[:learned]:
        model.learn_one(row)
    loaded = example.load(example.dump(model))
    for row in rows[learned:]:
        assert loaded.score_one(row) == model.score_one(row)
        loaded.learn_one(row)
        model.learn_one(row)
