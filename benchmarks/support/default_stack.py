"""Run `edgewater up` with its default settings in a new folder, from this code or from another commit."""

import json
import os
import re
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import lake
from edgewater.status.status_file import read_status
from tests.support.processes import ROOT
from tests.support.services.released_wheels import unpacked_release
from tests.support.wait import until

from .measure import descendants
from .publisher import STALL_TIMEOUT_S, Listener
from .site_project import THIS_CODE, UNSYNCED, Project
from .stored_rows import count_readings

_USER = "publisher"
_POLL_S = 0.05


class DefaultStack:
    """Runs until `cleanup` closes. `version` is THIS_CODE, UNSYNCED or a commit, and `mapping` is a TOML table.

    With `tls_topics`, the stack is open to the network, and `listener` has a password that may publish to that filter.
    """

    def __init__(self, folder: Path, version: str, mapping: str, cleanup: ExitStack, *, tls_topics: str = "") -> None:
        grants = f'[mqtt]\ngrants = "{_USER} write {tls_topics}"\n' if tls_topics else ""
        (folder / "edgewater.toml").write_text(f"[project]\n{grants}{mapping}")
        source = ROOT if version in (THIS_CODE, UNSYNCED) else unpacked_release(version)
        self._project = Project(folder, sys.executable, source, skips_syncs=version == UNSYNCED)
        self.lake = self._project.data / "lake"

        options = ("--host", "0.0.0.0") if tls_topics else ()  # noqa: S104 - only then does `up` speak TLS
        up_pid = cleanup.enter_context(self._project.up(*options))
        until(lambda: self._read_status("worker").get("partitions"), STALL_TIMEOUT_S, "the worker's partitions")
        self.listener = self._enroll() if tls_topics else Listener(self._read_status("mqtt")["port"])
        self._opened = cleanup.enter_context(lake.open(self.lake))

        names = self._project.name_processes()
        self.pids = {names.get(pid, f"process {pid}"): pid for pid in (up_pid, *descendants(up_pid))}

    def _read_status(self, service: str) -> dict:
        return read_status(self._project.data / "run", service) or {}

    def _enroll(self) -> Listener:
        output = self._project.run("enroll", _USER, "--password")
        (password,) = re.findall(r"^password +(\S+)", output, re.MULTILINE)
        port = json.loads((self._project.data / "ports.json").read_text())["mqtts"]
        return Listener(port, self._project.data / "broker" / "authorities.pem", _USER, password)

    def wait_for_readings(self, readings: int) -> None:
        """Wait until a query sees this many readings. Exit if they stop coming, or if a service has restarted."""
        stored = 0
        progressed_s = time.monotonic()
        # The growing pauses of `until` would count as the stack's time.
        while (count := count_readings(self._opened)) < readings:
            if count > stored:
                stored, progressed_s = count, time.monotonic()
            if time.monotonic() > progressed_s + STALL_TIMEOUT_S:
                raise SystemExit(f"WRONG: the lake has only {count:,} of {readings:,} readings")
            time.sleep(_POLL_S)

        if any((restarts := self._project.count_restarts()).values()):
            raise SystemExit(f"WRONG: services have restarted: {restarts}")


def measure_sync_s() -> float:
    """Return the median time to append 4 KiB to a file and sync it, on the disk that the benchmarks use."""
    times_s = []
    with tempfile.TemporaryFile(buffering=0) as file:
        for _ in range(50):
            began_s = time.monotonic()
            file.write(os.urandom(4096))
            os.fdatasync(file.fileno())
            times_s.append(time.monotonic() - began_s)
    return statistics.median(times_s)
