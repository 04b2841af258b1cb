"""Collect the evidence for `edgewater agent doctor`: inspect this device and test the connection up to a bridge.

A running agent is not disturbed. The probe uses its own MQTT client id. It sends a hello message only if no agent is
running, because a bridge replies to a device with the nonce of its latest hello. That hello lists no producer sessions,
so it changes no state (see docs/internals/acknowledgements.md).

Limits: each network step times out after STEP_TIMEOUT_S.
"""

from __future__ import annotations

import os
import pwd
import queue
import secrets
import socket
import ssl
import stat
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from edge_agent.settings import AgentSettings, default_device
from edge_agent.spool.inspection import SpoolView, read_spool
from edge_agent.spool_file import FILE_NAME
from edge_agent.uplink.mqtt_connection import Connected, Connection, Disconnected, Event, Received
from edgewater.errors import DecodeError, EdgewaterError
from edgewater.protocol import acknowledgements, topics
from edgewater.protocol.load_balancing import parse_endpoints
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.settings.loading import load
from edgewater.system.status_file import read_status
from edgewater.tls.handshake_errors import explained
from edgewater.tls.identity import AUTHORITIES, CERTIFICATE, KEY, client_context
from edgewater.tls.sockets import secured

from . import launch
from .doctor_checks import BrokerEvidence, Evidence
from .paths import USER, Layout
from .steps import call, owner_in, systemd_runs

__all__ = ["certificate_days", "examine"]

STEP_TIMEOUT_S = 5.0
STATUS_FRESH_S = 10.0
_ADDRESSES_MAX = 4


def examine(layout: Layout) -> Evidence:
    """Collect everything that the checks need. Raise SettingsError if the settings file is invalid."""
    settings = load(AgentSettings, "agent", file=layout.at(layout.settings), environment={})
    device = settings.device or default_device()
    spool = layout.at(settings.dir)
    status = read_status(layout.at(Path(settings.run_dir or layout.run)), f"agent-{device}") or {}
    running = status.get("state") != "stopped" and time.time() - status.get("at", 0) < STATUS_FRESH_S
    identity = getattr(settings, "identity", "")
    folder = layout.at(Path(identity)) if identity else None
    brokers, bridge_time_s = _brokers(settings, device, folder, ask=not running)
    trial = launch.trial_of(layout.at(layout.program))
    problem, view = _spool(spool)
    state, restarts = _service(layout)
    return Evidence(
        device=device,
        systemctl=layout.systemctl,
        unit=layout.unit.name,
        settings=str(layout.at(layout.settings)),
        spool=str(spool),
        time_s=time.time(),
        program_time_s=layout.at(layout.launcher).stat().st_mtime,
        bridge_time_s=bridge_time_s,
        synchronized=_synchronized(),
        identity="" if folder is None else str(folder),
        **_identity(folder),
        **_disk(spool),
        rights=tuple(_rights(layout, spool, folder)),
        owner=USER if layout.system else pwd.getpwuid(os.getuid()).pw_name,
        brokers=tuple(brokers),
        running=running,
        running_answered=running and status.get("bridge_answered") is True,
        running_problem=str(status.get("last_error", "")) if running else "",
        service_state=state,
        restarts=restarts,
        trial=f"version {trial['new']} {trial['state']}" if trial and trial["state"] != "passed" else "",
        spool_problem=problem,
        spool_bytes_max=settings.spool_bytes_max,
        **_waiting(view),
    )


def _disk(spool: Path) -> dict[str, Any]:
    try:
        file_system = os.statvfs(spool)
    except OSError as error:
        return {"disk_problem": f"{spool}: {error.strerror}"}
    problem = f"{spool} is on a read-only file system" if file_system.f_flag & os.ST_RDONLY else ""
    return {"disk_free_bytes": file_system.f_bavail * file_system.f_frsize, "disk_problem": problem}


