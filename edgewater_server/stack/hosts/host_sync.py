"""Keep a further host's certificates and lists up to date, in a thread of its `edgewater up`.

Guarantees: the host starts and runs without the CA, with the files that it fetched last.

Limits: a change reaches the host within SYNC_INTERVAL_S. While it cannot reach the CA, its broker still admits what was
revoked meanwhile.
"""

import logging
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

from edgewater.errors import EdgewaterError, StopError
from edgewater_server.fleet.ca.host_messages import HostRetiredError

from .host_files import BROKER_FOLDER, PASSWORDS_FILE, fetch_host_files, has_all_files

SYNC_INTERVAL_S = 10.0
_STOP_TIMEOUT_S = 1.0
"""A request to a lost CA is not waited for. Each file is replaced atomically, so the process may end at any time."""

log = logging.getLogger("edgewater.hosts")


def list_broker_options(directory: Path) -> list[str]:
    """Return the options of `edgewater mqtt run` on a further host."""
    return ["--identity", str(directory / BROKER_FOLDER), "--passwords", str(directory / PASSWORDS_FILE)]


@dataclass(frozen=True, slots=True)
class SyncStatus:
    problem: str = ""
    """Why the last attempt has failed, or ""."""
    is_retired: bool = False
    fetched_s: float = 0.0
    """The Unix time of this process's last success, or 0."""


class HostSync:
    """Calls `report`, from its thread, with a sentence whenever fetching begins to fail or works again."""

    def __init__(self, directory: Path, broker_port: int, report: Callable[[str], None]) -> None:
        self.status = SyncStatus()
        self._directory = directory
        self._broker_port = broker_port
        self._report = report
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="host-sync", daemon=True)

    def start(self) -> None:
        """Start the thread. Missing files are fetched first; raise StopError if that fails."""
        if not has_all_files(self._directory):
            try:
                fetch_host_files(self._directory, self._broker_port)
            except (EdgewaterError, OSError) as error:
                raise StopError(f"this host lacks some of its certificates or lists, and {error}") from None
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()
        if self._thread.is_alive():
            self._thread.join(_STOP_TIMEOUT_S)

    def _run(self) -> None:
        while not self._stopping.is_set() and not self.status.is_retired:
            self.sync()
            self._stopping.wait(SYNC_INTERVAL_S)

    def sync(self) -> None:
        """Fetch once, and update `status`."""
        previous = self.status
        try:
            fetch_host_files(self._directory, self._broker_port)
        except HostRetiredError as error:
            self.status = replace(previous, problem=str(error), is_retired=True)
        except Exception as error:  # The thread must go on, or revocations would silently stop arriving.
            if not isinstance(error, EdgewaterError | OSError):
                log.exception("fetching from the CA has failed")
            problem = f"{error}. Until then, this host learns of no revocations, passwords or hosts"
            self.status = replace(previous, problem=problem)
        else:
            self.status = SyncStatus(fetched_s=time.time())

        if self.status.problem != previous.problem:
            self._report(self.status.problem or "this host is up to date with the first host's CA again")
