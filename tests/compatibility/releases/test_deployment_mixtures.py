"""Test that secrets, which need the certificate from a device's report, pass between today's code and the release's."""

from __future__ import annotations

import re
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.ports import free_port
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.fleet import Fleet
from tests.support.services.released import released_program, run_by, runs_release
from tests.support.services.released_wheels import LATEST_RELEASE
from tests.support.services.running_stack import RunningStack
from tests.support.wait import DEADLINE_S

pytestmark = [pytest.mark.extended, pytest.mark.timeout(5 * DEADLINE_S)]

TANK = """\
from edgewater import config, every

@every(0.2)
def tank():
    return {"key_length": len(config.get("key", ""))}
"""


@pytest.mark.parametrize(
    "commit",
    [
        "ce631682",
        "7dff7b80",
        *(
            pytest.param(commit, marks=pytest.mark.extended)
            for commit in ("a9dbad88", "f47f83a9", "1c86a67c", "51d716c7")
        ),
        LATEST_RELEASE,
    ],
)
@pytest.mark.parametrize("released", ["server", "agent"])
def test_secret_reaches_a_device_that_has_reported_several_times(commit: str, released: str, tmp_path: Path) -> None:
    requires("openssl")
    old = released_program(commit)
    with ExitStack() as exits:
        fleet = Fleet(tmp_path, tmp_path / "workspace" / "edgewater-data", exits)
        ca_port = free_port()
        settings = fleet.write(
            "edgewater.toml",
            f'[ca]\nport = {ca_port}\nurl = "https://127.0.0.1:{ca_port}"\n'
            f"[controller]\nport = {free_port()}\n[gateway]\nport = {free_port()}\n",
        )
        up = RunningStack(
            fleet.data_dir, "--host", "0.0.0.0", "--mqtt-port", str(free_port()), "--config", str(settings)
        )
        run_by(up.product, old if released == "server" else None)
        exits.callback(up.product.kill)
        exits.enter_context(up.start().product)
        (join_token,) = re.findall(r"--join (\S+)", up.output)
        words = ("agent", "run", "--join", join_token, "--device", "tank-1", "--accept-deployments")
        agent = Product(tmp_path / "tank-1", "agent-tank-1", edgewater(*words))
        exits.enter_context(run_by(agent, old if released == "agent" else None))
        assert runs_release(up.product if released == "server" else agent, old)

        fleet.wait(lambda: "reach 1 device" in fleet.run("deployments", "list"), "the first report")
        fleet.write("tank.py", TANK).chmod(0o755)  # The manifest then has a field that ce631682 does not know.
        fleet.run("deploy", "tank.py", "--to", "tank-1", "--now")
        fleet.wait_for_latest("key_length", {"tank-1": 0})
        fleet.run("secrets", "set", "tank", "key", "--now", stdin="hunter2")
        fleet.wait_for_latest("key_length", {"tank-1": 7})