def _rights(layout: Layout, spool: Path, identity: Path | None) -> Iterator[str]:
    """Yield a message for each file that the agent's user could not use, or secret that others could read."""
    owner = owner_in(layout.root, USER) if layout.system else None
    if layout.system and owner is None:
        yield f"there is no user {USER}"
        return
    user = os.getuid() if owner is None else owner.user
    paths = [spool, *spool.glob("spool.*")]
    if identity is not None:
        paths += [identity, *(identity / name for name in (KEY, CERTIFICATE, AUTHORITIES))]
    for path in paths:
        try:
            file_stat = path.stat()
        except OSError as error:
            yield f"{path}: {error.strerror}"
            continue
        if file_stat.st_uid != user:
            yield f"{path}: belongs to user {file_stat.st_uid}, not {user}"
        elif path.name == KEY and stat.S_IMODE(file_stat.st_mode) & 0o077:
            yield f"{path}: others may read it (mode {stat.S_IMODE(file_stat.st_mode):o})"


def _spool(spool: Path) -> tuple[str, SpoolView | None]:
    if not (spool / FILE_NAME).exists():
        # The agent creates the spool at its first start. An agent that never started is reported by another check.
        return "", None
    try:
        return "", read_spool(spool)
    except EdgewaterError as error:
        return str(error), None


def _waiting(view: SpoolView | None) -> dict[str, Any]:
    epochs = () if view is None else view.epochs
    oldest = min((epoch.oldest_row_us for epoch in epochs if epoch.oldest_row_us is not None), default=None)
    return {
        "spool_bytes": sum(epoch.bytes for epoch in epochs),
        "waiting_batches": sum(epoch.batches for epoch in epochs),
        "waiting_rows": sum(epoch.rows for epoch in epochs),
        "oldest_s": None if oldest is None else time.time() - oldest / 1e6,
        "skipped": tuple(
            f"{skip.seq_last - skip.seq_first + 1} batches {skip.reason}" for epoch in epochs for skip in epoch.skips
        )[:4],
    }


def _said(*command: str | Path) -> str:
    """Return a command's output, or "" if it is missing or fails."""
    try:
        result = subprocess.run(command, capture_output=True, text=True, timeout=STEP_TIMEOUT_S, check=False)
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return result.stdout.strip() if result.returncode == 0 else ""


def _synchronized() -> bool | None:
    return {"yes": True, "no": False}.get(_said("timedatectl", "show", "--property=NTPSynchronized", "--value"))


def _service(layout: Layout) -> tuple[str, int]:
    """Return the unit's state and its number of restarts."""
    if layout.root is not None or not systemd_runs():
        return "", 0
    show = (*layout.systemctl.split(), "show", layout.unit.name, "--value")
    restarts = _said(*show, "--property=NRestarts")
    return _said(*show, "--property=ActiveState"), int(restarts) if restarts.isdecimal() else 0


def _identity(folder: Path | None) -> dict[str, Any]:
    if folder is None:
        return {}
    try:
        client_context(folder)
    except EdgewaterError as error:
        return {"identity_problem": str(error)}
    return {"identity_days": certificate_days(folder)}


def certificate_days(identity: Path) -> float:
    """Return the days until the certificate expires, negative if it has. Raise StopError if openssl is missing."""
    return _days(call("openssl", "x509", "-in", identity / CERTIFICATE, "-noout", "-enddate").strip().partition("=")[2])


def _days(not_after: str) -> float:
    return (ssl.cert_time_to_seconds(not_after) - time.time()) / 86_400


def _brokers(
    settings: AgentSettings, device: str, identity: Path | None, *, ask: bool
) -> tuple[list[BrokerEvidence], float | None]:
    """Probe each broker and return the results and a bridge's time, if one answered. `ask` enables the hello."""
    results = []
    bridge_time_s = None
    for endpoint in parse_endpoints(settings.mqtt):
        evidence, time_s = _broker(endpoint.url, settings, device, identity, ask=ask)
        results.append(evidence)
        bridge_time_s = time_s or bridge_time_s
    return results, bridge_time_s


