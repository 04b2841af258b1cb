"""Boot real systemd in a container, and check the rows of a function that runs under it.

By default, the container uses the network of its `Podman`, which has only a loopback interface.
"""

import json
import re
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Self

from tests.support.services.container_images import systemd_image
from tests.support.services.containers import Container, Podman
from tests.support.wait import DEADLINE_S, until

_COUNTER = """
import itertools, time
from edgewater import every

name, numbers = f"start_{{time.time_ns()}}", itertools.count()

@every(0.2)
def counter():
    number = next(numbers)
    with open("{ledger}", "a") as ledger:
        print(name, number, file=ledger)
    return {{name: number}}
"""


def counter_function(ledger: str) -> str:
    """Return a function file that counts from 0 under a new name at each start, and notes each row in `ledger`."""
    return _COUNTER.format(ledger=ledger)


def read_counted_rows(container: Container, *edgewater: str, lake: str) -> dict[str, list[int]]:
    """Return the numbers that the lake has of each start. `edgewater` is the command that runs Edgewater there."""
    sql = "SELECT name, value FROM readings WHERE name LIKE 'start_%' ORDER BY ALL"
    rows: dict[str, list[int]] = {}
    # The query fails until the worker has created the lake.
    for line in container.attempt(*edgewater, "query", sql, "--dir", lake, "--format", "json").stdout.splitlines():
        row = json.loads(line)
        rows.setdefault(row["name"], []).append(int(row["value"]))
    return rows


class SystemdMachine(Container):
    """A Debian system without pip. In a `with` block, a failed assertion also shows the end of its journal."""

    def __init__(
        self,
        podman: Podman,
        options: Sequence[str | Path] = (),
        disk: Path | None = None,
        packages: Sequence[str] = (),
        network: str = "host",
    ) -> None:
        options = ["--systemd", "always", "--cap-add", "SYS_ADMIN", "--network", network, *options]
        if disk:
            options.append("--rootfs")
        super().__init__(podman, podman.start(str(disk or systemd_image(*packages)), "/sbin/init", options=options).id)
        self._wait_for_boot()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if error is not None:
            error.add_note(self.attempt("journalctl", "--no-pager", "--lines", "80", "--unit", "edgewater*").stdout)

    def _wait_for_boot(self) -> None:
        until(
            lambda: self.attempt("systemctl", "is-system-running", "--wait").stdout.strip() in ("running", "degraded"),
            2 * DEADLINE_S,
            "systemd to boot",
        )

    def reboot(self) -> None:
        """Shut down cleanly and boot again."""
        self.stop()
        self.podman.run("start", self.id)
        self._wait_for_boot()

    def crash(self) -> None:
        """Kill every process at once and boot again. Unlike after a power cut, what was not synced survives."""
        self.podman.run("kill", self.id)
        self.podman.run("wait", self.id)
        self.podman.run("start", self.id)
        self._wait_for_boot()

    def copy_disk(self) -> Path:
        """Copy all files of a stopped machine into a folder, from which another machine can boot."""
        disk = Path(tempfile.mkdtemp(dir=self.podman.environment["TMPDIR"]))
        disk.chmod(0o755)
        archive = disk.with_suffix(".tar")
        self.podman.run("export", "--output", archive, self.id)
        subprocess.run(["tar", "--extract", "--numeric-owner", "--file", archive, "--directory", disk], check=True)
        return disk

    def write(self, path: str, text: str, mode: str = "644") -> None:
        """Write a file as root, and create its folder."""
        self.exec("sh", "-c", 'mkdir -p "${1%/*}" && cat > "$1" && chmod "$2" "$1"', "sh", path, mode, stdin=text)

    def show(self, unit: str) -> dict[str, str]:
        """Return the properties of a unit."""
        lines = self.exec("systemctl", "show", "--all", unit).splitlines()
        return dict(line.partition("=")[::2] for line in lines)

    def wait_for(self, unit: str, **properties: str) -> None:
        """Wait until a unit has these properties."""
        until(lambda: self.show(unit).items() >= properties.items(), 2 * DEADLINE_S, f"{unit} to have {properties}")

    def journal(self, unit: str) -> str:
        """Return the messages of a unit, or of all that match a pattern."""
        return self.exec("journalctl", "--no-pager", "--output", "cat", "--unit", unit)

    def check_unit(self, unit: str) -> float:
        """Check that systemd has no complaint about a unit, and return its exposure, from 0 (best) to 10."""
        verified = self.attempt("systemd-analyze", "verify", "--man=no", unit)
        assert (verified.returncode, verified.stderr) == (0, "")
        report = self.exec("systemd-analyze", "security", "--no-pager", unit)
        exposure = float(re.findall(r"Overall exposure level for \S+: ([0-9.]+)", report)[0])
        print(f"figure: exposure of {unit}: {exposure} of 10")
        return exposure

    def read_ledger(self, path: str) -> dict[str, list[int]]:
        """Return the numbers that `counter_function` has returned in each start."""
        rows: dict[str, list[int]] = {}
        for line in self.attempt("cat", path).stdout.splitlines():
            name, number = line.split()
            rows.setdefault(name, []).append(int(number))
        return rows
