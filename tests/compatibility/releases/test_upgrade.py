"""Test upgrading a device that a release installed to the current code, and back again."""

import json
import os
import subprocess
import sys
import tomllib
from itertools import pairwise
from pathlib import Path

import pytest
from packaging.version import Version

from edge_agent.install.paths import InstallLayout, user_layout
from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.protocol.wire import batch_body, decode_header
from tests.support.cases import extended_except
from tests.support.fakes.acknowledger import Acknowledger
from tests.support.fakes.fake_systemd import FakeSystemd
from tests.support.processes import ROOT
from tests.support.required import requires
from tests.support.services.device_python import DEVICE_PYTHON, fetch_device_libraries
from tests.support.services.released import released_program, wheel_of
from tests.support.services.released_wheels import LATEST_RELEASE, RELEASES, released_wheel
from tests.support.services.servers import EmbeddedMqtt
from tests.support.wait import until

FUNCTION = """
import itertools

try:
    from edge_agent import every  # The first release has no other import.
except ImportError:
    from edgewater import every

numbers = itertools.count()

@every(0.1)
def boiler():
    return {"number": next(numbers)}
"""


@pytest.mark.timeout(600)
@pytest.mark.parametrize("commit", extended_except(RELEASES, LATEST_RELEASE))
def test_installed_device_upgrades_and_downgrades_without_losing_rows(commit: str, tmp_path: Path) -> None:
    """The release's launcher starts the current agent and passes its trial. The current `upgrade` then reinstalls the
    release. Each version delivers the backlog that the previous one left.
    """
    requires("device-python")
    released = released_program(commit)
    today = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["version"]
    (tmp_path / "boiler.py").write_text(FUNCTION)
    home = tmp_path / "home"
    (home / "run").mkdir(parents=True)
    bare = {"PATH": "/usr/bin:/bin", "HOME": str(home), "XDG_RUNTIME_DIR": str(home / "run")}
    layout = user_layout(bare, os.getuid())

    def run(*command: str | Path, **more: str) -> None:
        done = subprocess.run(command, env=bare | more, cwd=home, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr

    with EmbeddedMqtt(tmp_path / "run") as broker, Acknowledger(broker.port) as bridge:
        options = ("--user", "--device", "pump-7", "--mqtt", broker.url, "--python", DEVICE_PYTHON)
        install = (DEVICE_PYTHON, "-m", "edge_agent.cli", "agent", "install", tmp_path / "boiler.py", *options)
        run(*install, PYTHONPATH=os.pathsep.join(map(str, (released, fetch_device_libraries()))))
        first = os.readlink(layout.current)
        assert Version(first) < Version(today), "raise the version: `agent upgrade` does nothing between equal ones"
        launcher = layout.launcher.read_bytes()
        assert launcher == (released / "edge_agent" / "install" / "launch.py").read_bytes()
        # Its patience to drain, where nobody answers.
        layout.settings.write_text(layout.settings.read_text().replace("_s = 10", "_s = 0.2"))
        layout.run.mkdir()
        with FakeSystemd(layout.unit, tmp_path) as service:
            service.start()
            service.wait_for_notification("READY=1")
            until(lambda: bridge.rows > 5, what=f"rows of the release: {service}")
            rows_accepted = []
            for version, wheel in ((today, wheel_of(today, tmp_path)), (first, released_wheel(commit))):
                # Nobody tells the agent that its rows are durable, so that some wait for the next version.
                bridge.answering = False
                rows = bridge.rows
                until(lambda rows=rows: bridge.rows > rows + 5, what=f"rows without an answer: {service}")
                # Later rows do not arrive at all, so that only the spool has them.
                bridge.rows_max = bridge.rows
                accepted = _count_accepted_rows(layout)
                until(lambda accepted=accepted: _count_accepted_rows(layout) > accepted + 20, what="a backlog")
                run(
                    layout.command,
                    "agent",
                    "upgrade",
                    "--user",
                    "--to",
                    wheel,
                    "--trial-s",
                    "60",
                    "--python",
                    DEVICE_PYTHON,
                )
                rows_accepted.append(_count_accepted_rows(layout))
                service.stop()
                bridge.rows_max = sys.maxsize
                bridge.answering = True
                service.start()
                service.wait_for_notification("READY=1")
                assert os.readlink(layout.current) == version
                until(lambda: _passed(layout), what=f"{version} to pass: {service}")
                if version == today:
                    # Only `install --accept-deployments` opts in.
                    status = json.loads((layout.run / "agent-pump-7.json").read_bytes())
                    assert "deployments" not in status
                    assert b"--accept-deployments" not in Path(f"/proc/{status['pid']}/cmdline").read_bytes()
                    assert not layout.deployments_marker.exists()
                service.stop()
                service.start()
                service.wait_for_notification("READY=1")
                assert os.readlink(layout.current) == version
            assert service.stop() == 0
        numbers = [int(row["value"]) for message in bridge.accepted for row in _rows(message)]
    # Each start counts from 0 again; between two of them no number is left out.
    assert all(later in (number + 1, 0) for number, later in pairwise(numbers)), numbers
    assert numbers.count(0) == 5
    rows_by_start = [number + 1 for number, later in pairwise(numbers) if later == 0]
    assert rows_by_start[0] >= rows_accepted[0], "the release's backlog is incomplete"
    assert rows_by_start[2] >= rows_accepted[1], "the backlog that the release took over is incomplete"


def _count_accepted_rows(layout: InstallLayout) -> int:
    """Return the number of rows that the running agent has put into its spool."""
    return int(json.loads((layout.run / "agent-pump-7.json").read_bytes())["rows_accepted"])


def _passed(layout: InstallLayout) -> bool:
    trial = json.loads((layout.program / "trial.json").read_bytes())
    verdict = layout.state / "verdict.json"
    found = json.loads(verdict.read_bytes()) if verdict.exists() else {}
    return found.get("id") == trial["id"] and found["passed"] is True


def _rows(message: bytes) -> list[dict[str, object]]:
    header, body = decode_header(message)
    return list(decode_rows(batch_body(header, body), header.rows))
