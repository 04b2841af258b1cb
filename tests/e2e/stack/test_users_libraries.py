"""Users' code gets the installed libraries as they are, in whichever service it runs."""

import pytest

import lake
from tests.support.services.running_stack import RunningStack
from tests.support.wait import until

FUNCTION = """
from edgewater import every

@every(0.2)
def oven():
    return {"temperature": 95.5}
"""
JOB = """
import pandas as pd
from edgewater import Job

job = Job("frames")

@job.step(stream="readings", table="frames", key="device")
def frames(row, state):
    return pd.DataFrame({"number": pd.Series([pd.NA, 1], dtype=object)})
"""
RECEIVER = """
from pathlib import Path
import pandas as pd

def store(messages):
    pd.DataFrame(messages).to_csv(Path(__file__).with_name("alarms.csv"))
"""
SETTINGS = """
[[alarms]]
name = "overheated"
reading = "temperature"
above = 80
to = "sheet"

[to.sheet]
python = "sheet.py:store"
"""


@pytest.mark.extended
def test_receiver_and_step_use_pandas_in_a_running_stack(tmp_path, executed):
    files = {"oven.py": FUNCTION, "frames.py": JOB, "sheet.py": RECEIVER, "edgewater.toml": SETTINGS, "alarms.csv": ""}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    arguments = [tmp_path / "oven.py", tmp_path / "frames.py", "--config", tmp_path / "edgewater.toml"]

    up = RunningStack(tmp_path / "data", *map(str, arguments), "--mqtt-port", "0")
    with up.start().product:
        until(lambda: "overheated" in (tmp_path / "alarms.csv").read_text(), what="the receiver's file")

        with lake.open(up.directory) as opened:
            until(lambda: "frames" in opened.snapshot().tables, what="the step's results")
            assert {row["number"] for row in opened.query("FROM frames").dicts()} == {None, 1}
