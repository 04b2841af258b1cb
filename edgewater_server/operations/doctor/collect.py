"""Collect security evidence about a deployment: its running services, their settings and their open ports.

Servers are probed as an anonymous client (see `tls_probe.py`). No settings or stored data are changed.
"""

import os
import sys
import sysconfig
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import edgewater
from edgewater.errors import DecodeError, SettingsError, StopError
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.settings.unmatched_names import RETENTION_SETTING
from edgewater.status.base import Status
from edgewater.status.ingest import DevicesStatus
from edgewater.status.services import ConsoleStatus
from edgewater.system.network.listen_addresses import format_host_port, is_loopback
from edgewater.system.operating_system import IS_MACOS
from edgewater.tls import identity as identities
from edgewater.tls.certificate import parse_certificate_info
from edgewater.tls.certificate_names import MQTT_SERVICE
from edgewater.tls.handshake_errors import ServerRefusedError
from edgewater.tls.join_token import JoinToken
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.warnings import collect_warnings
from lake.stores.location import LAKE_VARIABLE, find_lake_of, locate_lake

from . import local_machine
from .effective_settings import (
    contains_password,
    find_unencrypted_remote_urls,
    identify_service,
    read_effective_settings,
)
from .evidence import (
    CertificateEvidence,
    ConsoleEvidence,
    DataFolderEvidence,
    ProcessEvidence,
    SecurityEvidence,
    ServerPort,
)
from .mqtt_probe import probe_broker
from .package_support import find_unsupported_packages, python_end_of_life
from .tls_probe import probe_server

PORTS_MAX = 64
_DAY_S = 86_400.0
_SOURCE_PACKAGES = ("edgewater_server", "edge_agent", "edgewater", "lake", "stream_jobs")
_LOOPBACK_FOR_WILDCARD = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 - compared, not listened at
_PROTOCOL_BY_COMMAND = {"mqtt": "mqtt", "log": "log", "kafka": "log", "agent": "http"}
_PROXY_SETTINGS = {"console": "trusted_proxies", "mapping": "http_trusted_proxies"}


class RunningService:
    """A running process of the deployment, identified by its status file."""

    def __init__(self, name: str, pid: int) -> None:
        """Raise StopError if another user owns the process: its ports are hidden, so the audit would look too good."""
        if IS_MACOS:
            raise StopError("the audit of running services needs Linux; run it on the server")
        if not os.access(f"/proc/{pid}/fd", os.R_OK):
            raise StopError(f"{name} (process {pid}) runs as another user; run this as that user, or as root")
        self.name = name
        self.pid = pid
        self.arguments = local_machine.read_command_line(pid)
        self.command = identify_service(self.arguments) or name.partition("-")[0]
        folder = Path(f"/proc/{pid}/cwd")
        self.settings = read_effective_settings(
            self.command, self.arguments, local_machine.read_environment(pid), folder
        )
        self.folder = folder

    @property
    def brokers(self) -> list[str]:
        """The broker URLs in its settings."""
        with suppress(DecodeError):  # Most services have no join token.
            return [str(JoinToken.read(self.settings.get("join", "")).broker)]
        return [url.strip() for url in self.settings.get("mqtt", "").split(",") if url.strip()]

    @property
    def identity_folder(self) -> Path | None:
        """The folder of its certificate, if it has one."""
        if self.settings.get("identity"):
            return self.folder / self.settings["identity"]
        # An agent that has joined keeps its certificate beside its spool.
        joined = self.folder / self.settings.get("dir", "edgewater-agent") / "identity"
        return joined if self.command == "agent" and (joined / identities.CERTIFICATE).exists() else None

    @property
    def code_files(self) -> list[Path]:
        """The files of functions and jobs on its command line."""
        files = [self.folder / word for word in self.arguments if word.endswith((".py", ".sql"))]
        return [file.resolve() for file in files if file.exists()]

    def describe_port(self, host: str, port: int) -> ServerPort:
        """Return what its settings say about one of its ports."""
        kind = _PROTOCOL_BY_COMMAND.get(self.command, "other")
        proxies = self.settings.get(_PROXY_SETTINGS.get(self.command, ""), "")
        if self.command == "console" and self.settings.get("postgres_port") == str(port):
            kind, proxies = "postgres", ""
        is_plain = not self.settings.get("identity") or self.settings.get("local_port") == str(port)
        return ServerPort(
            kind=kind,
            part=self.name,
            address=format_host_port(host, port),
            elsewhere=not is_loopback(host),
            tls=not is_plain,
            service=self.command,
            proxies=proxies,
        )

    def to_evidence(self) -> ProcessEvidence:
        root, restrained = local_machine.read_privileges(self.pid)
        accepts_deployments = self.settings.get("accept_deployments", "").lower() not in ("", "false", "no", "off", "0")
        plain_urls = tuple(find_unencrypted_remote_urls(",".join(self.brokers)))
        return ProcessEvidence(
            part=self.name,
            pid=self.pid,
            root=root,
            restrained=restrained,
            password_shown=contains_password(" ".join(self.arguments)),
            plain_urls=plain_urls,
            function_files=tuple(map(str, self.code_files)) if self.command == "agent" else (),
            handles_deployments=self.command == "controller" or accepts_deployments,
            settings_file=self.settings.get("config", ""),
        )


