"""Install the agent's bundle and run it on emulated 64-bit and 32-bit ARM."""

import json
import os
import re
import subprocess
from pathlib import Path

import pytest

import lake
from edge_agent.install import launch
from edge_agent.install.paths import user_layout
from tests.support.ports import free_port
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.emulated_arm import AARCH64, ARMV7, Board, cross_built_msgspec, emulated_python
from tests.support.services.running_stack import RunningStack
from tests.support.wait import DEADLINE_S, until

pytestmark = pytest.mark.extended

# The timestamps are after 2038 and the values above 2**32, so neither fits in 32 bits.
FUNCTION = """
import itertools, os, struct
from datetime import UTC, datetime, timedelta
from edgewater import every

numbers = itertools.count()

@every(0.1)
def board():
    number = next(numbers)
    ts = datetime(2040, 1, 1, tzinfo=UTC) + timedelta(seconds=number)
    return [(ts, f"{os.uname().machine}_{8 * struct.calcsize('P')}", 2**40 + number)]
"""
YEAR_2040_S = 2_208_988_800
FORMAT_EXPIRY = f"from edgewater.system.clock import format_utc_minute; print(format_utc_minute({YEAR_2040_S}))"


def run(*command: str | Path, environment: dict[str, str]) -> str:
    result = subprocess.run(command, env=environment, cwd="/", capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("board", "reading"), [(AARCH64, "aarch64_64"), (ARMV7, "armv7l_32")], ids=["aarch64", "armv7"]
)
def test_bundle_installs_an_agent_whose_rows_arrive_once(board: Board, reading: str, tmp_path: Path) -> None:
    requires("arm-emulation")
    python, bundle = emulated_python(board), tmp_path / "agent.pyz"
    links = {"PIP_FIND_LINKS": str(cross_built_msgspec(board))} if board == ARMV7 else {}
    build = edgewater("agent", "bundle", "--platform", board.platform, "--python", board.python, "--out", bundle)
    run(*build, environment=os.environ | links)
    (tmp_path / "board.py").write_text(FUNCTION)
    device = {"PATH": "/usr/bin:/bin", "HOME": str(tmp_path / "home"), "XDG_RUNTIME_DIR": str(tmp_path / "run")}
    layout = user_layout(device, os.getuid())
    server = RunningStack(tmp_path / "server", "--mqtt-port", "0", "--http-port", "0")
    with server.start().product as up:
        options = ("--user", "--no-start", "--device", "pi", "--mqtt", (up.status() or {})["mqtt_url"])
        run(python, bundle, "install", tmp_path / "board.py", *options, environment=device)
        layout.settings.write_text(layout.settings.read_text().replace("_interval_s = 10", "_interval_s = 0.2"))
        command = launch.agent_command(layout.program, layout.run, layout.settings, layout.functions)
        with Product(layout.run, "agent-pi", command, environment=device | {"PYTHONPATH": ""}) as agent:
            agent.ready(2 * DEADLINE_S)
            until(lambda: (agent.status() or {})["rows_accepted"] >= 20, what="rows of the function")
            assert agent.terminate() == 0, agent.tail()
        assert "cannot be forked" not in agent.tail()
        accepted = json.loads((layout.run / "agent-pi.json").read_bytes())["rows_accepted"]

        def read_rows() -> list[tuple[float, float]]:
            with lake.open(server.directory / "lake") as opened:
                sql = "SELECT epoch(ts) AS ts, value FROM readings WHERE name = ? ORDER BY ts"
                return [(row["ts"], row["value"]) for row in opened.query(sql, [reading]).dicts()]

        until(lambda: len(read_rows()) >= accepted, what=f"{accepted} rows in the lake")
        assert read_rows() == [(YEAR_2040_S + number, 2**40 + number) for number in range(accepted)]
    # A certificate from another CA may be valid for this long.
    assert run(layout.current / "bin/python3", "-c", FORMAT_EXPIRY, environment=device) == "2040-01-01 00:00 UTC\n"


@pytest.mark.timeout(900)
def test_install_line_downloads_an_agent_that_starts_on_aarch64(tmp_path: Path) -> None:
    requires("arm-emulation")
    programs = tmp_path / "bin"
    programs.mkdir()
    for name, script in (("python3", f'exec {emulated_python(AARCH64)} "$@"'), ("sudo", 'exec "$@"')):
        (programs / name).write_text(f"#!/bin/sh\n{script}\n")
        (programs / name).chmod(0o755)
    device = {"PATH": f"{programs}:/usr/bin", "HOME": str(tmp_path / "home"), "XDG_RUNTIME_DIR": str(tmp_path / "run")}
    layout = user_layout(device, os.getuid())
    (tmp_path / "board.py").write_text(FUNCTION)

    port = free_port()
    config = tmp_path / "edgewater.toml"
    config.write_text(f'[ca]\nport = {port}\nurl = "https://127.0.0.1:{port}"\n')
    options = ("--host", "0.0.0.0", "--mqtt-port", "0", "--http-port", "0", "--config", str(config))
    server = RunningStack(tmp_path / "server", *options)
    with server.start().product:
        (line,) = re.findall(r"^echo .*", server.output, re.MULTILINE)
        assert not (server.directory / "ca" / "bundles").exists()
        output = run("sh", "-c", f"{line} --user --no-start --device pi {tmp_path / 'board.py'}", environment=device)
        assert "downloading the agent for aarch64 and Python 3.13" in output

        def read_devices() -> list[dict[str, str]]:
            with lake.open(server.directory / "lake") as opened:
                return list(opened.query("SELECT DISTINCT device FROM readings WHERE name = 'aarch64_64'").dicts())

        command = launch.agent_command(layout.program, layout.run, layout.settings, layout.functions)
        with Product(layout.run, "agent-pi", command, environment=device | {"PYTHONPATH": ""}) as agent:
            agent.ready(2 * DEADLINE_S)
            assert until(read_devices, 2 * DEADLINE_S, "rows of the function", poll_s=1) == [{"device": "pi"}]
