"""Test that deployments and their secrets pass between today's code and a release's, over the network and on disk."""

import re
from contextlib import ExitStack
from pathlib import Path

import pytest

from edge_agent.deployments.state_files import COPY_FILE, STATE_FILE
from tests.support.ports import free_port
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.fleet import Fleet
from tests.support.services.released import released_program, run_by, runs_release
from tests.support.services.released_wheels import LATEST_RELEASE, RELEASES, WITHOUT_DEPLOYMENTS
from tests.support.services.running_stack import RunningStack
from tests.support.wait import DEADLINE_S, until

pytestmark = [pytest.mark.extended, pytest.mark.timeout(5 * DEADLINE_S)]

TANK = """\
from edgewater import config, every

@every(0.2)
def tank():
    return {"key_length": len(config.get("key", ""))}
"""
COUNTER = """\
from edgewater import every, state_dir

@every(0.1)
def counter():
    path = state_dir() / "count"
    count = int(path.read_text()) + 1 if path.exists() else 1
    path.write_text(str(count))
    return {"count": count}
"""


def start_server(tmp_path: Path, exits: ExitStack, program: Path | None) -> tuple[Fleet, RunningStack]:
    fleet = Fleet(tmp_path, tmp_path / "workspace" / "edgewater-data", exits)
    ca_port = free_port()
    settings = fleet.write(
        "edgewater.toml",
        f'[ca]\nport = {ca_port}\nurl = "https://127.0.0.1:{ca_port}"\n'
        f"[controller]\nport = {free_port()}\n[gateway]\nport = {free_port()}\n",
    )
    up = RunningStack(fleet.data_dir, "--host", "0.0.0.0", "--mqtt-port", str(free_port()), "--config", str(settings))
    run_by(up.product, program)
    exits.callback(up.product.kill)
    exits.enter_context(up.start().product)
    return fleet, up


@pytest.mark.parametrize(
    ("commit", "released"),
    [(LATEST_RELEASE, "server"), *((commit, "agent") for commit in RELEASES if commit not in WITHOUT_DEPLOYMENTS)],
)
def test_secret_reaches_a_device_that_has_reported_several_times(commit: str, released: str, tmp_path: Path) -> None:
    requires("openssl")
    old = released_program(commit)
    with ExitStack() as exits:
        fleet, up = start_server(tmp_path, exits, old if released == "server" else None)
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


def test_device_keeps_its_deployment_and_backlog_through_a_rollback_and_revives_no_removed_one(tmp_path: Path) -> None:
    requires("openssl")
    old = released_program(LATEST_RELEASE)
    with ExitStack() as exits:
        fleet, up = start_server(tmp_path, exits, None)
        (join_token,) = re.findall(r"--join (\S+)", up.output)
        spool = tmp_path / "spool"
        words = ("agent", "run", "--join", join_token, "--device", "tank-1", "--accept-deployments", "--dir", spool)
        agent = Product(tmp_path / "tank-1", "agent-tank-1", edgewater(*words, "--run-dir", tmp_path / "tank-1"))
        exits.enter_context(run_by(agent, old))
        fleet.wait(lambda: "reach 1 device" in fleet.run("deployments", "list"), "the first report")
        fleet.write("counter.py", COUNTER)
        fleet.run("deploy", "counter.py", "--to", "tank-1", "--now")

        up.interrupt()
        for program in (old, None, old, None):
            assert agent.terminate() == 0
            run_by(agent, program).start()
            until(lambda: (agent.status() or {}).get("rows_accepted", 0) >= 10, what="rows without a server")
        assert agent.terminate() == 0
        assert (spool / "deployments" / COPY_FILE).read_bytes() == (spool / "deployments" / STATE_FILE).read_bytes()

        up.start()
        run_by(agent, old).start()
        fleet.run("deployments", "remove", "counter", "--from", "tank-1")
        fleet.wait(lambda: not any((spool / "deployments" / "releases").iterdir()), "the removal")
        calls = int((spool / "function-state" / "counter" / "count").read_text())
        sql = "SELECT value FROM readings WHERE name = 'count' ORDER BY value"
        fleet.wait(lambda: [row["value"] for row in fleet.query(sql)] == list(range(1, calls + 1)), "each row once")
        assert agent.terminate() == 0

        up.interrupt()
        (spool / "deployments" / STATE_FILE).write_bytes(b"")
        assert run_by(agent, None).start().ready()["deployments"]["deployments"] == []
