"""The version of a job covers its modules and data files, and nothing that changes by itself."""

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from edgewater.system.shared_files.data_file_lists import read_data_file_list
from edgewater.system.shared_files.last_good_files import VARIABLE
from lake.commits import open_commits
from stream_jobs.jobs.job import Job
from stream_jobs.jobs.loader import load_job

JOB = """\
from pathlib import Path
import edgewater, pyarrow
HERE = Path(__file__).parent
job = edgewater.Job("scores")
{top}
@job.step(stream="readings", table="scores")
def score(rows):
    {step}
"""


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setenv(VARIABLE, str(tmp_path / "copies"))
    Path("copies").mkdir()
    Path("models").mkdir()
    yield
    sys.modules.pop("scoring_helper", None)


def load(top: str, step: str = "pass") -> Job:
    Path("scoring.py").write_text(JOB.format(top=top, step=step))
    return load_job("scoring.py", with_version=True)


def list_data_files() -> list[str]:
    return [path.name for path in read_data_file_list(Path("copies"), Path("scoring.py"))]


@pytest.mark.parametrize(
    ("name", "top", "step"),
    [
        ("scoring_helper.py", "import scoring_helper", "pass"),
        ("limits.csv", "(HERE / 'limits.csv').read_text()", "pass"),
        ("models/pump-1.dat", "[path.read_bytes() for path in HERE.glob('models/*')]", "pass"),
        ("models/net.onnx", "pyarrow.OSFile(str(HERE / 'models' / 'net.onnx')).close()", "pass"),
        ("lazy.joblib", "", "(HERE / 'lazy.joblib').read_bytes()"),
    ],
)
def test_version_follows_the_content_of_each_file_of_the_job(name: str, top: str, step: str) -> None:
    versions = []
    for content in ("1", "2", "1"):
        Path(name).write_text(content)
        versions.append(load(top, step).version)
    assert versions[0] == versions[2] != versions[1]


@pytest.mark.parametrize(
    "top",
    [
        "Path('cache.pkl').write_text('1'); Path('cache.pkl').read_text()",
        "Path(pyarrow.__file__).read_text()",
        "with edgewater.open('rows') as lake: lake.snapshot()",
    ],
)
def test_files_of_libraries_and_the_lake_and_those_that_the_job_writes_are_not_watched(top: str) -> None:
    open_commits("rows", create=True).close()
    load(top)
    assert list_data_files() == []


@pytest.mark.parametrize("step", ["Path('online.pkl').write_text('2')", "Path('new').replace('online.pkl')"])
def test_model_that_a_step_saves_is_no_longer_watched(step: str) -> None:
    Path("online.pkl").write_text("1")
    Path("new").write_text("2")
    job = load("Path('online.pkl').read_text()", step)
    assert list_data_files() == ["online.pkl"]

    job.steps[0].function(None)
    assert list_data_files() == []
