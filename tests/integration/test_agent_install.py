"""Install the agent into an empty root directory and run the commands of its systemd unit."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import Self

import pytest

from edge_agent.install.paths import system_layout, user_layout
from tests.kit.acknowledger import Acknowledger
from tests.kit.played_systemd import PlayedSystemd
from tests.kit.ports import free_port
from tests.kit.processes import edgewater
from tests.kit.released import wheel_of
from tests.kit.required import requires
from tests.kit.services import EmbeddedMqtt
from tests.kit.wait import DEADLINE_S, until

pytestmark = pytest.mark.long

PYTHON = str(Path(sys._base_executable).resolve())  # type: ignore[attr-defined]  # of the environment's origin
FUNCTION = """
from edge_agent import every

@every(0.1)
def boiler():
    return {"temperature": 71.5}
"""


def run(*words: str | Path, status: int = 0) -> str:
    """Run `edgewater WORDS`, check its exit status, and return stdout and stderr."""
    done = subprocess.run(
        edgewater(*words), capture_output=True, text=True, check=False, timeout=4 * DEADLINE_S, stdin=subprocess.DEVNULL
    )
    assert done.returncode == status, f"{words} ended with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout + done.stderr


class Cloud:
    """A CA and a full stack, started with the same commands that users run."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir()
        self.folder = folder
        self.url = f"mqtts://127.0.0.1:{free_port()}"
        self.processes: list[subprocess.Popen[bytes]] = []

    def start(self, name: str, *words: str | Path) -> None:
        """Start a server that writes its output to NAME.log."""
        with (self.folder / f"{name}.log").open("wb") as log:
            self.processes.append(
                subprocess.Popen(edgewater(*words), stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.folder)
            )

    def __enter__(self) -> Self:
        config = self.folder / "edgewater.toml"
        config.write_text(f'[mqtt]\nidentity = "{self.folder}/broker"\n')
        authority = ("--dir", self.folder / "ca")
        run("ca", "init", *authority)
        run("ca", "issue", "service:mqtt", *authority, "--out", self.folder / "broker", "--host", "127.0.0.1")
        self.start("ca", "ca", "serve", *authority, "--port", "0")
        port = self.url.rpartition(":")[2]
        self.start("up", "up", "--dir", "data", "--config", config, "--mqtt-port", port, "--http-port", "0")
        log = self.folder / "up.log"
        until(lambda: "Ctrl-C ends" in log.read_text(), 2 * DEADLINE_S, "the stack's start")
        return self

    def token(self) -> list[str]:
        """Return the `--token` option that enrolls the device."""
        command = edgewater("enroll", "pump-7", "--ca", self.folder / "ca")

        def made() -> str:
            # The command prints nothing until the CA server has published its address.
            return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()

        return ["--token", until(made, what="a token")]

    def landed(self) -> bool:
        """Whether the lake has rows of the device."""
        query = "SELECT DISTINCT device FROM readings"
        return "pump-7" in run("lake", "query", query, "--dir", self.folder / "data" / "lake")

    def stop(self) -> None:
        """Stop all servers in reverse start order."""
        while self.processes:
            process = self.processes.pop()
            process.send_signal(signal.SIGINT)
            process.wait(DEADLINE_S)

    def __exit__(self, *_: object) -> None:
        self.stop()


