"""Tests for examples/query_lake.py."""

import subprocess
import sys
from pathlib import Path

from tests.support.data.landed_lake import landed_lake
from tests.support.wait import DEADLINE_S

ROOT = Path(__file__).parents[3]


def test_example_reads_the_lake_with_sql_pandas_and_polars(tmp_path: Path) -> None:
    landed_lake(tmp_path / "lake").close()
    done = subprocess.run(
        [sys.executable, ROOT / "examples" / "query_lake.py", tmp_path],
        cwd=ROOT,
        env={"PATH": "", "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert "pi4" in done.stdout
    assert "pandas: 10 rows of pi4 in its last hour" in done.stdout
    assert "Polars: " in done.stdout
