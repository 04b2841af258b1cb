"""What people import: `from edgewater import ...`, with and without the libraries of the cloud."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

import edgewater
import lake
from tests.house.sources import ROOT
from tests.kit.wait import DEADLINE_S

NAMES = ["Job", "Message", "every", "on_stream", "on_topic", "open", "readings", "testing"]


def run(code: str, *options: str) -> subprocess.CompletedProcess[str]:
    """Run `code` in an interpreter of its own."""
    return subprocess.run(
        [sys.executable, *options, "-c", code],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )


def test_every_public_name_is_found_and_listed() -> None:
    """Those that are for functions, jobs, queries and tests; what was looked up once is there."""
    assert [name for name in dir(edgewater) if name in NAMES] == NAMES
    assert all(getattr(edgewater, name) is getattr(edgewater, name) for name in NAMES)
    assert [name for name in dir(edgewater.testing) if name.endswith("Kit")] == ["FunctionKit", "JobKit"]
    assert edgewater.Job.__name__ == "Job"
    with pytest.raises(AttributeError, match="module 'edgewater' has no attribute 'evry'"):
        _ = edgewater.evry  # type: ignore[attr-defined]


def test_a_device_needs_nothing_of_the_cloud() -> None:
    """Not for functions, their tests or a star import, which leaves Python's `open` alone."""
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


def test_importing_it_loads_nothing_else() -> None:
    """Neither of ours nor of the standard library: that is what keeps it below 20 ms."""
    found = run("import sys; before = set(sys.modules); import edgewater; print(*sorted(set(sys.modules) - before))")
    assert set(found.stdout.split()) <= {"edgewater", "__future__"}, found


def test_open_takes_the_folder_of_up_and_the_lakes_own(tmp_path: Path) -> None:
    """Either is what people have at hand."""
    made = lake.open(tmp_path / "edgewater-data" / "lake", create=True)
    for place in ("edgewater-data", "edgewater-data/lake"):
        assert edgewater.open(tmp_path / place).lake_id == made.lake_id
