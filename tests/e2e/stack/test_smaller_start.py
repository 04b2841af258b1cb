"""`up` warns if it runs less than last time, and refuses to replace a lake that is gone."""

from pathlib import Path

import pytest

from tests.support.forked import run
from tests.support.processes import edgewater
from tests.support.services.running_stack import RunningStack
from tests.support.wait import until

FUNCTION = "from edgewater import every\n\n@every(0.2)\ndef boiler():\n    return {'heat': 1.0}\n"
PORTS = ("--mqtt-port", "0", "--http-port", "0")


@pytest.mark.extended
def test_up_misses_its_lake_and_its_functions(tmp_path: Path) -> None:
    data = tmp_path / "data"
    (tmp_path / "boiler.py").write_text(FUNCTION)
    up = RunningStack(data, str(tmp_path / "boiler.py"), *PORTS)
    try:
        until(up.start().rows, what="the first rows")
        assert up.interrupt() == 0

        (data / "lake").rename(tmp_path / "unmounted")
        for _ in range(2):
            refused = run(edgewater("up", "--dir", data, *PORTS))
            assert refused.returncode == 1
            assert "is gone" in refused.stderr
        assert not (data / "lake").exists()

        up = RunningStack(data, "--new-lake", *PORTS)
        up.start()
        assert "function file boiler.py" in str(up.status()[1]["warnings"])
        until(lambda: "runs less than last time" in up.output, what="the warning")
        assert up.interrupt() == 0
    finally:
        up.product.kill()
