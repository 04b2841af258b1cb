"""The units of a stream's columns in the terminal output of `edgewater query`."""

from datetime import UTC, datetime
from pathlib import Path

import pyarrow as pa
import pytest

from edgewater.cli.main import main
from lake.commits import open_commits
from lake.devices.registry import update_registry


def test_column_has_the_unit_of_its_stream_or_else_that_of_its_name(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    rows = pa.table({"device": ["motor", "fan"], "rms": [1.5, 2.5], "peak": [3.0, 4.0]})
    units = {"*": {"rms.unit": "V", "vibration.rms.unit": "mm/s"}, "fan": {"vibration.peak.unit": "g"}}
    with open_commits(tmp_path / "lake", create=True) as lake:
        lake.write({"vibration": rows, "supply": rows})
        update_registry(lake, units, datetime.now(UTC))

    def read_heading(sql: str) -> str:
        assert main(["query", sql, "--dir", str(tmp_path)]) == 0
        return " ".join(capsys.readouterr().out.splitlines()[0].split())

    assert read_heading("FROM Vibration") == "device rms (mm/s) peak"
    assert read_heading("FROM vibration WHERE device = 'fan'") == "device rms (mm/s) peak (g)"
    assert read_heading("SELECT max(rms) AS rms FROM supply") == "rms (V)"
    assert read_heading("SELECT rms * 2 AS rms FROM vibration") == "rms"
    assert read_heading("SELECT rms FROM vibration UNION ALL SELECT rms FROM supply") == "rms"
