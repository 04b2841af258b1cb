"""Dead letters that a stateful step of an earlier release has stored can be shown and replayed."""

import json
from pathlib import Path

import pytest

import lake
from edgewater.cli.main import main
from lake.commits import open_commits
from tests.support.data.keyed_steps import FIRST, table_of
from tests.support.ports import free_port
from tests.support.processes import Product, edgewater
from tests.support.services.released import released_program, run_by
from tests.support.wait import until

JOB = """
from edgewater import Job
job = Job("meter")

@job.step(stream="wide", table="ratios", key="device")
def ratio(row, state):
    return {"ratio": RATIO}
"""


def test_replay_clears_the_letters_of_failed_rows_and_rejected_results(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file, place = tmp_path / "meter.py", tmp_path / "lake"
    file.write_text(JOB.replace("RATIO", '100 / row["flow"] if row["flow"] >= 0 else object'))
    readings = [{"ts": FIRST, "device": str(value), "name": "flow", "value": value} for value in (1.0, 0.0, -1.0)]
    with open_commits(place, create=True) as here:
        here.write({"readings": table_of(readings)})
    options = ["--name", "job", "--run-dir", tmp_path / "run", "--bootstrap-servers", f"127.0.0.1:{free_port()}"]
    worker = Product(tmp_path / "run", "job", edgewater("worker", "run", "--job", file, "--lake", place, *options))
    with run_by(worker, released_program("ce631682")), lake.open(place) as opened:
        until(lambda: len(opened.query("FROM dead_letters").dicts()) == 2, what="the dead letters")

    assert main(["dead-letters", "list", "--json", "--dir", str(place)]) == 0
    for letter in map(json.loads, capsys.readouterr().out.splitlines()):
        assert letter["step_table"] is None
        assert main(["dead-letters", "show", letter["id"], "--dir", str(place)]) == 0
        assert letter["reason"] in capsys.readouterr().out

    file.write_text(JOB.replace("RATIO", 'row["flow"]'))
    assert main(["dead-letters", "replay", "--all", "--jobs", str(file), "--dir", str(place)]) == 0
    assert "2 dead letters replayed" in capsys.readouterr().out
    with lake.open(place) as opened:
        assert opened.query("FROM dead_letters").dicts() == []
        assert len(opened.query("FROM ratios").dicts()) == 3
