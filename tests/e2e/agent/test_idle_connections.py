"""A real agent behind a NAT or a proxy that forgets idle connections. All times are seconds instead of minutes."""

import re
import subprocess
import time
from pathlib import Path

import pytest

from tests.support.fakes.acknowledger import Acknowledger
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.nat_link import Nat, device_behind_router, edgewater_with_keepalive_intervals
from tests.support.services.proxies import run_tinyproxy
from tests.support.services.running_stack import RunningStack
from tests.support.services.servers import EmbeddedMqtt
from tests.support.services.two_machines import open_machine
from tests.support.wait import DEADLINE_S, until

pytestmark = [pytest.mark.extended, pytest.mark.timeout(6 * DEADLINE_S)]

TIMEOUT_S = 5
INTERVALS_S = (8, 2)
SEND_INTERVAL_S = 14
FUNCTION = "from edgewater import every\n\n@every(3600)\ndef idle():\n    pass\n"


def build_agent_command(folder: Path, *options: str) -> list[str]:
    return edgewater_with_keepalive_intervals(
        INTERVALS_S, "agent", "run", folder / "idle.py", "--device", "tank-1", "--dir", folder / "spool",
        "--run-dir", folder, "--send-interval-s", str(SEND_INTERVAL_S), *options,
    )  # fmt: skip


@pytest.mark.parametrize("resets", [False, True], ids=["drops", "resets"])
def test_calls_reach_a_device_behind_a_nat_also_after_a_restart(tmp_path: Path, resets: bool) -> None:
    requires("two-machines")
    requires("iptables")
    (tmp_path / "idle.py").write_text(FUNCTION)
    with (
        open_machine("server", "10.77.0.1") as server,
        device_behind_router(server, 1, Nat(TIMEOUT_S, resets)) as device,
    ):
        server.run("ip", "link", "set", "lo", "up")
        server.run("ip", "address", "add", server.address, "dev", "lo")
        up = RunningStack(tmp_path / "edgewater-data", str(tmp_path / "idle.py"), "--host", server.address)
        up.product.command = [*server.inside, *up.product.command]

        def run_on_server(*words: str) -> str:
            command = [*server.inside, *edgewater(*words)]
            return subprocess.check_output(command, cwd=tmp_path, text=True, timeout=DEADLINE_S)

        with up.start().product:
            (join_token,) = set(re.findall(r"--join (\S+)", run_on_server("enroll")))
            command = build_agent_command(tmp_path, "--join", join_token)
            agent = Product(tmp_path, "agent-tank-1", [*device.inside, *command])
            with agent:
                until(lambda: "a TCP probe every 2 s" in agent.stderr_path.read_text(), 3 * DEADLINE_S, "the step")

            with agent:
                until(lambda: agent.ready()["bridge_answered"], what="the connection")
                time.sleep(TIMEOUT_S + 2)  # The silence is the input of this test.
                assert "connected to" in run_on_server("logs", "tank-1")
                assert agent.ready()["reconnects"] == 0


def test_pings_keep_a_proxys_tunnel_open(tmp_path: Path) -> None:
    (tmp_path / "idle.py").write_text(FUNCTION)
    with (
        EmbeddedMqtt(tmp_path / "run") as broker,
        Acknowledger(broker.port) as bridge,
        run_tinyproxy(tmp_path, broker.port, idle_timeout_s=TIMEOUT_S) as proxy_url,
    ):
        command = build_agent_command(tmp_path, "--mqtt", broker.url, "--proxy", proxy_url)
        with Product(tmp_path, "agent-tank-1", command) as agent:
            until(lambda: [report.reconnects for report in bridge.reports] == [0, 1, 1], what="a whole interval")
            assert "an MQTT ping every 2 s" in agent.stderr_path.read_text()
