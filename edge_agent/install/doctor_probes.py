"""Collect the evidence for `edgewater agent doctor`: inspect this device and test the connection up to a bridge.

A running agent is not disturbed. The probe uses its own MQTT client id. It sends a hello message only if no agent is
running, because a bridge replies to a device with the nonce of its latest hello. That hello lists no producer sessions,
so it changes no state (see docs/internals/acknowledgements.md). To test the broker's rules for deployments, it
publishes an empty message, which the controller ignores.

Limits: each network step times out after STEP_TIMEOUT_S. Handshakes get the agent's CONNECT_TIMEOUT_S.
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
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from edge_agent.clock.correction import read_corrected_time_s
from edge_agent.settings import AgentSettings, default_device_name
from edge_agent.spool.inspection import SpoolBacklog, read_spool
from edge_agent.spool_file import FILE_NAME
from edge_agent.uplink.mqtt_connection import (
    CONNECT_TIMEOUT_S,
    Connected,
    ConnectionEvent,
    Disconnected,
    MessageReceived,
    SendQueueReady,
    UplinkConnection,
    explain_handshake_failure,
)
from edgewater.errors import DecodeError, EdgewaterError
from edgewater.protocol import acknowledgements, topics
from edgewater.protocol.deployments import AGENT_DEPLOYMENT
from edgewater.protocol.load_balancing import parse_endpoints
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.settings.loading import load_settings
from edgewater.status.agent import AgentStatus
from edgewater.status.decoding import load_status
from edgewater.system.wall_clock.system_clock import LinuxClocks
from edgewater.text.plurals import count_of
from edgewater.tls.certificate_names import MQTT_SERVICE
from edgewater.tls.http_proxy import HttpProxy, open_connection, parse_proxy
from edgewater.tls.identity import AUTHORITIES, CERTIFICATE, KEY, REVOKED, client_context, read_certificate_info
from edgewater.tls.server_check import create_anonymous_context
from edgewater.tls.sockets import start_tls

from . import launch
from .doctor_checks import BrokerEvidence, DeploymentEvidence, DeviceEvidence
from .doctor_functions import probe_functions
from .doctor_system import check_memory, check_python
from .once import check_timer
from .paths import USER, InstallLayout
from .steps import is_systemd_running, look_up_user

STEP_TIMEOUT_S = 5.0
STATUS_MAX_AGE_S = 10.0
_ADDRESSES_MAX = 4


def collect_device_evidence(layout: InstallLayout) -> DeviceEvidence:
    """Collect everything that the checks need. Raise SettingsError if the settings file is invalid."""
    settings = load_settings(AgentSettings, "agent", file=layout.resolve(layout.settings), environment={})
    device = settings.device or default_device_name()
    spool = layout.resolve(settings.dir)
    run_dir = layout.resolve(Path(settings.run_dir or layout.run))
    status = load_status(run_dir, f"agent-{device}", AgentStatus) or AgentStatus(state="stopped")
    running = status.state != "stopped" and time.time() - status.at < STATUS_MAX_AGE_S
    identity = getattr(settings, "identity", "")
    folder = layout.resolve(Path(identity)) if identity else None
    brokers, bridge_time_s = _probe_brokers(settings, device, folder, ask=not running)
    trial = launch.read_trial(layout.resolve(layout.program))
    problem, view = _probe_spool(spool)
    state, restarts = _probe_systemd_unit(layout)
    may_correct = view is not None and settings.clock_wait_s > 0

    return DeviceEvidence(
        device=device,
        systemctl=layout.systemctl,
        unit=layout.unit.name,
        settings=str(layout.resolve(layout.settings)),
        spool=str(spool),
        time_s=time.time(),
        program_time_s=layout.resolve(layout.launcher).stat().st_mtime,
        bridge_time_s=bridge_time_s,
        corrected_time_s=read_corrected_time_s(spool, LinuxClocks()) if may_correct else None,
        synchronized=_is_clock_synchronized(),
        identity="" if folder is None else str(folder),
        **_probe_certificate(folder),
        **_probe_disk(spool),
        rights=tuple(_find_permission_problems(layout, spool, folder)),
        owner=USER if layout.system else pwd.getpwuid(os.getuid()).pw_name,
        unsafe_command=_find_unsafe_command(layout),
        brokers=tuple(brokers),
        running=running,
        running_answered=running and status.bridge_answered is True,
        running_problem=status.last_error if running else "",
        fallbacks=tuple(status.fallbacks) if running or layout.runs_once else (),
        service_state=state,
        restarts=restarts,
        trial=_describe_upgrade(trial, status),
        spool_problem=problem,
        spool_bytes_max=settings.spool_bytes_max,
        **_summarize_backlog(view),
        python=check_python(layout),
        memory=check_memory(layout, status.pid if running else None) if layout.root is None else None,
        timer=check_timer(layout) if layout.runs_once else None,
        functions=probe_functions(
            layout.resolve(layout.functions), status.functions, is_current=running or layout.runs_once
        ),
        deployments=_probe_deployments(layout, settings, device, brokers, status if running else None),
    )


def _describe_upgrade(trial: dict[str, Any], status: AgentStatus) -> str:
    deployments = [] if status.deployments is None else status.deployments["deployments"]
    for entry in deployments:
        if entry["name"] == AGENT_DEPLOYMENT:
            agent = f"the downloaded agent {entry['version']}" if entry["version"] else "the installed agent"
            return f"it is {agent} (revision {entry['revision']} of {entry['name']}: {entry['state']})"
    return f"version {trial['new']} {trial['state']}" if trial and trial["state"] != "passed" else ""


def _probe_deployments(
    layout: InstallLayout,
    settings: AgentSettings,
    device: str,
    brokers: list[BrokerEvidence],
    status: AgentStatus | None,
) -> DeploymentEvidence | None:
    if not (settings.accept_deployments or layout.resolve(layout.deployments_marker).is_file()):
        return None
    identity = settings.deployments_identity or settings.identity
    reached = [
        (endpoint.url, broker.name)
        for endpoint, broker in zip(parse_endpoints(settings.mqtt), brokers, strict=True)
        if broker.session == ""
    ]
    context = (
        client_context(layout.resolve(Path(settings.identity)), MQTT_SERVICE)
        if settings.identity and any(broker.tls and broker.session == "" for broker in brokers)
        else None
    )
    proxy = parse_proxy(settings.proxy)
    return DeploymentEvidence(
        has_identity=bool(identity),
        **(_probe_openssl(layout.resolve(Path(identity))) if identity else {}),
        refusing_brokers=tuple(
            name for url, name in reached if _refuses_deployment_topics(url, device, context, proxy)
        ),
        agent_accepts=None if status is None else status.deployments is not None,
        agent_problem=status.deployments["problem"] if status and status.deployments else "",
    )


def _probe_openssl(identity: Path) -> dict[str, Any]:
    """Try the commands that deployments need on this device's own certificate."""
    trust: list[str | Path] = ["-trusted", identity / AUTHORITIES]
    if (identity / REVOKED).exists():
        trust += ["-crl_check", "-CRLfile", identity / REVOKED]

    try:
        issued_s = read_certificate_info(identity).from_s
    except EdgewaterError as error:
        return {"trust_problem": str(error)}
    if time.time() < issued_s:
        # Unlike this certificate, the controller's is valid from 1970 on, so a clock that is behind does no harm.
        trust += ["-attime", str(issued_s)]

    commands: list[list[str | Path]] = [["verify", *trust], ["cms", "-encrypt", "-binary", "-aes256"]]
    for command in commands:
        try:
            result = subprocess.run(
                ["openssl", *command, identity / CERTIFICATE],
                input="probe",
                capture_output=True,
                text=True,
                timeout=STEP_TIMEOUT_S,
                check=False,
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            return {"openssl_problem": str(error)}
        if result.returncode != 0:
            _, found, reason = (result.stdout + result.stderr).partition("depth lookup:")
            if found:
                return {"trust_problem": reason.partition("\n")[0].strip()}
            return {"openssl_problem": f"openssl {command[0]} failed: {result.stderr.strip()[-200:]}"}
    return {}


def _refuses_deployment_topics(
    url: str, device: str, context: ssl.SSLContext | None, proxy: HttpProxy | None = None
) -> bool:
    """Return True if the broker refuses the subscription or the report.

    Mosquitto accepts every subscription, and says that it drops a message only in MQTT 5, which not all brokers speak.
    """
    for version in ("5", "3.1.1"):
        topic = topics.DESIRED_TOPIC_PREFIX + device
        with _connect(url, topic, version, context, proxy) as (event, events):
            if isinstance(event, Connected):
                connection = event.connection
                connection.has_room()  # There is none, so the PUBACK causes an event.
                connection.publish(topics.REPORTED_TOPIC_PREFIX + device, b"")
                answer = _wait_for_event(events, lambda event: isinstance(event, (SendQueueReady, Disconnected)))
                return bool(connection.refused) or isinstance(answer, Disconnected)
            if isinstance(event, Disconnected) and event.connection.subscription_refused:
                return True
    return False


def _probe_disk(spool: Path) -> dict[str, Any]:
    try:
        file_system = os.statvfs(spool)
    except OSError as error:
        return {"disk_problem": f"{spool}: {error.strerror}"}
    problem = f"{spool} is on a read-only file system" if file_system.f_flag & os.ST_RDONLY else ""
    return {"disk_free_bytes": file_system.f_bavail * file_system.f_frsize, "disk_problem": problem}


def _find_unsafe_command(layout: InstallLayout) -> str:
    command = layout.resolve(layout.command)
    if command.is_file() and b"python3' -m " in command.read_bytes():
        return str(command)
    return ""


def _find_permission_problems(layout: InstallLayout, spool: Path, identity: Path | None) -> Iterator[str]:
    """Yield a message for each file that the agent's user could not use, or secret that others could read."""
    owner = look_up_user(layout.root, USER) if layout.system else None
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


def _probe_spool(spool: Path) -> tuple[str, SpoolBacklog | None]:
    if not (spool / FILE_NAME).exists():
        # The agent creates the spool at its first start. An agent that never started is reported by another check.
        return "", None
    try:
        return "", read_spool(spool)
    except EdgewaterError as error:
        return str(error), None


def _summarize_backlog(view: SpoolBacklog | None) -> dict[str, Any]:
    epochs = () if view is None else view.epochs
    oldest = min((epoch.oldest_row_us for epoch in epochs if epoch.oldest_row_us is not None), default=None)
    return {
        "spool_bytes": sum(epoch.bytes for epoch in epochs),
        "waiting_batches": sum(epoch.batches for epoch in epochs),
        "waiting_rows": sum(epoch.rows for epoch in epochs),
        "oldest_s": None if oldest is None else time.time() - oldest / 1e6,
        "skipped": tuple(
            f"{count_of(skip.seq_last - skip.seq_first + 1, 'batch', 'batches')} {skip.reason}"
            for epoch in epochs
            for skip in epoch.skips
        )[:4],
    }


def _command_output(*command: str | Path) -> str:
    """Return a command's output, or "" if it is missing or fails."""
    try:
        result = subprocess.run(command, capture_output=True, text=True, timeout=STEP_TIMEOUT_S, check=False)
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return result.stdout.strip() if result.returncode == 0 else ""


def _is_clock_synchronized() -> bool | None:
    return {"yes": True, "no": False}.get(
        _command_output("timedatectl", "show", "--property=NTPSynchronized", "--value")
    )


def _probe_systemd_unit(layout: InstallLayout) -> tuple[str, int]:
    """Return the unit's state and its number of restarts."""
    if layout.root is not None or not is_systemd_running():
        return "", 0
    show = (*layout.systemctl.split(), "show", layout.unit.name, "--value")
    restarts = _command_output(*show, "--property=NRestarts")
    return _command_output(*show, "--property=ActiveState"), int(restarts) if restarts.isdecimal() else 0


def _probe_certificate(folder: Path | None) -> dict[str, Any]:
    if folder is None:
        return {}
    try:
        client_context(folder)
    except EdgewaterError as error:
        return {"identity_problem": str(error)}
    return {"identity_days": certificate_days_left(folder)}


def certificate_days_left(identity: Path) -> float:
    """Return the days until the certificate expires, negative if it has. Raise SettingsError if it is damaged."""
    return (read_certificate_info(identity).until_s - time.time()) / 86_400


def _days_until(not_after: str) -> float:
    return (ssl.cert_time_to_seconds(not_after) - time.time()) / 86_400


def _probe_brokers(
    settings: AgentSettings, device: str, identity: Path | None, *, ask: bool
) -> tuple[list[BrokerEvidence], float | None]:
    """Probe each broker and return the results and a bridge's time, if one answered. `ask` enables the hello."""
    results = []
    bridge_time_s = None
    for endpoint in parse_endpoints(settings.mqtt):
        evidence, time_s = _probe_broker(endpoint.url, settings, device, identity, ask=ask)
        results.append(evidence)
        bridge_time_s = time_s or bridge_time_s
    return results, bridge_time_s


def _probe_broker(
    url: str, settings: AgentSettings, device: str, identity: Path | None, *, ask: bool
) -> tuple[BrokerEvidence, float | None]:
    address = parse_mqtt_url(url)
    fields: dict[str, Any] = {"name": address.host_and_port, "host": address.host, "port": address.port}
    fields["tls"] = address.tls
    proxy = parse_proxy(settings.proxy)
    # Behind a proxy, a device often cannot resolve any other name.
    first_hop = proxy or address
    fields["proxy_host"] = "" if proxy is None else proxy.host
    context: ssl.SSLContext | None = None
    try:
        fields["resolving"] = ""
        names = socket.getaddrinfo(first_hop.host, first_hop.port, type=socket.SOCK_STREAM)
        fields["addresses"] = tuple(dict.fromkeys(str(name[4][0]) for name in names))[:_ADDRESSES_MAX]
    except OSError as error:
        return _build_broker_evidence(fields | {"resolving": error.strerror or str(error)}), None
    try:
        started_s = time.monotonic()
        plain = open_connection(address.host, address.port, proxy, STEP_TIMEOUT_S)
        fields |= {"connecting": "", "connect_ms": (time.monotonic() - started_s) * 1000}
    except OSError as error:
        return _build_broker_evidence(fields | {"connecting": error.strerror or str(error)}), None
    with plain:
        if address.tls:
            try:
                context = client_context(identity, MQTT_SERVICE) if identity else create_anonymous_context(MQTT_SERVICE)
                with start_tls(plain, context, address.host, CONNECT_TIMEOUT_S) as secure:
                    certificate = secure.getpeercert() or {}
                    fields |= {"handshake": "", "tls_version": secure.version() or ""}
                    if "notAfter" in certificate:
                        fields["tls_days"] = _days_until(str(certificate["notAfter"]))
            except ssl.SSLError as error:
                return _build_broker_evidence(
                    fields | {"handshake": explain_handshake_failure(error, address.host, proxy)}
                ), None
            except (OSError, ValueError, EdgewaterError) as error:
                return _build_broker_evidence(fields | {"handshake": str(error)}), None
    session, answered, time_s = _probe_mqtt_session(url, settings, device, context, ask=ask)
    return _build_broker_evidence(fields | {"session": session, "answered": answered}), time_s


def _build_broker_evidence(fields: dict[str, Any]) -> BrokerEvidence:
    return BrokerEvidence(**fields)


def _probe_mqtt_session(
    url: str, settings: AgentSettings, device: str, context: ssl.SSLContext | None, *, ask: bool
) -> tuple[str, bool | None, float | None]:
    """Return the broker's reason for rejecting this device (or ""), whether a bridge answered, and its time."""
    proxy = parse_proxy(settings.proxy)
    with _connect(url, topics.ack_topic(device), settings.mqtt_version, context, proxy) as (event, events):
        if not isinstance(event, Connected):
            return (event.reason if isinstance(event, Disconnected) else "no answer to CONNECT"), None, None
        if not ask:
            return "", None, None

        nonce = acknowledgements.make_visitor_nonce()
        hello = acknowledgements.make_hello(nonce, ())
        event.connection.publish(topics.hello_topic(device), acknowledgements.encode(hello))
        answer = _wait_for_event(events, lambda event: _parse_acknowledgement(event, nonce) is not None)
        acknowledgement = None if answer is None else _parse_acknowledgement(answer, nonce)
        return (
            "",
            acknowledgement is not None,
            None if acknowledgement is None or not acknowledgement.time_us else acknowledgement.time_us / 1e6,
        )


@contextmanager
def _connect(
    url: str, topic: str, version: str, context: ssl.SSLContext | None, proxy: HttpProxy | None
) -> Iterator[tuple[ConnectionEvent | None, queue.Queue[ConnectionEvent]]]:
    """Connect and subscribe with the agent's own client. Yield the outcome (None after a timeout) and later events."""
    events: queue.Queue[ConnectionEvent] = queue.Queue()
    connection = UplinkConnection(
        url,
        client_id=f"edgewater-doctor-{secrets.token_hex(4)}",
        topic=topic,
        deliver=events.put,
        queued_bytes_max=0,
        version=version,
        tls=context,
        proxy=proxy,
    )

    connection.start()
    try:
        outcome = _wait_for_event(events, lambda event: isinstance(event, (Connected, Disconnected)), CONNECT_TIMEOUT_S)
        yield outcome, events
    finally:
        connection.close()


def _parse_acknowledgement(event: ConnectionEvent, nonce: bytes) -> acknowledgements.Acknowledgement | None:
    if not isinstance(event, MessageReceived):
        return None
    try:
        acknowledgement = acknowledgements.decode_acknowledgement(event.payload)
    except DecodeError:
        return None
    return acknowledgement if acknowledgement.nonce == nonce else None


def _wait_for_event(
    events: queue.Queue[ConnectionEvent],
    predicate: Callable[[ConnectionEvent], bool],
    timeout_s: float = STEP_TIMEOUT_S,
) -> ConnectionEvent | None:
    """Return the first event that satisfies `predicate`, or None after `timeout_s`."""
    deadline_s = time.monotonic() + timeout_s
    while (remaining_s := deadline_s - time.monotonic()) > 0:
        try:
            event = events.get(timeout=remaining_s)
        except queue.Empty:
            return None
        if predicate(event):
            return event
    return None