@pytest.mark.timeout(600)
def test_installed_agent_delivers_rows_rolls_back_a_bad_upgrade_and_uninstalls_cleanly(tmp_path: Path) -> None:
    requires("mount-namespace")
    root = tmp_path / "root"
    root.mkdir()
    (tmp_path / "boiler.py").write_text(FUNCTION)
    layout = system_layout(root)
    with Cloud(tmp_path / "cloud") as cloud:
        options = ("--device", "pump-7", "--mqtt", cloud.url, "--root", root, "--python", PYTHON)
        run("agent", "install", tmp_path / "boiler.py", *options, *cloud.token())
        settings = layout.resolve(layout.settings)
        settings.write_text(settings.read_text().replace("_s = 10", "_s = 0.2"))
        with PlayedSystemd(layout.resolve(layout.unit), tmp_path, root=root) as service:
            service.prepare_root()
            # Create the directory as systemd does for RuntimeDirectory.
            layout.resolve(layout.run).mkdir(parents=True)
            shutil.chown(layout.resolve(layout.run), *(layout.resolve(layout.state).stat().st_uid,) * 2)
            service.start()
            service.told("READY=1")
            service.told("WATCHDOG=1")
            service.told("STATUS=pump-7: connected to")

            def status() -> dict[str, object]:
                found: dict[str, object] = json.loads((layout.resolve(layout.run) / "agent-pump-7.json").read_text())
                return found

            until(cloud.landed, 2 * DEADLINE_S, f"rows in the lake: {service}")
            assert Path(f"/proc/{status()['pid']}").stat().st_uid == layout.resolve(layout.state).stat().st_uid != 0
            found = run("agent", "doctor", "--root", root, "--json")
            findings = json.loads(found[found.index("{") : found.rindex("}") + 1])["findings"]
            assert {each["name"]: each["status"] for each in findings}.items() >= {
                "rights": "ok", "broker": "ok", "agent": "ok", "bridge": "ok", "spool": "ok",
            }.items()  # fmt: skip
            present = os.readlink(layout.resolve(layout.current))

            # A version that starts, but never reaches its broker.
            lost = wheel_of("9.0", tmp_path, ("url,\n            client_id=", '"mqtt://127.0.0.1:9", client_id='))
            run("agent", "upgrade", "--to", lost, "--trial-s", "3", "--root", root, "--python", PYTHON)
            assert service.stop() in (0, 3)
            service.start()
            assert os.readlink(layout.resolve(layout.current)) == "9.0"
            service.ended()
            service.start()
            service.told("READY=1")
            assert os.readlink(layout.resolve(layout.current)) == present
            assert "no bridge answered it within 3 s" in str(service)

            run("agent", "upgrade", "--to", wheel_of("9.1", tmp_path), "--root", root, "--python", PYTHON)
            service.stop()
            service.start()
            verdict = layout.resolve(layout.state) / "verdict.json"
            until(
                lambda: json.loads(verdict.read_text())["passed"], 2 * DEADLINE_S, f"the new version passes: {service}"
            )
            service.stop()
            service.start()
            service.told("READY=1")
            assert os.readlink(layout.resolve(layout.current)) == "9.1"

            assert "still runs" in run("agent", "uninstall", "--root", root, status=1)
            cloud.stop()
            # Rows that are in the spool now may already be in the log and be trimmed later. Rows accepted from now on
            # are certain to be unsent.
            before = int(str(status()["rows_accepted"]))
            until(
                lambda: int(str(status()["rows_accepted"])) > before + 200, 2 * DEADLINE_S, "rows that nobody has taken"
            )
            service.kill()
        said = run("agent", "uninstall", "--root", root, status=1)
        assert re.search(r"[\d,]+ rows in [\d,]+ batch(es)? were not sent yet", said), said
        run("agent", "uninstall", "--root", root, "--discard")
    assert not list(root.rglob("*edgewater*"))
    assert "edgewater" not in (root / "etc" / "passwd").read_text()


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
        doctor = [layout.command, "agent", "doctor", "--user"]
        done = subprocess.run(doctor, env=bare, capture_output=True, text=True, check=False)
        assert (done.returncode, bridge.hellos) == (1, 1), done.stdout + done.stderr
        assert "ok    bridge    it answers with acknowledgements" in done.stdout
        assert "fail  agent     not running" in done.stdout
        layout.run.mkdir()
        with PlayedSystemd(layout.unit, tmp_path) as service:
            service.start()
            service.told("READY=1")
            until(lambda: bridge.hellos > 1, 2 * DEADLINE_S, f"a hello: {service}")
            assert service.stop() == 0
            assert bridge.rows
        remove = [layout.command, "agent", "uninstall", "--user"]
        done = subprocess.run(remove, env=bare, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
    assert not [path for path in home.rglob("*") if "edgewater" in path.name]