def collect_security_evidence(
    directory: Path,
    files: Mapping[str, Status],
    alive: Mapping[str, bool],
    brokers: Sequence[str] = (),
    identity_folders: Sequence[Path] = (),
) -> SecurityEvidence:
    """Collect the evidence for the deployment in `directory`.

    `files` holds each service's status file, and `alive` says whether its process is running. `brokers` and
    `identity_folders` are checked in addition to those that the services use.
    """
    # A bridge also writes a second status file about its devices, which is not a separate service.
    services = [
        RunningService(name, files[name].pid)
        for name, is_alive in alive.items()
        if is_alive and not isinstance(files[name], DevicesStatus)
    ]
    processes = tuple(service.to_evidence() for service in services)
    urls = [*brokers, *(url for service in services for url in service.brokers)]
    ports = _probe_ports(services, urls)
    folders = {folder for service in services if (folder := service.identity_folder)}
    all_identity_folders = sorted({folder.resolve() for folder in [*folders, *identity_folders]})
    with ThreadPoolExecutor(8) as pool:
        identity_evidence = tuple(pool.map(lambda folder: _inspect_identity(folder, urls), all_identity_folders))
    devices = [device for status in files.values() if isinstance(status, DevicesStatus) for device in status.devices]
    now_s = time.time()
    settings_files = sorted({Path(process.settings_file).resolve() for process in processes if process.settings_file})
    # The process of a job that has only queries runs without the settings.
    retentions = [service.settings.get("retention", "") for service in services if service.command == "worker"]
    consoles = [service for service in services if service.command == "console"]
    warnings = collect_warnings(StackObservation(str(directory), now_s, files, alive, {}, {}))
    program = Path(edgewater.__file__).parent.parent
    code_paths = [program, *(program / package for package in _SOURCE_PACKAGES)]
    code_paths += dict.fromkeys(file for service in services for file in service.code_files)
    code_paths += settings_files
    return SecurityEvidence(
        processes=processes,
        ports=ports,
        identities=identity_evidence,
        folders=tuple(_inspect_data_folders(directory, services)),
        consoles=tuple(_inspect_console(directory, files[service.name]) for service in consoles),
        secrets_shown=tuple(str(file) for file in settings_files if _exposes_password(file)),
        writable=tuple(str(path) for path in code_paths if local_machine.others_can_write(path)),
        outside=tuple(find_unsupported_packages()),
        packages=sysconfig.get_path("purelib"),
        python=f"{sys.version_info.major}.{sys.version_info.minor}",
        python_ends=python_end_of_life(),
        today=datetime.now(UTC).strftime("%Y-%m"),
        devices_known=len(devices) if any(service.command == "bridge" for service in services) else None,
        devices_silent=tuple(
            device["device"] for device in devices if now_s - (device.get("seen_at") or now_s) > _DAY_S
        ),
        retention=max(retentions, default=""),
        retention_unmatched=tuple(warning.name for warning in warnings if warning.setting == RETENTION_SETTING),
    )


def _inspect_console(directory: Path, status: Status) -> ConsoleEvidence:
    # The console checks for Landlock itself, because a filter of system calls may apply to it and not to the doctor.
    problem = status.landlock_problem if isinstance(status, ConsoleStatus) else None
    environment = local_machine.read_environment(status.pid)
    return ConsoleEvidence(
        landlock_problem=problem,
        lake=find_lake_of(directory) or environment.get(LAKE_VARIABLE) or locate_lake(directory) or "",
    )


