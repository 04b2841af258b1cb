"""The options of `edgewater agent install`, and the check that they can work together."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from edge_agent.settings import AgentSettings, validate_agent_settings
from edgewater.errors import SettingsError, StopError, redact_url
from edgewater.protocol.mqtt_url import parse_mqtt_endpoints, parse_mqtt_url
from edgewater.settings.loading import load_settings
from edgewater.tls.identity import CERTIFICATE
from edgewater.tls.join_token import JoinToken

from .function_files import FunctionFile
from .hardware import NAMED_GRANTS
from .paths import InstallLayout
from .steps import look_up_groups


@dataclass(frozen=True, slots=True, kw_only=True)
class InstallOptions:
    """The options of the command line.

    The client certificate is either copied from the folder `identity`, or requested with `token` or `joining`.
    """

    device: str
    mqtt: str
    spool: Path
    python: Path
    token: str = ""
    joining: JoinToken | None = None
    identity: Path | None = None
    functions: Sequence[FunctionFile] = ()
    check_functions: bool = True
    accept_deployments: bool | None = None
    """For this and the next three, None keeps the choice of the previous installation."""
    accept_upgrades: bool | None = None
    hardware: bool | None = None
    once: bool | None = None
    grants: Mapping[str, bool] = field(default_factory=dict)
    """The NAMED_GRANTS to give or to take back. The others stay as they are."""
    proxy: str = field(default="", repr=False)
    send_interval_s: float = 0.0
    sets_link: bool = False
    """Whether the settings file may need a change for `proxy` and `send_interval_s`."""
    discard: bool = False
    """Whether a change of the device's name may delete unsent rows."""
    keep_settings: bool = False
    start: bool = True
    load_failures: list[str] = field(default_factory=list)
    """The steps add why a file that is installed all the same did not load."""

    @property
    def requests_certificate(self) -> bool:
        return bool(self.token or self.joining)

    def will_run_once(self, layout: InstallLayout) -> bool:
        return layout.runs_once if self.once is None else self.once

    def will_have_hardware(self, layout: InstallLayout) -> bool:
        return layout.has_hardware if self.hardware is None else self.hardware

    def will_accept_deployments(self, layout: InstallLayout) -> bool:
        if self.accept_deployments is None:
            return layout.resolve(layout.deployments_marker).is_file()
        return self.accept_deployments


def validate_install_options(options: InstallOptions, layout: InstallLayout, *, dry_run: bool = False) -> None:
    """Raise SettingsError or StopError if the installation cannot work. Call this before changing anything."""
    if not layout.installed and (server_unit := layout.find_server_unit()):
        raise StopError(
            f"this machine is a server, because it has {server_unit}. An agent would replace the server's `edgewater` "
            "command, and could read its keys, so nothing was installed. Install the agent on the device; to run "
            "functions here, add them to `files` in the server's edgewater.toml"
        )
    if layout.system and os.geteuid() != 0 and not dry_run:
        raise StopError("an installation for the system needs root: put sudo before this command, or add --user")
    validate_agent_settings(
        AgentSettings(
            device=options.device, mqtt=options.mqtt, proxy=options.proxy, send_interval_s=options.send_interval_s
        )
    )

    uses_tls = [parse_mqtt_url(endpoint.url).tls for endpoint in parse_mqtt_endpoints(options.mqtt, "--mqtt")]
    if options.requests_certificate and options.identity:
        raise SettingsError("--token and --join request a certificate and --identity copies one; give one of them")
    if (options.token or options.identity) and not any(uses_tls):
        raise SettingsError(f"a certificate needs TLS, and {redact_url(options.mqtt)} has none; write mqtts://")
    if options.identity is not None and not (options.identity / CERTIFICATE).is_file():
        raise SettingsError(f"--identity {options.identity} has no {CERTIFICATE}; `edgewater agent enroll` makes one")
    if not options.spool.is_absolute():
        raise SettingsError(f"--dir {options.spool} is not an absolute path; start it with /")

    _check_grants_can_work(options, layout)
    if options.will_run_once(layout):
        _check_once_can_work(options, layout)
    if options.accept_deployments and not _will_have_certificate(options, layout):
        raise SettingsError(
            "--accept-deployments needs a certificate, with which the device checks who deploys; add --join or --token"
        )
    if options.accept_upgrades:
        _check_upgrades_can_work(options, layout)


def _check_grants_can_work(options: InstallOptions, layout: InstallLayout) -> None:
    for name, group in NAMED_GRANTS.items():
        if not options.grants.get(name):
            continue
        if not layout.system:
            raise SettingsError(
                f"a user's agent has your groups; leave out --{name}, run `sudo adduser $USER {group}` and reboot"
            )
        if group not in look_up_groups(layout.root):
            raise SettingsError(f"--{name} needs the group {group}, which this system lacks; install udev")


def _check_once_can_work(options: InstallOptions, layout: InstallLayout) -> None:
    reason = "a device with --once takes no deployments, because a trial needs a running agent"
    if options.accept_deployments or options.accept_upgrades:
        if options.once:
            raise SettingsError(f"{reason}; leave out --accept-deployments and --accept-upgrades, and name its files")
        raise SettingsError(f"{reason}; install its function files here, or add --no-once to keep it running")
    if options.will_accept_deployments(layout):
        raise SettingsError(f"{reason}; add --no-accept-deployments, which removes the deployed functions")

    if options.keep_settings and (installed := read_installed_settings(layout)) and installed.accept_deployments:
        raise SettingsError(f"{reason}; remove accept_deployments from {layout.resolve(layout.settings)}")
    if not options.send_interval_s:
        raise SettingsError("--once needs the time between two runs; add --send-interval-s 3600 for an hour")


def _check_upgrades_can_work(options: InstallOptions, layout: InstallLayout) -> None:
    if not options.will_accept_deployments(layout):
        raise SettingsError("upgrades arrive as deployments, so --accept-upgrades needs --accept-deployments too")
    if not layout.system and os.geteuid() == 0:
        print(
            "warning: this device will take no upgrades, because a downloaded agent never runs as root; "
            "leave out --user, or install as another user"
        )


def _will_have_certificate(options: InstallOptions, layout: InstallLayout) -> bool:
    if options.keep_settings and (existing := read_installed_settings(layout)):
        return bool(existing.identity or existing.deployments_identity)
    return bool(options.requests_certificate or options.identity or get_identity_setting(layout))


def read_installed_settings(layout: InstallLayout, *, skip_unknown: bool = False) -> AgentSettings | None:
    """Return the installed agent's settings, or None if there are none. Raise SettingsError if they are invalid."""
    path = layout.resolve(layout.settings)
    if not path.exists():
        return None
    on_unknown = (lambda _error: None) if skip_unknown else None
    return load_settings(AgentSettings, "agent", file=path, environment={}, on_unknown=on_unknown)


def get_identity_setting(layout: InstallLayout) -> str:
    """Return the value for the `identity` setting: the identity folder if it has a certificate, otherwise ""."""
    return str(layout.identity) if (layout.resolve(layout.identity) / CERTIFICATE).is_file() else ""
