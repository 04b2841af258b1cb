"""An interrupted rerun resumes only with the model that it began with."""

import sys
from pathlib import Path
from unittest import mock

import pytest

import lake
from edgewater.cli.main import main
from stream_jobs.engine.steps.rerun import Rerun
from tests.support.data.lake_rows import readings

JOB = """
from pathlib import Path
from edgewater import Job

job = Job("scores")
SCORE = int(Path(__file__).with_name("fitted.dat").read_text())

@job.step(stream="readings", table="scores", key="device")
def score(row, state):
    return {"score": SCORE}
"""


@pytest.mark.parametrize(("score", "resumes"), [(1, True), (2, False)])
def test_interrupted_rerun_starts_over_after_a_refit(
    score: int, resumes: bool, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "path", [*sys.path])
    with lake.open(tmp_path / "lake", create=True) as here:
        here.commit({"readings": readings(7, device="cellar")})
    (tmp_path / "scoring.py").write_text(JOB)
    command = ["jobs", "rerun", str(tmp_path / "scoring.py"), "--dir", str(tmp_path)]

    (tmp_path / "fitted.dat").write_text("1")
    with mock.patch.object(Rerun, "commit", side_effect=KeyboardInterrupt):
        assert main(command) != 0
    (tmp_path / "fitted.dat").write_text(str(score))
    assert main(command) == 0

    assert ("resuming after" in capsys.readouterr().out) == resumes
    with lake.open(tmp_path / "lake") as here:
        assert here.query("SELECT score FROM scores").dicts() == [{"score": score}] * 7
