"""The names that users import from `edgewater`, with and without the server's libraries."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

import edgewater
import lake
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
        "for name in ('pyarrow', 'deltalake', 'duckdb', 'kafka', 'faust', 'amqtt'): sys.modules[name] = None\n"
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
        "edgewater.Job needs pyarrow, which is not installed: pip install 'edgewater[stream]'\n"
        "edgewater.open needs pyarrow, which is not installed: pip install 'edgewater[lake]'\n"
    )


def test_importing_edgewater_imports_no_other_module() -> None:
    """This keeps the import below 20 ms."""
    found = run("import sys; before = set(sys.modules); import edgewater; print(*sorted(set(sys.modules) - before))")
    assert set(found.stdout.split()) <= {"edgewater", "__future__"}, found


def test_open_accepts_the_data_folder_or_the_lake_folder(tmp_path: Path) -> None:
    made = lake.open(tmp_path / "edgewater-data" / "lake", create=True)
    for place in ("edgewater-data", "edgewater-data/lake"):
        assert edgewater.open(tmp_path / place).lake_id == made.lake_id
