"""Tests for the thresholds that the alarm service passes to the worker."""

from pathlib import Path

from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.controls import Control
from edgewater_server.alarms.service import AlarmService
from edgewater_server.alarms.thresholds.worker_thresholds import list_thresholds
from lake.commits import open_commits
from lake.devices.registry import RegistryEntry
from stream_jobs.threshold_watch import ReadingThresholds, ThresholdWatch, name_column

RULES = """alarms = [
    { name = "hot", reading = "temperature", above = 80, ends_below = 75, for = "3s", ends_after = "1m", to = [] },
    { name = "cold", reading = "temperature", below = 0, ends_above = 2, times = "3 of 5", to = [] },
    { name = "own limit", reading = "pressure", above = "high", to = [] },
    { name = "pulsing", stream = "pipes", reading = "pressure", above = "high", below = 1, to = [] },
    { name = "jump", reading = "power", rises = 5, within = "1m", to = [] },
]"""


def test_thresholds_combine_the_rules_of_a_reading_and_the_registry(tmp_path: Path) -> None:
    (file := tmp_path / "edgewater.toml").write_text(RULES)
    registry = {
        "*": RegistryEntry(values={"pressure.high": "6"}),
        "pump": RegistryEntry(values={"pressure.high": "4", "pressure.low": "1", "temperature.high": "50"}),
        "fan": RegistryEntry(values={"site": "north", "pipes.pressure.high": "9"}),
    }
    assert list_thresholds(AlarmConfig(file).alarms.values(), registry) == {
        "temperature": ReadingThresholds([0, 2, 75, 80], {}, [3, 60], 5),
        "pressure": ReadingThresholds([6], {"pump": [4]}),
        name_column("pipes", "pressure"): ReadingThresholds([1, 6], {"pump": [4], "fan": [9]}),
    }


def test_readings_that_confirm_controls_are_listed() -> None:
    control = Control(name="plug", device="plug", confirm="POWER")
    assert list_thresholds([], {}, [control]) == {"POWER": ReadingThresholds(is_confirmation=True)}


def test_service_passes_the_thresholds_to_the_workers_of_its_stack(tmp_path: Path) -> None:
    (file := tmp_path / "edgewater.toml").write_text(RULES)
    (tmp_path / "run").mkdir()
    with open_commits(tmp_path / "lake", create=True) as lake:
        AlarmService(file, tmp_path, lake).run_once()
    assert ThresholdWatch(tmp_path / "run").reload()
