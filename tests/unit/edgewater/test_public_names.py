"""The names that users import from `edgewater`, with and without the server's libraries."""

import ast
import inspect
import subprocess
import sys
from pathlib import Path

import pytest

import edgewater
import lake
from edgewater import errors
from lake.query.engine import ResultStream
from tests.repository.sources import ROOT
from tests.support.wait import DEADLINE_S

NAMES = ["Job", "Message", "config", "every", "on_stream", "on_topic", "open", "readings", "testing"]


def run(code: str, *options: str) -> subprocess.CompletedProcess[str]:
    """Run `code` in a new interpreter."""
    return subprocess.run(
        [sys.executable, *options, "-c", code],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )


def test_every_public_name_is_importable_and_listed_by_dir() -> None:
    assert [name for name in dir(edgewater) if name in NAMES] == NAMES
    assert all(getattr(edgewater, name) is getattr(edgewater, name) for name in NAMES)
    assert [name for name in dir(edgewater.testing) if name.endswith("Kit")] == ["FunctionKit", "JobKit"]
    assert edgewater.Job.__name__ == "Job"
    with pytest.raises(AttributeError, match="module 'edgewater' has no attribute 'evry'"):
        _ = edgewater.evry  # type: ignore[attr-defined]


def test_device_api_works_without_server_libraries() -> None:
    found = run(
        "import sys\n"
        "for name in ('pyarrow', 'deltalake', 'duckdb', 'kafka', 'faust'): sys.modules[name] = None\n"
        "from edgewater import *\n"
        "from edgewater.testing import FunctionKit\n"
        "import builtins, edgewater\n"
        "assert open is builtins.open and every is edgewater.every and Message and on_topic and on_stream\n"
        "assert not {'lake', 'stream_jobs', 'edgewater_server'} & set(sys.modules)\n"
        "for name in ('Job', 'open'):\n"
        "    try: getattr(edgewater, name)\n"
        "    except ModuleNotFoundError as error: print(error)\n"
    )
    assert (found.returncode, found.stderr) == (0, "")
    assert found.stdout == (
        "edgewater.Job needs pyarrow, which is not installed: pip install '.[stream]' in your clone of Edgewater\n"
        "edgewater.open needs pyarrow, which is not installed: pip install '.[lake]' in your clone of Edgewater\n"
    )


def test_importing_edgewater_imports_no_other_module() -> None:
    """This keeps the import below 20 ms."""
    found = run("import sys; before = set(sys.modules); import edgewater; print(*sorted(set(sys.modules) - before))")
    assert set(found.stdout.split()) <= {"edgewater", "__future__"}, found


def test_open_accepts_the_data_folder_or_the_lake_folder(tmp_path: Path) -> None:
    made = lake.open(tmp_path / "edgewater-data" / "lake", create=True)
    for place in ("edgewater-data", "edgewater-data/lake"):
        assert edgewater.open(tmp_path / place).lake_id == made.lake_id


LAKE_NAMES = ("ConflictError", "Lake", "Result", "Snapshot", "Table", "Transaction")
ERROR_NAMES = [name for name in errors.__all__ if name.endswith("Error")]


def test_errors_and_lake_types_are_exported_outside_all() -> None:
    for module, names in ((errors, ERROR_NAMES), (lake, LAKE_NAMES)):
        for name in names:
            assert getattr(edgewater, name) is getattr(module, name)
            assert name in dir(edgewater)
            assert name not in edgewater.__all__


def test_type_checkers_see_the_errors_and_lake_types() -> None:
    stub = ast.parse(Path(edgewater.__file__).with_suffix(".pyi").read_text())
    # A stub exports a name that it imports as itself.
    exported = {node.name for node in ast.walk(stub) if isinstance(node, ast.alias) and node.asname == node.name}
    assert {*LAKE_NAMES, *ERROR_NAMES} <= exported


def test_device_gets_the_errors_and_is_told_which_extra_has_the_lake_types() -> None:
    result = run(
        "import sys, edgewater\n"
        "for name in ('pyarrow', 'deltalake', 'duckdb'): sys.modules[name] = None\n"
        f"from edgewater import {', '.join(ERROR_NAMES)}\n"
        "assert 'lake' not in sys.modules\n"
        f"for name in {LAKE_NAMES}:\n"
        "    try: getattr(edgewater, name)\n"
        "    except ModuleNotFoundError as error: print(error)\n"
    )
    assert (result.returncode, result.stderr) == (0, "")
    assert result.stdout.splitlines() == [
        f"edgewater.{name} needs pyarrow, which is not installed: pip install '.[lake]' in your clone of Edgewater"
        for name in LAKE_NAMES
    ]


def list_public_callables():
    exported = [getattr(edgewater, name) for name in dir(edgewater) if name[0] != "_" and name != "annotations"]
    exported += [edgewater.testing.FunctionKit, edgewater.testing.JobKit, ResultStream]
    for value in filter(callable, exported):
        if not (inspect.isclass(value) and issubclass(value, Exception)):
            yield value
        for name, member in inspect.getmembers(value) if inspect.isclass(value) else ():
            function = member.fget if isinstance(member, property) else member
            if inspect.isfunction(function) and not name.startswith("_"):
                yield function


def test_signatures_of_the_public_api_can_be_inspected():
    """Notebooks and editors call `inspect.signature()`, which evaluates annotations."""
    signatures = {value.__qualname__: inspect.signature(value) for value in list_public_callables()}

    assert {"open", "Job", "Lake.transaction", "Snapshot.stream", "Table.scan", "JobKit.feed"} <= set(signatures)
