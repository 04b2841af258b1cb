"""Install the agent below another root, and for one user. tests/e2e/containers has the system-wide installation."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from edge_agent.install.paths import system_layout, user_layout
from edge_agent.install.steps import look_up_user
from tests.support.data.spooled import append_batches, batch, open_spool
from tests.support.fakes.acknowledger import Acknowledger
from tests.support.fakes.fake_systemd import FakeSystemd
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.servers import EmbeddedMqtt
from tests.support.wait import DEADLINE_S, until

PYTHON = str(Path(sys._base_executable).resolve())  # type: ignore[attr-defined]  # of the environment's origin
FUNCTION = """
from edgewater import every

@every(0.1)
def boiler():
    return {"temperature": 71.5}
"""


def run(*words: str | Path, status: int = 0, stdin: str = "") -> str:
    """Run `edgewater WORDS`, check its exit status, and return stdout and stderr."""
    done = subprocess.run(
        edgewater(*words), capture_output=True, text=True, check=False, timeout=4 * DEADLINE_S, input=stdin
    )
    assert done.returncode == status, f"{words} ended with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout + done.stderr


def test_agent_is_installed_below_another_root_with_a_token_and_uninstalled_with_its_backlog(tmp_path: Path) -> None:
    requires("root")
    root, authority = tmp_path / "root", tmp_path / "ca"
    root.mkdir()
    (tmp_path / "boiler.py").write_text(FUNCTION)
    layout = system_layout(root)
    run("ca", "init", "--dir", authority)
    with Product(
        tmp_path, "ca", edgewater("ca", "serve", "--dir", authority, "--port", "0", "--run-dir", tmp_path)
    ) as ca:
        ca.ready()
        token = run("enroll", "pump-7", "--ca", authority).splitlines()[0]
        options = ("--device", "pump-7", "--mqtt", "mqtts://127.0.0.1", "--root", root, "--python", PYTHON)
        run("agent", "install", tmp_path / "boiler.py", *options, "--token", "-", stdin=token)
    owners = {path.stat().st_uid for path in layout.resolve(layout.identity).iterdir()}
    assert owners == {look_up_user(root, "edgewater").user} != {0}
    spool = open_spool(layout.resolve(layout.spool))
    append_batches(spool, batch())
    assert "still runs" in run("agent", "uninstall", "--root", root, status=1)
    spool.close()
    assert "not sent yet" in run("agent", "uninstall", "--root", root, status=1)
    run("agent", "uninstall", "--root", root, "--discard")
    assert not list(root.rglob("*edgewater*"))
    assert "edgewater" not in (root / "etc" / "passwd").read_text()


@pytest.mark.extended
def test_bundle_installs_a_working_user_agent_offline_with_a_bare_python(tmp_path: Path) -> None:
    bundle = tmp_path / "agent.pyz"
    machine = os.uname().machine
    run("agent", "bundle", "--platform", machine, "--python", "{}.{}".format(*sys.version_info), "--out", bundle)
    home = tmp_path / "home of mine"
    (home / "run").mkdir(parents=True)
    bare = {"PATH": "/usr/bin:/bin", "HOME": str(home), "XDG_RUNTIME_DIR": str(home / "run")}
    layout = user_layout(bare, os.getuid())
    with EmbeddedMqtt(tmp_path / "run") as broker, Acknowledger(broker.port) as bridge:
        install = [PYTHON, "-I", bundle, "install", "--user", "--device", "pump-8", "--mqtt", broker.url]
        for _ in range(2):
            # The second run repairs the existing installation.
            done = subprocess.run(install, env=bare, cwd="/", capture_output=True, text=True, check=False)
            assert done.returncode == 0, done.stdout + done.stderr
        assert f"check it with `'{layout.command}' doctor --user`" in done.stdout
        doctor = [layout.command, "doctor"]
        done = subprocess.run(doctor, env=bare, capture_output=True, text=True, check=False)
        assert (done.returncode, bridge.hellos) == (1, 1), done.stdout + done.stderr
        assert "ok    bridge    it answers with acknowledgements" in done.stdout
        assert "fail  agent     not running" in done.stdout
        layout.run.mkdir()
        with FakeSystemd(layout.unit, tmp_path) as service:
            service.start()
            service.wait_for_notification("READY=1")
            until(lambda: bridge.hellos > 1, 2 * DEADLINE_S, f"a hello: {service}")
            assert service.stop() == 0
            assert bridge.rows
        remove = [layout.command, "agent", "uninstall", "--user"]
        done = subprocess.run(remove, env=bare, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
    assert not [path for path in home.rglob("*") if "edgewater" in path.name]
