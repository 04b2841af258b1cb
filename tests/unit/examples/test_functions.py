"""Tests for the example function files."""

from pathlib import Path

import pytest

from edge_agent.cli.functions import validate_module_name
from edgewater.testing import FunctionKit

EXAMPLES = Path(__file__).parents[3] / "examples"


def test_boiler_measures_and_raises_an_alarm_above_the_limit() -> None:
    kit = FunctionKit(EXAMPLES / "boiler.py")
    kit.advance(9)
    readings = kit.rows("readings")
    assert [row["name"] for row in readings] == ["temperature", "pressure"] * 10
    hot = [row["value"] for row in readings if row["name"] == "temperature" and row["value"] > 80]
    assert [(row["sensor"], row["value"], row["text"]) for row in kit.rows("alarms")] == [
        ("temperature", value, "above 80 °C") for value in hot
    ]


def test_window_messages_become_events_and_a_count() -> None:
    with FunctionKit(EXAMPLES / "window.py") as kit:
        for room, is_open in (("kitchen", True), ("attic", True), ("kitchen", False)):
            kit.publish(f"house/{room}/window", {"open": is_open})
            kit.advance(1)
        assert [(row["room"], row["open"]) for row in kit.rows("windows")] == [
            ("kitchen", True), ("attic", True), ("kitchen", False),
        ]  # fmt: skip
        assert [row["value"] for row in kit.rows("readings")] == [1.0, 2.0, 1.0]
        with pytest.raises(KeyError):
            kit.publish("house/attic/window", {"shut": True})


@pytest.mark.parametrize("name", ["boiler", "window"])
def test_example_file_names_are_valid_function_file_names(name: str) -> None:
    assert validate_module_name(name) == name
