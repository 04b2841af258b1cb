"""What `edgewater up FILE...` takes a file for, by its source alone."""

from __future__ import annotations

from pathlib import Path

import pytest

from edgewater.errors import StopError
from edgewater_server.stack.file_detection import kinds_of
from edgewater_server.stack.up import Up, UpOptions
from edgewater_server.stack.up_options import sorted_files

FUNCTION = "from edgewater import every\n\n@every(1)\ndef boiler():\n    return 71.5\n"
JOB = "from edgewater import Job\n\njob = Job('alerts')\n"


@pytest.mark.parametrize(
    ("source", "kinds"),
    [
        (FUNCTION, {"function"}),
        ("from edge_agent import on_topic as on\n@on('a/#')\ndef f(message): ...", {"function"}),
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
        ("import stream_jobs\nj = stream_jobs.Job('a')", {"job"}),
        ("from stream_jobs import Job\napp = 'alerts'\nj = Job(app)", {"job"}),
        (FUNCTION + JOB, {"function", "job"}),
    ],
)
def test_what_a_file_is(tmp_path: Path, source: str, kinds: set[str]) -> None:
    """Names as they are imported, and a WSGI application wherever a module binds it."""
    file = tmp_path / "mine.py"
    file.write_text(source)
    assert kinds_of(file) == kinds


def test_a_query_is_a_job(tmp_path: Path) -> None:
    """By the end of its name, and not read as Python."""
    (file := tmp_path / "means.sql").write_text("SELECT avg(value) FROM readings")
    assert sorted_files(UpOptions(directory=tmp_path, files=(file,))).jobs == (file,)
    assert sorted_files(UpOptions(directory=tmp_path, jobs=(file,))).jobs == (file,)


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
def test_a_file_that_is_nothing_of_it_is_refused_with_what_was_looked_for(tmp_path: Path, source: str) -> None:
    """Before anything starts, and without running it."""
    file = tmp_path / "mine.py"
    file.write_text(source + "\nraise SystemExit('this was run')")
    with pytest.raises(StopError, match=r"(?s)mine\.py has nothing to run.*@every.*@on_topic.*WSGI.*Job.*--jobs"):
        Up(UpOptions(directory=tmp_path, files=(file,)))


def test_files_are_sorted_to_those_that_options_name(tmp_path: Path) -> None:
    """A file that an option names too runs once; one with both runs as both."""
    boiler, alerts, both = (tmp_path / name for name in ("boiler.py", "alerts.py", "both.py"))
    for file, source in ((boiler, FUNCTION), (alerts, JOB), (both, FUNCTION + JOB)):
        file.write_text(source)
    options = Up(UpOptions(directory=tmp_path, files=(boiler, alerts, both), functions=(boiler,))).options
    assert options.functions == (boiler, both)
    assert options.jobs == (alerts, both)
