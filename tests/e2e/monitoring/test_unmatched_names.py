"""Test the warnings of a running stack about configured names that match nothing."""

from pathlib import Path

import pytest

from tests.support.services.running_stack import RunningStack
from tests.support.wait import until

FUNCTION = """
from edgewater import every

@every(0.5)
def boiler():
    return {"temperature": 20.0}

@every(0.5, stream="doors")
def door():
    return {"open": True}
"""
STEPS = """
from edgewater import Job

job = Job("house")

@job.step(stream="Doors", table="openings")
def opened(rows):
    return rows
"""
SETTINGS = """
[agent]
stream_priorities = "siren=0"

[worker]
retention = "reading=30d,openings=1y"

[[alarms]]
name = "too hot"
reading = "temprature"
above = 80
to = []

[[results]]
table = "door"
to = "file"

[to.file]
file = "results.jsonl"
"""


@pytest.mark.extended
def test_up_and_status_warn_until_each_name_is_corrected_or_appears(tmp_path: Path) -> None:
    texts = {"boiler.py": FUNCTION, "house.py": STEPS, "means.sql": "FROM readings WHERE name = 'pressure'"}
    for name, text in {**texts, "edgewater.toml": SETTINGS.replace("results.jsonl", str(tmp_path / "out"))}.items():
        (tmp_path / name).write_text(text)
    files = [str(tmp_path / name) for name in texts]
    options = ("--config", str(tmp_path / "edgewater.toml"), "--mqtt-port", "0", "--http-port", "0")
    up = RunningStack(tmp_path / "data", *files, *options)

    def has_warnings(expected: dict[str, str]) -> bool:
        exit_status, document = up.status()
        return exit_status == 0 and {entry["name"]: entry["nearest"] for entry in document["warnings"]} == expected

    def edit(name: str, old: str, new: str) -> None:
        (tmp_path / "new").write_text((tmp_path / name).read_text().replace(old, new))
        (tmp_path / "new").replace(tmp_path / name)

    try:
        up.start()
        nearest = {"reading": "readings", "temprature": "temperature", "door": "doors", "Doors": "doors"}
        expected = {**nearest, "pressure": "", "siren": ""}
        until(lambda: has_warnings(expected), what="all warnings")
        until(lambda: up.output.count("  warning: ") == len(expected), what="the warnings in the output of up")

        edit("edgewater.toml", "temprature", "temperature")
        edit("edgewater.toml", '"door"', '"doors"')
        edit("house.py", "Doors", "doors")
        siren = '\n@every(60, stream="siren")\ndef siren():\n    return None\n'
        edit("boiler.py", "20.0}\n", '20.0, "pressure": 1.0}\n' + siren)
        until(lambda: has_warnings({"reading": "readings"}), what="only the warning about retention")
        until(lambda: up.output.count("warning cleared: ") == len(expected) - 1, what="the cleared warnings")
        assert up.output.count("retention names the table") == 1
    finally:
        up.product.kill()
