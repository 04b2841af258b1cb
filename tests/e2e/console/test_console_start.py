"""Test the console's first start on a machine that has no data folder."""

import os
from pathlib import Path

from tests.e2e.console.plant import write_points
from tests.support.forked import run
from tests.support.processes import Product, edgewater
from tests.support.services.http import call


def test_console_creates_a_missing_data_folder_and_says_so(tmp_path: Path) -> None:
    folder = tmp_path / "new" / "data"
    command = edgewater("console", "--dir", folder, "--port", "0", "--run-dir", tmp_path / "run")

    with Product(tmp_path / "run", "console", command) as console:
        assert call(console.ready()["port"], "GET", "/api/overview").status == 200
        assert f"created the directory {folder}" in console.tail()


def test_console_lowers_the_cpu_priority_of_its_queries_but_not_its_own(tmp_path: Path) -> None:
    write_points(tmp_path, "tank", "level", [(1_700_000_000, 1.0)])
    command = edgewater("console", "--dir", tmp_path, "--port", "0", "--run-dir", tmp_path / "run")
    console = Product(tmp_path / "run", "console", command)
    console.forked = False

    with console:
        assert call(console.ready()["port"], "POST", "/api/ask", {"sql": "SELECT 1"}).status == 200
        threads = Path(f"/proc/{console.pid}/task").iterdir()
        children = [int(pid) for thread in threads for pid in (thread / "children").read_text().split()]
        assert {os.getpriority(os.PRIO_PROCESS, pid) for pid in children} == {min(os.nice(0) + 10, 19)}
        assert os.getpriority(os.PRIO_PROCESS, console.pid) == os.nice(0)


def test_console_refuses_a_file_as_its_data_folder(tmp_path: Path) -> None:
    (tmp_path / "data").write_text("notes")

    result = run(edgewater("console", "--dir", tmp_path / "data", "--port", "0"))

    assert result.returncode == 1
    assert "is not a directory; choose another with --dir" in result.stderr
