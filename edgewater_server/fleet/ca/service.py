"""Run `edgewater ca serve`: the HTTPS server in one thread, and the refresh of local certificates in the main thread.

Guarantees: all state is in the database, so the process can be killed at any time.

Limits: the folders are refreshed every REFRESH_INTERVAL_S, or 20 times per certificate lifetime if that is more often.
A jump of the clock by more than that causes a refresh at once.
"""

import logging
import math
import socket
import sqlite3
import threading
import time
from pathlib import Path

from edgewater.errors import EdgewaterError, RejectError
from edgewater.status.notices import Notice
from edgewater.status.services import CaStatus
from edgewater.status.status_file import StatusFile
from edgewater.system.network.listen_addresses import format_host_port, listen_error
from edgewater.system.processes.stop_signals import handle_stop_signals
from edgewater.tls.enrollment_messages import parse_ca_url

from .authority import CertificateAuthority
from .host_list import publish_hosts
from .https_server import CaServer
from .local_certificates import CertificateFolders
from .machine_addresses import machine_addresses, machine_names
from .server_certificate import CaServerCertificate
from .settings import CaSettings
from .subject_names import check_host

REFRESH_INTERVAL_S = 60.0
CLEANUP_INTERVAL_S = 3600.0
_STATUS_INTERVAL_S = 0.5
_HOSTS_INTERVAL_S = 2.0
_WILDCARD_ADDRESSES = ("0.0.0.0", "::", "")  # noqa: S104 - compared with, not bound to

log = logging.getLogger("edgewater.ca")


def run(directory: Path, run_dir: Path | None, settings: CaSettings) -> int:
    """Serve until SIGTERM or SIGINT, and return the exit status."""
    authority = CertificateAuthority(directory)
    configured_hosts = [parse_ca_url(settings.url)[0]] if settings.url else []
    stopping = threading.Event()
    handle_stop_signals(stopping.set)
    try:
        server = CaServer(
            authority, CaServerCertificate(authority, lambda: _server_hosts(settings.host, configured_hosts)), settings
        )
    except OSError as error:
        raise listen_error(settings.host, settings.port, error) from None
    with server:
        thread = threading.Thread(
            target=server.serve_forever, kwargs={"poll_interval": 0.1}, name="server", daemon=True
        )
        thread.start()
        url = settings.url or _default_url(settings.host, server.port)
        with authority.store.transaction():
            authority.store.set_settings(url=url)
            if settings.mqtt_port:
                authority.store.set_settings(mqtt=format_host_port(parse_ca_url(url)[0], settings.mqtt_port))
        log.info("the CA in %s is listening at %s", directory, url)
        _refresh_until_stopped(authority, StatusFile(run_dir, "ca"), url, stopping)
        server.shutdown()
    authority.close()
    return 0


def _refresh_until_stopped(
    authority: CertificateAuthority, status: StatusFile, url: str, stopping: threading.Event
) -> None:
    folders = CertificateFolders(authority)
    interval_s = min(REFRESH_INTERVAL_S, int(authority.store.setting("life_s")) / 20)
    refreshed_s = -math.inf
    cleaned_s = time.monotonic()
    problems: list[str] = []
    notices: list[Notice] = []
    published_s = -math.inf
    host_problems: list[str] = []
    while not stopping.wait(_STATUS_INTERVAL_S):
        if (elapsed_s := time.monotonic() - cleaned_s) >= CLEANUP_INTERVAL_S:
            cleaned_s += elapsed_s
            try:
                authority.store.delete_expired(int(time.time()), elapsed_s)
            except sqlite3.OperationalError as error:
                log.warning("expired certificates and tokens stay on record for now: %s", error)

        if abs(time.time() - refreshed_s) >= interval_s:
            refreshed_s = time.time()
            previous_problems = problems
            problems = folders.refresh(int(time.time()), report_revoked=True)
            for problem in problems:
                if problem not in previous_problems:
                    log.warning("%s", problem)
            notices = _list_notices(authority, int(time.time()))

        if time.monotonic() - published_s >= _HOSTS_INTERVAL_S:
            published_s = time.monotonic()
            host_problems = _try_to_publish_hosts(authority)
        status.write(CaStatus(state="running", ready=True, url=url, alarms=problems + host_problems, notices=notices))
    status.write(CaStatus(state="stopped", ready=False, url=url, alarms=problems))


def _try_to_publish_hosts(authority: CertificateAuthority) -> list[str]:
    """Follow what other processes have changed, such as passwords or the first host's address. Return any problem."""
    try:
        publish_hosts(authority, int(time.time()))
    except (EdgewaterError, OSError, ValueError, sqlite3.OperationalError) as error:
        return [f"the list of the cluster's hosts cannot be updated: {error}"]
    return []


def _list_notices(authority: CertificateAuthority, now_s: int) -> list[Notice]:
    if text := authority.describe_coming_expiry(now_s):
        return [Notice(level="alert", kind="certificate", name="CA", text=text)]
    return []


def _default_url(host: str, port: int) -> str:
    host = socket.gethostname() if host in _WILDCARD_ADDRESSES else host
    return f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"


def _server_hosts(listening: str, configured_hosts: list[str]) -> list[str]:
    """Return all distinct names and addresses under which this machine can currently be reached."""
    hosts = []
    addresses = [*machine_addresses(), *machine_addresses(6)][:10] if listening in _WILDCARD_ADDRESSES else []
    for host in (*configured_hosts, listening, *addresses, *machine_names(), "localhost", "127.0.0.1", "::1"):
        try:
            hosts += [] if host in _WILDCARD_ADDRESSES else [check_host(host)]
        except RejectError:
            continue  # A hostname may contain characters that a certificate cannot.
    return list(dict.fromkeys(hosts))
