"""Test that `status` names a damaged file of a running stack, and that the repair needs no restart."""

import pytest

import lake
from tests.support.data.damaged_lake import append_readings, flip
from tests.support.forked import run
from tests.support.processes import edgewater
from tests.support.services.running_stack import RunningStack
from tests.support.wait import until

FUNCTION = """
from edgewater import every

@every(0.2)
def meter():
    return {"level": 1}
"""


@pytest.mark.extended
def test_status_names_a_damaged_file_until_it_is_repaired(tmp_path):
    directory = tmp_path / "data"
    with lake.open(directory / "lake", create=True) as handle:
        path = append_readings(handle._commits, "pump")
    (tmp_path / "meter.py").write_text(FUNCTION)

    def is_named_by_status():
        return path.name in run(edgewater("status", "--dir", directory)).stdout

    flip(path)
    running = RunningStack(directory, str(tmp_path / "meter.py"))
    try:
        running.start()
        until(is_named_by_status, what="the warning")

        assert "of pump" in run(edgewater("lake", "repair", "--yes", "--dir", directory), check=True).stdout
        until(lambda: not is_named_by_status(), what="the end of the warning")
        rows = running.rows()
        until(lambda: running.rows() > rows, what="more rows")
    finally:
        running.interrupt()