def _exposes_password(file: Path) -> bool:
    try:
        return local_machine.others_can_read(file) and contains_password(file.read_text("utf-8", "replace"))
    except OSError:
        return False


def _probe_ports(services: Sequence[RunningService], urls: Sequence[str]) -> tuple[ServerPort, ...]:
    """Probe every address that a service listens on, and every broker that one connects to."""
    endpoints: dict[tuple[str, int], ServerPort] = {}
    for part in services:
        for pid in local_machine.process_tree(part.pid):
            for host, port in local_machine.listening_addresses(pid):
                endpoints.setdefault((host, port), part.describe_port(host, port))
    ports = {port for _, port in endpoints}
    for url in urls:
        address = _parse_broker_address(url)
        if address is not None and not (is_loopback(address[0]) and address[1] in ports):
            elsewhere = not is_loopback(address[0])
            broker = ServerPort(kind="mqtt", part="broker", address=format_host_port(*address), elsewhere=elsewhere)
            endpoints.setdefault(address, broker)

    def probe_endpoint(address: tuple[str, int]) -> ServerPort:
        host, port = address
        known = endpoints[address]
        target = _LOOPBACK_FOR_WILDCARD.get(host, host)
        is_plain = known.tls is False
        probed = probe_server(known.kind, known.part, target, port, elsewhere=known.elsewhere, seems_plain=is_plain)
        return replace(probed, address=known.address, service=known.service, proxies=known.proxies)

    with ThreadPoolExecutor(8) as pool:
        return tuple(pool.map(probe_endpoint, sorted(endpoints)[:PORTS_MAX]))


def _parse_broker_address(url: str) -> tuple[str, int] | None:
    try:
        address = parse_mqtt_url(url.strip().partition(";")[0])
    except SettingsError:
        return None
    return address.host, address.port


def _inspect_identity(folder: Path, urls: Sequence[str]) -> CertificateEvidence:
    """Inspect a certificate folder, and test whether the first TLS broker lets its holder read others' messages."""
    key = folder / identities.KEY
    overhears = None
    broker_refusal = ""
    tls_url = next((url for url in urls if url.strip().startswith("mqtts://")), None)
    address = None if tls_url is None else _parse_broker_address(tls_url)
    if address is not None:
        try:
            _, overhears, _ = probe_broker(*address, identities.client_context(folder, MQTT_SERVICE))
        except ServerRefusedError as error:
            broker_refusal = str(error)
        except SettingsError:
            overhears = None
    return CertificateEvidence(
        path=str(folder),
        key_mode=key.stat().st_mode & 0o777 if key.exists() else None,
        days_left=_days_left(folder / identities.CERTIFICATE),
        revocations=(folder / identities.REVOKED).exists(),
        overhears=overhears,
        broker_refusal=broker_refusal,
    )


def _days_left(certificate: Path) -> float | None:
    """Return the days until the first certificate in a PEM file expires, or None if it cannot be read."""
    try:
        return (parse_certificate_info(certificate.read_text("ascii")).until_s - time.time()) / _DAY_S
    except OSError, UnicodeDecodeError, DecodeError:
        return None


def _inspect_data_folders(directory: Path, services: Sequence[RunningService]) -> list[DataFolderEvidence]:
    """Inspect the folders that hold rows: the stack's own, and those in the services' settings."""
    names = {"lake": "lake", "log": "log", "spools": "agent"}
    paths = {what: directory / name for what, name in names.items() if (directory / name).is_dir()}
    for service in services:
        location = service.settings.get({"agent": "dir", "log": "dir", "worker": "lake"}.get(service.command, ""), "")
        path = Path(service.folder, location).resolve()
        if (
            location
            and "://" not in location
            and not any(path.is_relative_to(listed.resolve()) for listed in paths.values())
        ):
            paths[{"agent": f"spool of {service.name}", "worker": "lake"}.get(service.command, service.command)] = path
    return [
        DataFolderEvidence(
            what=what,
            path=str(path.resolve()),
            others=local_machine.others_can_read(path),
            encrypted=local_machine.is_disk_encrypted(path),
        )
        for what, path in paths.items()
    ]
