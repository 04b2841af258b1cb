"""`edgewater ca serve`: the server in its thread, and this main thread that keeps the folders of this machine fresh.

**Delivery**: everything that counts is in the store; the process may be killed at any moment. **Bounds**: folders are
looked at every LOOK_S, or oftener where certificates live for less than an hour.
"""

from __future__ import annotations

import logging
import signal
import socket
import threading
import time
from pathlib import Path

from edgewater.errors import RejectError
from edgewater.system.listen_addresses import cannot_listen
from edgewater.system.status_file import StatusFile
from edgewater.tls.enrollment_messages import host_and_port

from .authority import Authority
from .https_server import Server
from .local_certificates import Folders
from .machine_addresses import machine_addresses, machine_names
from .server_certificate import ServerIdentity
from .settings import CaSettings
from .subject_names import check_host

__all__ = ["run"]

LOOK_S = 60.0
_STATUS_S = 0.5
_ANY = ("0.0.0.0", "::", "")  # noqa: S104 - compared with, not bound to

log = logging.getLogger("edgewater.ca")


def run(directory: Path, run_dir: Path | None, settings: CaSettings) -> int:
    """Until SIGTERM or SIGINT; the exit status."""
    authority = Authority(directory)
    named = [host_and_port(settings.url)[0]] if settings.url else []
    ended = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: ended.set())
    try:
        server = Server(authority, ServerIdentity(authority, lambda: _hosts(settings.host, named)), settings)
    except OSError as error:
        raise cannot_listen(settings.host, settings.port, error) from None
    with server:
        thread = threading.Thread(
            target=server.serve_forever, kwargs={"poll_interval": 0.1}, name="server", daemon=True
        )
        thread.start()
        url = settings.url or _url(settings.host, server.port)
        with authority.store.change():
            authority.store.keep(url=url)
        log.info("the CA in %s answers at %s", directory, url)
        _look_after(authority, StatusFile(run_dir, "ca"), url, ended)
        server.shutdown()
    authority.close()
    return 0


def _look_after(authority: Authority, status: StatusFile, url: str, ended: threading.Event) -> None:
    folders = Folders(authority)
    interval_s = min(LOOK_S, int(authority.store.setting("life_s")) / 20)
    look_at_s = 0.0
    problems: list[str] = []
    while not ended.wait(_STATUS_S):
        if time.monotonic() >= look_at_s:
            look_at_s = time.monotonic() + interval_s
            before, problems = problems, folders.refresh(int(time.time()))
            for problem in problems:
                if problem not in before:
                    log.warning("%s", problem)
        status.write(state="running", ready=True, url=url, alarms=problems)
    status.write(state="stopped", ready=False, url=url, alarms=problems)


def _url(host: str, port: int) -> str:
    host = socket.gethostname() if host in _ANY else host
    return f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"


def _hosts(listening: str, named: list[str]) -> list[str]:
    """All under which this machine may be reached now, without doubles."""
    found = []
    addresses = [*machine_addresses(), *machine_addresses(6)][:10] if listening in _ANY else []
    for host in (*named, listening, *addresses, *machine_names(), "localhost", "127.0.0.1", "::1"):
        try:
            found += [] if host in _ANY else [check_host(host)]
        except RejectError:
            continue  # a machine may be called what no certificate can say
    return list(dict.fromkeys(found))
