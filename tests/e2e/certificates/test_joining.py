"""Test how a second machine joins `edgewater up --host`, and the errors that it shows when it is refused."""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import lake
from tests.support.pages import blocks_of
from tests.support.processes import ROOT, Product, edgewater
from tests.support.required import requires
from tests.support.services.running_stack import RunningStack
from tests.support.services.two_machines import Machine, two_machines
from tests.support.wait import DEADLINE_S, until

PAGE = {
    block.title: block.text
    for name in ("devices.md", "mappings.md")
    for block in blocks_of((ROOT / "docs" / name).read_text("utf-8"))
}
"""The example files of the two guides, by file name."""


@pytest.fixture
def machines() -> Iterator[tuple[Machine, Machine]]:
    """A server and a device."""
    requires("two-machines")
    requires("openssl")
    with two_machines() as found:
        yield found


def test_second_machine_joins_with_the_printed_command_and_bad_credentials_are_explained(
    machines: tuple[Machine, Machine], tmp_path: Path
) -> None:
    server, device = machines
    (tmp_path / "boiler.py").write_text(PAGE["boiler.py"])
    # The device runs in this folder too, and would warn about an edgewater.toml that it does not use.
    (tmp_path / "server.toml").write_text(PAGE["edgewater.toml"])
    config = str(tmp_path / "server.toml")
    up = RunningStack(
        tmp_path / "data", str(tmp_path / "boiler.py"), "--host", "0.0.0.0", "--device", "attic", "--config", config
    )
    up.product.command = [*server.inside, *up.product.command]
    try:
        up.start()
        (line,) = re.findall(r"edgewater (agent run boiler\.py --join \S+)", up.output)
        assert f" {server.address}:8883#" in line
        words = [*line.split(), "--dir", str(tmp_path / "spool"), "--run-dir", str(tmp_path / "device")]

        def refused(*options: str) -> str:
            command = [*device.inside, *edgewater(*words, *options)]
            done = subprocess.run(
                command, capture_output=True, text=True, timeout=DEADLINE_S, check=False, cwd=tmp_path
            )
            assert (done.returncode, done.stderr.count("\n")) == (1, 1), done.stderr
            return done.stderr

        def rows(name: str = "device") -> int:
            sql = "SELECT count(*) AS rows FROM readings WHERE device = ?"
            return int(lake.open(up.directory / "lake").query(sql, [name]).dicts()[0]["rows"])

        assert "attic is the name of another machine already; add --device" in refused("--device", "attic")
        words[4] = words[4][:-1]
        assert "`edgewater enroll` on that machine prints another" in refused()
        words[4] = line.split()[4]
        agent = Product(tmp_path / "device", "agent-device", [*device.inside, *edgewater(*words)])
        (tmp_path / "device").mkdir()
        (tmp_path / "device" / "boiler.py").write_text(PAGE["boiler.py"])
        for _ in range(2):
            with agent:
                before = rows()
                until(lambda: rows() > before, what="rows of the other machine")  # noqa: B023
        password = edgewater("enroll", "esp-1", "--password", "--ca", up.directory / "ca")
        printed = subprocess.run(password, capture_output=True, text=True, check=True, timeout=DEADLINE_S).stdout
        values = dict(line.split()[:2] for line in printed.splitlines())

        def publish(password: str) -> int:
            source = PAGE["esp32.py"].replace("localhost", values["host"]).replace("t9sm2k53gqu4fejqzin7", password)
            source = source.replace("edgewater-data/broker/authorities.pem", values["authority"])
            command = [*device.inside, sys.executable, "-c", source]
            return subprocess.run(
                command, capture_output=True, timeout=DEADLINE_S, check=False, cwd=tmp_path
            ).returncode

        assert publish(values["password"]) == 0
        until(lambda: rows("esp-1") == 1, what="the sensor's reading")
        assert up.status()[0] == 0, up.status()[1]["problems"]
        assert publish("wrong") != 0
        status = edgewater("status", "--dir", up.directory)
        text = (
            "10.77.0.2 failed to log in as 'esp-1': wrong password; "
            "`edgewater enroll esp-1 --password` creates a new one"
        )
        until(lambda: text in subprocess.run(status, capture_output=True, text=True, check=False).stdout, what=text)
        assert up.interrupt() == 0
    finally:
        up.product.kill()


@pytest.mark.extended
def test_enrolled_machine_reconnects_with_the_new_join_command_after_the_server_address_changes(
    machines: tuple[Machine, Machine], tmp_path: Path
) -> None:
    server, device = machines
    up = RunningStack(tmp_path / "data", "--host", "0.0.0.0", "--mqtt-port", "0")
    up.product.command = [*server.inside, *up.product.command]
    agent = Product(tmp_path / "device", "agent-device", [])

    def enroll() -> str:
        command = edgewater("enroll", "--ca", up.directory / "ca")
        return subprocess.run(command, capture_output=True, text=True, check=True, timeout=DEADLINE_S).stdout

    try:
        up.start()
        for address in (server.address, "10.77.0.9"):
            if address != server.address:
                server.run("ip", "address", "del", f"{server.address}/24", "dev", "cable")
                server.run("ip", "address", "add", f"{address}/24", "dev", "cable")
                until(lambda: "address has changed" in up.output, what="the event")
            wanted = re.compile(rf"--join ({re.escape(address)}:\d+#\S+)")
            line = until(lambda: wanted.search(enroll()), what="the line")[1]  # noqa: B023
            words = ["agent", "run", "--join", line, "--dir", tmp_path / "spool", "--run-dir", agent.run_dir]
            agent.command = [*device.inside, *edgewater(*words)]
            with agent:
                until(lambda: (agent.status() or {}).get("rows_durable"), what=f"rows sent to {address}")
        assert up.interrupt() == 0
    finally:
        up.product.kill()