def _broker(
    url: str, settings: AgentSettings, device: str, identity: Path | None, *, ask: bool
) -> tuple[BrokerEvidence, float | None]:
    address = parse_mqtt_url(url)
    fields: dict[str, Any] = {"name": address.place, "host": address.host, "port": address.port}
    fields["tls"] = address.tls
    context: ssl.SSLContext | None = None
    try:
        fields["resolving"] = ""
        names = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
        fields["addresses"] = tuple(dict.fromkeys(str(name[4][0]) for name in names))[:_ADDRESSES_MAX]
    except OSError as error:
        return _evidence(fields | {"resolving": error.strerror or str(error)}), None
    try:
        started_s = time.monotonic()
        plain = socket.create_connection((address.host, address.port), STEP_TIMEOUT_S)
        fields |= {"connecting": "", "connect_ms": (time.monotonic() - started_s) * 1000}
    except OSError as error:
        return _evidence(fields | {"connecting": error.strerror or str(error)}), None
    with plain:
        if address.tls:
            try:
                context = ssl.create_default_context() if identity is None else client_context(identity)
                with secured(plain, context, address.host, STEP_TIMEOUT_S) as secure:
                    certificate = secure.getpeercert() or {}
                    fields |= {"handshake": "", "tls_version": secure.version() or ""}
                    if "notAfter" in certificate:
                        fields["tls_days"] = _days(str(certificate["notAfter"]))
            except ssl.SSLError as error:
                return _evidence(fields | {"handshake": explained(error)}), None
            except (OSError, ValueError, EdgewaterError) as error:
                return _evidence(fields | {"handshake": str(error)}), None
    session, answered, time_s = _session(url, settings, device, context, ask=ask)
    return _evidence(fields | {"session": session, "answered": answered}), time_s


def _evidence(fields: dict[str, Any]) -> BrokerEvidence:
    return BrokerEvidence(**fields)


def _session(
    url: str, settings: AgentSettings, device: str, context: ssl.SSLContext | None, *, ask: bool
) -> tuple[str, bool | None, float | None]:
    """Return the broker's reason for rejecting this device (or ""), whether a bridge answered, and its time."""
    events: queue.Queue[Event] = queue.Queue()
    connection = Connection(
        url,
        client_id=f"edgewater-doctor-{secrets.token_hex(4)}",
        topic=topics.ack_topic(device),
        deliver=events.put,
        queued_bytes_max=1 << 16,
        version=settings.mqtt_version,
        tls=context,
    )
    connection.start()
    try:
        event = _next(events, lambda event: isinstance(event, (Connected, Disconnected)))
        if not isinstance(event, Connected):
            return (event.reason if isinstance(event, Disconnected) else "no answer to CONNECT"), None, None
        if not ask:
            return "", None, None
        nonce = acknowledgements.visiting_nonce()
        connection.publish(topics.hello_topic(device), acknowledgements.encode(acknowledgements.make_hello(nonce, ())))
        answer = _next(events, lambda event: _answer(event, nonce) is not None)
        acknowledgement = None if answer is None else _answer(answer, nonce)
        return (
            "",
            acknowledgement is not None,
            None if acknowledgement is None or not acknowledgement.time_us else acknowledgement.time_us / 1e6,
        )
    finally:
        connection.close()


def _answer(event: Event, nonce: bytes) -> acknowledgements.Acknowledgement | None:
    if not isinstance(event, Received):
        return None
    try:
        acknowledgement = acknowledgements.decode_acknowledgement(event.payload)
    except DecodeError:
        return None
    return acknowledgement if acknowledgement.nonce == nonce else None


def _next(events: queue.Queue[Event], predicate: Callable[[Event], bool]) -> Event | None:
    """Return the first event that satisfies `predicate`, or None after STEP_TIMEOUT_S."""
    deadline_s = time.monotonic() + STEP_TIMEOUT_S
    while (remaining_s := deadline_s - time.monotonic()) > 0:
        try:
            event = events.get(timeout=remaining_s)
        except queue.Empty:
            return None
        if predicate(event):
            return event
    return None
