"""Tests for loading job files, and for the errors that invalid files produce."""

import sys
from collections.abc import Iterator
from pathlib import Path

import pyarrow as pa
import pytest

from edgewater.errors import StopError
from edgewater.testing import JobKit
from stream_jobs.jobs import default_job
from stream_jobs.jobs.job import Job, run_steps
from stream_jobs.jobs.loader import FILE_BYTES_MAX, load_job

GOOD = """from edgewater import Job

job = Job("alarms")

@job.step(stream="readings", table="alarms")
def alarms(rows):
    return rows
"""


@pytest.fixture(autouse=True)
def _imports(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Undo a job file's changes to this process's imports after each test."""
    monkeypatch.setattr(sys, "path", list(sys.path))
    before = set(sys.modules)
    yield
    for name in set(sys.modules) - before:
        # Libraries stay, because some of them cannot be imported twice.
        if str(getattr(sys.modules[name], "__file__", "")).startswith(str(tmp_path)):
            del sys.modules[name]


def _written(directory: Path, text: str, name: str = "my_alarms.py") -> Path:
    path = directory / name
    path.write_text(text, "utf-8")
    return path


def test_job_file_is_loaded_and_can_import_its_neighbors(tmp_path: Path) -> None:
    _written(tmp_path, "LIMIT = 7", "my_limits.py")
    job = load_job(_written(tmp_path, "from my_limits import LIMIT\n" + GOOD))
    assert (job.name, job.tables, job.is_default) == ("alarms", ["alarms"], False)


def test_empty_path_loads_the_default_job() -> None:
    assert load_job("") is default_job.job
    assert default_job.job.tables == ["readings", "readings_text", "dead_letters", "clock_corrections"]
    assert default_job.job.is_default


def test_step_traceback_starts_at_the_line_in_the_job_file(tmp_path: Path) -> None:
    path = _written(tmp_path, GOOD.replace("return rows", "return rows.no_such_method()"))
    (failure,) = run_steps(load_job(path), "readings", pa.table({"value": [1.0]}), [1]).failures
    assert f'File "{path}", line 7, in alarms\n    return rows.no_such_method()' in failure.reason
    assert failure.reason.startswith("step alarms raised\nTraceback (most recent call last):\n  File")
    assert "jobs.py" not in failure.reason


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("x = 1\ny = (\n", r"my_alarms\.py:2: SyntaxError: .*; fix the file"),
        ("import no_such_thing\n", r"my_alarms\.py:1: ModuleNotFoundError: No module named 'no_such_thing'; inst"),
        ("from stream_jobs import Job\n", r"\.py:1: ImportError: cannot import name 'Job' from [^;]*; fix the file"),
        ("\ndef f():\n    return 1 / 0\n\nf()\n", r"my_alarms\.py:3: ZeroDivisionError: division by zero; fix"),
        ("import sys\nsys.exit(3)\n", r"my_alarms\.py:2: SystemExit: 3; fix the file"),
        ("x = 1\n", r"my_alarms\.py declares no job; write `from .* import Job` and `job = Job\(\"my_alarms\"\)`"),
        (GOOD + "other = Job('b')\n", r"declares 2 jobs: job \(line 3\), other \(line 8\); a file has one"),
        ("from edgewater import Job\njob = Job('x')\n", r"my_alarms\.py:2: job x has nothing to do; put @job\.step"),
        (GOOD.replace('"alarms"', '"readings"', 1), r"my_alarms\.py:3: the job is named readings, as Edgewater's own"),
        (GOOD.replace("(rows)", "(rows, more)"), r"my_alarms\.py:5: step alarms takes \(rows, more\); a step takes"),
        (GOOD.replace("def ", "async def "),
         r"my_alarms\.py:5: step alarms is not a plain function; write `def alarms"),
        (GOOD.replace('table="alarms"', 'table="dead_letters"'), r":5: table dead_letters is written by Edgewater's"),
        (GOOD.replace('stream="readings"', 'stream="Alarms"'), r":5: table alarms has every row of stream Alarms"),
        (GOOD.replace('table="alarms"', 'table="Alarms"'), r":5: table name 'Alarms' is not allowed; use at most 63"),
        (GOOD.replace('stream="readings"', 'stream="a b"'), r":5: stream name 'a b' is not allowed"),
        (GOOD.replace(', table="alarms"', ""), r":5: a step of job alarms needs table="),
    ],
)  # fmt: skip
def test_invalid_job_file_is_rejected_with_its_line(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(StopError, match=message):
        load_job(_written(tmp_path, text))


def test_missing_oversized_or_misnamed_file_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(StopError, match=r"none\.py does not exist; check the path"):
        load_job(tmp_path / "none.py")
    with pytest.raises(StopError, match="cannot be read: Is a directory"):
        load_job(tmp_path)
    with pytest.raises(StopError, match="is not a Python file"):
        load_job(_written(tmp_path, GOOD, "job.txt"))
    with pytest.raises(StopError, match="the most is"):
        load_job(_written(tmp_path, "#" * (FILE_BYTES_MAX + 1)))
    for name in ("json.py", "lake.py"):
        with pytest.raises(StopError, match=f"has the name of a module that others import; rename it, as my_{name}"):
            load_job(_written(tmp_path, GOOD, name))


QUERY = "-- Hot rooms\r\nSELECT value FROM readings WHERE name = 'Küche' AND value > 20; -- in °C\r\n"


@pytest.mark.parametrize(("encoding", "line"), [("utf-16", 1), ("cp1252", 2)])
def test_sql_file_that_is_not_utf_8_is_refused_with_its_line(tmp_path: Path, encoding: str, line: int) -> None:
    (file := tmp_path / "hot.sql").write_bytes("SELECT *\nFROM readings WHERE name = 'Küche'".encode(encoding))
    with pytest.raises(StopError, match=rf"hot\.sql:{line}: this is not UTF-8"):
        load_job(file)
    with pytest.raises(StopError, match=rf"hot\.sql:{line}: this is not UTF-8"):
        Job("other").sql("hot", file)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_sql_file_is_loaded_as_a_job_named_after_it(tmp_path: Path, encoding: str) -> None:
    (file := tmp_path / "Hot.SQL").write_bytes(QUERY.encode(encoding))
    (job := Job("other")).sql("hot", file)
    assert load_job(file).name == "hot"
    for kit in (JobKit(file), JobKit(job)):
        kit.feed("readings", [{"name": "Küche", "value": 19.0}, {"name": "Küche", "value": 23.0}])
        assert kit.tables["hot"].to_pylist() == [{"value": 23.0}]


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("my query.sql", QUERY, r"my query\.sql: the table is named after the file, and table name 'my query' is not"),
        ("readings.sql", QUERY, "named after the file, and table readings is Edgewater's own"),
        ("empty.sql", "-- nothing\n", r"empty\.sql:1: empty: 0 statements; a table is one SELECT"),
        ("two.sql", "SELECT 1; SELECT 2", "2 statements"),
        ("typo.sql", "SELECT vale FROM readings", r"typo\.sql:1: typo: .*vale"),
    ],
)
def test_invalid_sql_file_is_rejected_with_the_cause(tmp_path: Path, name: str, text: str, expected: str) -> None:
    with pytest.raises(StopError, match=expected):
        load_job(_written(tmp_path, text, name))


MODERN = """from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple, TypedDict
from edgewater import Job

if TYPE_CHECKING:
    from datetime import datetime
    import pyarrow as pa

type Row = dict[str, datetime]
job = Job("modern")
LABEL = t"job {job}"

@dataclass
class Counter:
    total: float
    last: datetime | None = None

class Total(NamedTuple):
    ts: datetime
    total: float

class Ended(TypedDict):
    ts: datetime
    total: float

@job.step(stream="readings", table="copies")
def copies[Rows: pa.Table](rows: Rows, spare: pa.Table | None = None) -> Rows:
    try:
        return rows.select(["value"])
    except KeyError, IndexError:
        return rows

def dump(state: Counter, at: datetime | None = None) -> bytes:
    return str(state.total).encode()

def end(key: pa.Scalar, state: Counter) -> Ended | None:
    return None

@job.step(
    stream="readings", table="totals", key="device", state=Counter(0.0), idle="1 h", on_idle=end,
    codec=(dump, lambda data: Counter(float(data))),
)
def totals(row: Row, state: Counter, at: datetime | None = None) -> Total:
    state.total += row["value"]
    return Total(row["ts"], state.total)
"""


def test_job_may_use_new_syntax_and_type_hints_that_only_a_type_checker_imports(tmp_path):
    kit = JobKit(_written(tmp_path, MODERN))

    kit.feed("readings", [{"name": "a", "value": 1.5}, {"name": "a", "value": 2.0}])

    assert kit.dead_letters == []
    assert kit.tables["copies"]["value"].to_pylist() == [1.5, 2.0]
    assert sorted(kit.tables["totals"]["total"].to_pylist()) == [1.5, 3.5]


def test_step_with_too_many_arguments_is_shown_with_its_type_hints_as_written(tmp_path):
    path = _written(tmp_path, GOOD.replace("alarms(rows)", "alarms(rows: pa.Table, limit: float)"))

    with pytest.raises(StopError, match=r"step alarms takes \(rows: pa\.Table, limit: float\); a step takes one"):
        load_job(path)
