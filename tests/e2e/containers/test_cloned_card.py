"""Take a cloned card with an old clock, through a forwarded port, to rows and a remote upgrade, under real systemd."""

import json
import re
import subprocess
import time
from datetime import UTC, datetime

import pytest

from tests.compatibility.releases.add_release import build_shifted_clock
from tests.support.data.bundles import bundle_of
from tests.support.required import requires
from tests.support.services.container_images import IMAGE_PYTHON, offline_pip_mounts, server_image
from tests.support.services.systemd_machine import SystemdMachine
from tests.support.wait import DEADLINE_S, until

pytestmark = [pytest.mark.extended, pytest.mark.timeout(1800)]

UNIT = "edgewater-agent.service"
PUBLIC_ADDRESS = "203.0.113.5"
"""An address for documentation, which exists only in the test's network namespace."""
CARD_TIME = datetime(2024, 11, 19, tzinfo=UTC)
"""The agent distrusts this time even if it sees the battery-backed clock of the machine that runs the test."""
# Containers share the time since boot with the test, so that value tells when a row was really measured.
CLOCKS = """
import importlib.metadata, time
from edgewater import every

version = importlib.metadata.version("edgewater")

@every(0.5, stream="clocks")
def clocks():
    return {"own_s": time.time(), "since_boot_s": time.clock_gettime(time.CLOCK_BOOTTIME), "version": version}
"""


def start_server_behind_router(podman, volume):
    """Start a server that devices reach only at the ports 18443 and 18883 of the public address."""

    def configure_router(command):
        subprocess.run(podman.command(*command.split()), env=podman.environment, check=True)

    configure_router(f"ip address add {PUBLIC_ADDRESS}/32 dev lo")
    forwarded = [f"--publish={PUBLIC_ADDRESS}:18443:8443", f"--publish={PUBLIC_ADDRESS}:18883:8883"]
    server = podman.start(
        server_image(), "up", "--host", "0.0.0.0", options=[*forwarded, volume, *offline_pip_mounts()]
    )
    until(lambda: "Ctrl-C ends" in server.logs(), 3 * DEADLINE_S, "the server's start", poll_s=1)

    private_address = server.inspect()["NetworkSettings"]["IPAddress"]
    configure_router(f"iptables -A OUTPUT -m conntrack --ctorigdst {private_address} -p tcp -j REJECT")
    return server, private_address


def find_line(output):
    (line,) = re.findall(r"^echo .*", output, re.MULTILINE)
    return line


def read_rows(server, device):
    sql = f"SELECT epoch(ts) AS stored_s, own_s, since_boot_s, version FROM clocks WHERE device = '{device}'"
    output = server.attempt("edgewater", "query", sql, "--format", "json").stdout
    return [json.loads(line) for line in output.splitlines()]


def wait_for_new_row(server, device):
    since_boot_s = time.clock_gettime(time.CLOCK_BOOTTIME)

    def find_new_row():
        return next((row for row in read_rows(server, device) if row["since_boot_s"] > since_boot_s), None)

    return until(find_new_row, 3 * DEADLINE_S, f"a new row of {device}", poll_s=2)


def read_key(machine):
    return machine.exec("sh", "-c", "cat $(find /etc/edgewater /var/lib/edgewater -name key.pem)")


def test_cloned_card_with_an_old_clock_delivers_through_a_router_and_is_upgraded(podman, tmp_path):
    requires("c-compiler")
    tmp_path.chmod(0o755)
    volume = f"--volume={tmp_path}:/files:ro"
    board = [volume, "--hostname=raspberrypi"]
    (tmp_path / "clocks.py").write_text(CLOCKS)
    shift_s = build_shifted_clock(CARD_TIME, tmp_path)["CLOCK_SHIFT_S"]
    old_clock = ["LD_PRELOAD=/files/shifted_clock.so", f"CLOCK_SHIFT_S={shift_s}"]

    def paste(machine, line):
        result = machine.attempt("env", *old_clock, "bash", stdin=line)
        return result.returncode, result.stdout + result.stderr

    server, private_address = start_server_behind_router(podman, volume)
    with SystemdMachine(podman, board) as original:
        original.write(f"/etc/systemd/system/{UNIT}.d/clock.conf", f"[Service]\nEnvironment={' '.join(old_clock)}\n")

        # Without options, the line has the private address.
        printed = server.attempt("edgewater", "enroll").stderr
        assert "mqtt_port" in printed
        status, output = paste(original, find_line(printed))
        assert (status, private_address in output) == (1, True), output

        public = ("--url", f"https://{PUBLIC_ADDRESS}:18443", "--mqtt-port", "18883")
        line = find_line(server.attempt("edgewater", "enroll", *public).stderr)
        status, output = paste(original, line)
        assert (status, "the server has heard from raspberrypi" in output) == (0, True), output

        server.exec("edgewater", "deploy", "/files/clocks.py", "--to", "all", "--now")
        first_version = wait_for_new_row(server, "raspberrypi")["version"]
        original_key = read_key(original)
        original.stop()

    with SystemdMachine(podman, board, disk=original.copy_disk()) as clone:
        assert read_key(clone) == original_key
        status, output = paste(clone, f"{line} --device pump-2")
        assert (status, "the server has heard from pump-2" in output) == (0, True), output
        assert original_key not in read_key(clone)

        original.reboot()
        assert wait_for_new_row(server, "pump-2")["version"] == first_version

        bundle_of("99.0", tmp_path, python=IMAGE_PYTHON)
        upgrade = ("edgewater", "deploy", "/files/99.0.pyz", "--to", "pump-2", "--trial", "5s")
        assert podman.run("exec", server.id, *upgrade, timeout_s=20 * DEADLINE_S).splitlines()[-1] == "complete"

        clone.reboot()
        assert wait_for_new_row(server, "pump-2")["version"] == "99.0"
        assert wait_for_new_row(server, "raspberrypi")["version"] == first_version

    rows = read_rows(server, "raspberrypi") + read_rows(server, "pump-2")
    assert len({row["since_boot_s"] for row in rows}) == len(rows), "no row is stored under both names"

    booted_s = time.time() - time.clock_gettime(time.CLOCK_BOOTTIME)
    for row in rows:
        true_s = booted_s + row["since_boot_s"]
        assert row["own_s"] == pytest.approx(true_s + int(shift_s), abs=5)
        assert row["stored_s"] == pytest.approx(true_s, abs=5)
