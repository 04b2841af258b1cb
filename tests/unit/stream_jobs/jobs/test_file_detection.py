"""Tests for detecting whether a file given to `edgewater up` holds functions or a job."""

from pathlib import Path

import pytest

from edgewater.errors import StopError
from edgewater_server.stack.up import UpCommand, UpOptions
from edgewater_server.stack.up_options import classify_files
from stream_jobs.jobs.file_detection import detect_file_kinds

FUNCTION = "from edgewater import every\n\n@every(1)\ndef boiler():\n    return 71.5\n"
JOB = "from edgewater import Job\n\njob = Job('alerts')\n"


@pytest.mark.parametrize(
    ("source", "kinds"),
    [
        (FUNCTION, {"function"}),
        ("from edgewater import on_topic as on\n@on('a/#')\ndef f(message): ...", {"function"}),
        ("import edgewater as ew\n@ew.on_stream('readings', stream='s')\ndef f(rows): ...", {"function"}),
        ("import edgewater\ntry:\n    f = edgewater.every(1)(print)\nfinally:\n    pass", {"function"}),
        ("from edgewater import *\n@every(1)\ndef f(): ...", {"function"}),
        ("import edge_agent.functions.api\n@edge_agent.functions.api.every(1)\ndef f(): ...", {"function"}),
        ("from flask import Flask\napp = Flask(__name__)", {"function"}),
        ("from mysite import create\nif True:\n    application: object = create()", {"function"}),
        ("from mysite import wsgi as app", {"function"}),
        ("def app(environ, start_response): ...", {"function"}),
        ("try:\n    import x\nexcept ImportError:\n    def app(e, s): ...", {"function"}),
        (JOB, {"job"}),
        ("import edgewater\nj = edgewater.Job('a')", {"job"}),
        ("from stream_jobs import Job\nj = Job('a')", {"job"}),  # Loading it then names the wrong import.
        ("from edgewater import Job\napp = 'alerts'\nj = Job(app)", {"job"}),
        (FUNCTION + JOB, {"function", "job"}),
    ],
)
def test_file_kind_is_detected_from_imports_and_wsgi_names(tmp_path: Path, source: str, kinds: set[str]) -> None:
    file = tmp_path / "mine.py"
    file.write_text(source)
    assert detect_file_kinds(file) == kinds


def test_sql_file_is_a_job(tmp_path: Path) -> None:
    (file := tmp_path / "means.sql").write_text("SELECT avg(value) FROM readings")
    assert classify_files(UpOptions(directory=tmp_path, files=(file,))).jobs == (file,)
    assert classify_files(UpOptions(directory=tmp_path, jobs=(file,))).jobs == (file,)


@pytest.mark.parametrize(
    "source",
    [
        "",
        "print('hello')",
        "from edgewater import every",
        "from celery import every\n@every(1)\ndef f(): ...",
        "from .edgewater import every\n@every(1)\ndef f(): ...",
        "def make():\n    app = 1\nclass A:\n    app = make()",
    ],
)
def test_file_with_nothing_to_run_is_rejected_with_what_was_expected(tmp_path: Path, source: str) -> None:
    file = tmp_path / "mine.py"
    file.write_text(source + "\nraise SystemExit('this was run')")
    with pytest.raises(StopError, match=r"(?s)mine\.py has nothing to run.*@every.*@on_topic.*WSGI.*Job.*--jobs"):
        UpCommand(UpOptions(directory=tmp_path, files=(file,)))


def test_classified_files_are_merged_with_explicit_options_without_duplicates(tmp_path: Path) -> None:
    boiler, alerts, both = (tmp_path / name for name in ("boiler.py", "alerts.py", "both.py"))
    for file, source in ((boiler, FUNCTION), (alerts, JOB), (both, FUNCTION + JOB)):
        file.write_text(source)
    options = UpCommand(UpOptions(directory=tmp_path, files=(boiler, alerts, both), functions=(boiler,))).options
    assert options.functions == (boiler, both)
    assert options.jobs == (alerts, both)
