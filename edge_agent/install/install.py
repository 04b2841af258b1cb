"""Define the steps of `edgewater agent install`, which set up an agent that starts at boot.

Guarantees: every step is idempotent, so running the command again resumes an interrupted installation or repairs a
damaged one. The user's edits are preserved. A settings file with the same device, brokers, spool and identity is left
unchanged, apart from the lines for `proxy` and `send_interval_s`. Any other is saved next to the new one.

The agent's resource limits are in `systemd_unit.py`.
"""

from __future__ import annotations

import json
import os
import re
import secrets
import shutil
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from edge_agent.settings import AgentSettings, validate_agent_settings
from edgewater.errors import EdgewaterError, SettingsError, StopError, redact_url
from edgewater.protocol.mqtt_url import parse_mqtt_endpoints, parse_mqtt_url
from edgewater.settings.loading import load_settings
from edgewater.system.durable_folders import sync_folder
from edgewater.tls.http_proxy import parse_proxy
from edgewater.tls.identity import CERTIFICATE
from edgewater.tls.join_token import JoinToken

from . import launch
from .certificate import copy_identity, install_requested_certificate, request_with_join_token, request_with_token
from .function_files import FunctionFile, activate_functions, check_functions_load, stage_functions
from .paths import USER, InstallLayout
from .program_files import ProgramFiles, install_version, render_wrapper_script
from .steps import (
    FileOwner,
    InstallAction,
    create_owned_folder,
    look_up_home,
    look_up_user,
    run_system_command,
    systemd_version,
    write_file,
)
from .systemd_unit import render_unit
from .uninstall import delete_deployments

__all__ = [
    "InstallOptions",
    "install_steps",
    "read_installed_settings",
    "render_settings",
    "renew_upgrades_marker",
    "restart_step",
    "validate_install_options",
]

_SETTINGS_TEMPLATE = """\
# Written by `edgewater agent install`. `edgewater settings agent` shows every setting.
# After a change: {systemctl} restart {unit}
[agent]
device = {device}
mqtt = {mqtt}
{identity}dir = {spool}
run_dir = {run}

# These two settings reduce wear on SD cards and other flash: rows are buffered, then written once for all functions.
# In exchange, rows arrive up to 20 s later, and a power cut or crash can lose the last 20 s of rows.
# If you remove them, the defaults apply: flush_interval_s = 0.2 and spool_commit_interval_s = 1.
# For 10 readings/s from five functions, the defaults write 1.5 GB a day, and the values below write 170 MB.
flush_interval_s = 10
spool_commit_interval_s = 10

# When the agent is stopped, it keeps sending for at most this long. The rest is sent after the next start.
drain_timeout_s = 10
"""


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
    """None keeps the choice of the previous installation."""
    accept_upgrades: bool | None = None
    proxy: str = field(default="", repr=False)
    send_interval_s: float = 0.0
    sets_link: bool = False
    """Whether the settings file may need a change for `proxy` and `send_interval_s`."""
    keep_settings: bool = False
    start: bool = True
    load_failures: list[str] = field(default_factory=list)
    """The steps add why a file that is installed all the same did not load."""

    @property
    def requests_certificate(self) -> bool:
        return bool(self.token or self.joining)


def validate_install_options(options: InstallOptions, layout: InstallLayout, *, dry_run: bool = False) -> None:
    """Raise SettingsError or StopError if the installation cannot work. Call this before changing anything."""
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
    if options.accept_deployments and not _will_have_certificate(options, layout):
        raise SettingsError(
            "--accept-deployments needs a certificate, with which the device checks who deploys; add --join or --token"
        )
    if options.accept_upgrades:
        _check_upgrades_can_work(options, layout)


def _check_upgrades_can_work(options: InstallOptions, layout: InstallLayout) -> None:
    accepts_deployments = options.accept_deployments
    if accepts_deployments is None:
        accepts_deployments = layout.resolve(layout.deployments_marker).is_file()
    if not accepts_deployments:
        raise SettingsError("upgrades arrive as deployments, so --accept-upgrades needs --accept-deployments too")
    if not layout.system and os.geteuid() == 0:
        raise SettingsError("a downloaded agent never runs as root; leave out --user, or install as another user")


def _will_have_certificate(options: InstallOptions, layout: InstallLayout) -> bool:
    if options.keep_settings and (existing := read_installed_settings(layout)):
        return bool(existing.identity or existing.deployments_identity)
    return bool(options.requests_certificate or options.identity or _identity_setting(layout))


def read_installed_settings(layout: InstallLayout) -> AgentSettings | None:
    """Return the installed agent's settings, or None if there are none. Raise SettingsError if they are invalid."""
    path = layout.resolve(layout.settings)
    return load_settings(AgentSettings, "agent", file=path, environment={}) if path.exists() else None


def _toml_string(value: object) -> str:
    # A JSON string is also a valid TOML basic string.
    return json.dumps(str(value))


def _identity_setting(layout: InstallLayout) -> str:
    """Return the value for the `identity` setting: the identity folder if it has a certificate, otherwise ""."""
    return str(layout.identity) if (layout.resolve(layout.identity) / CERTIFICATE).is_file() else ""


def render_settings(options: InstallOptions, layout: InstallLayout) -> str:
    """Return the text of a new agent's `agent.toml`."""
    identity = _identity_setting(layout)
    line = f"identity = {_toml_string(identity)}\n" if identity else ""
    return _SETTINGS_TEMPLATE.format(
        systemctl=layout.systemctl,
        unit=layout.unit.name,
        device=_toml_string(options.device),
        mqtt=_toml_string(options.mqtt),
        identity=line,
        spool=_toml_string(options.spool),
        run=_toml_string(layout.run),
    )


def install_steps(options: InstallOptions, layout: InstallLayout, program: ProgramFiles) -> Iterator[InstallAction]:
    """Yield the installation steps in order. Each step inspects the system when it runs, not when it is created."""
    at = layout.resolve

    def owner() -> FileOwner | None:
        return look_up_user(layout.root, USER) if layout.system else None

    # This comes first, so that a wrong server or token changes nothing.
    if options.requests_certificate:
        yield InstallAction("request a certificate with the token", lambda: _request_certificate(options, layout))
    if layout.system:
        yield InstallAction(f"create the user {USER}, without a login", lambda: _create_user(layout))
    yield InstallAction(
        f"put version {program.version} into {at(layout.program / program.version)}",
        lambda: install_version(program, at(layout.program), options.python),
    )
    if options.functions:
        yield from _function_preparation_steps(
            options, layout, at(layout.program / program.version / "bin/python3"), owner
        )
    yield InstallAction(
        f"activate version {program.version}: {at(layout.current)}, {at(layout.command)}",
        lambda: _activate_version(layout, program.version),
    )
    yield InstallAction(
        f"create {at(layout.state)}, private to {USER if layout.system else 'you'}",
        lambda: _create_folders(layout, options.spool, owner()),
    )
    if (identity := options.identity) is not None:
        yield InstallAction(
            f"copy the identity in {identity} to {at(layout.identity)}",
            lambda: copy_identity(identity, at(layout.identity), owner()),
        )
    if options.requests_certificate:
        yield InstallAction(
            f"put the certificate into {at(layout.identity)}", lambda: install_requested_certificate(layout)
        )
    if not options.keep_settings:
        yield InstallAction(
            f"write the settings, {at(layout.settings)}", lambda: _write_settings(options, layout, owner())
        )
    if options.sets_link:
        yield InstallAction(
            f"set proxy and send_interval_s in {at(layout.settings)}", lambda: _set_link(options, layout, owner())
        )
    if options.accept_deployments is not None:
        yield _deployments_step(at(layout.deployments_marker), accept=options.accept_deployments)
    yield from _upgrades_steps(options, layout)
    if options.functions:
        names = ", ".join(str(file.path) for file in options.functions)
        yield InstallAction(
            f"copy {names} to {at(layout.functions)}",
            lambda: activate_functions(options.functions, at(layout.functions)),
        )
    yield InstallAction(
        f"write the unit, {at(layout.unit)}, and enable it at boot", lambda: _write_unit(options, layout)
    )
    if options.accept_deployments is False:
        yield InstallAction(
            f"delete the deployed releases and secrets in {at(options.spool)}",
            lambda: _delete_deployments(options, layout),
        )
    if options.start and layout.is_managed_by_systemd:
        yield restart_step(layout)


def _function_preparation_steps(
    options: InstallOptions, layout: InstallLayout, python: Path, owner: Callable[[], FileOwner | None]
) -> Iterator[InstallAction]:
    folder = layout.resolve(layout.functions)
    needs = [name for file in options.functions for name in (*file.header.include, *file.header.dependencies)]
    yield InstallAction(
        "prepare the function files" + (f", with {', '.join(needs)}" if needs else ""),
        lambda: stage_functions(options.functions, folder, python),
    )

    def check() -> None:
        try:
            existing = read_installed_settings(layout)
        except SettingsError:
            existing = None  # A later step replaces these settings.
        config = existing.function_config if existing else ""
        options.load_failures.extend(check_functions_load(options.functions, folder, python, owner(), config))

    # Below another root, the files are meant for another machine's packages and hardware.
    if options.check_functions and layout.root is None:
        yield InstallAction("check that they load", check)


def _remove_marker(marker: Path) -> None:
    marker.unlink(missing_ok=True)
    sync_folder(marker.parent)


def _upgrades_steps(options: InstallOptions, layout: InstallLayout) -> Iterator[InstallAction]:
    marker = layout.resolve(layout.upgrades_marker)
    if options.accept_upgrades is False or (options.accept_deployments is False and marker.exists()):
        says = f"accept no upgrades, and discard downloaded agents: remove {marker}"
        yield InstallAction(says, lambda: _remove_marker(marker))
    elif options.accept_upgrades or marker.exists():
        says = f"accept upgrades, and discard the agents downloaded so far: write {marker}"
        yield InstallAction(says, lambda: renew_upgrades_marker(layout))


def renew_upgrades_marker(layout: InstallLayout) -> None:
    """Accept upgrades, and make the launcher discard the downloaded agents. It does so without root's rights."""
    text = "While this file exists, the agent upgrades itself to the bundles that `edgewater deploy` sends to it.\n"
    write_file(layout.resolve(layout.upgrades_marker), f"{text}Installation {secrets.token_hex(8)}\n", 0o644)


def _deployments_step(marker: Path, *, accept: bool) -> InstallAction:
    if not accept:
        says = f"accept no deployments, and stop running deployed functions: remove {marker}"
        return InstallAction(says, lambda: _remove_marker(marker))
    text = "While this file exists, the agent runs the functions that `edgewater deploy` sends to it.\n"
    return InstallAction(f"accept deployments: create {marker}", lambda: write_file(marker, text, 0o644))


def _delete_deployments(options: InstallOptions, layout: InstallLayout) -> None:
    try:
        delete_deployments(layout, layout.resolve(options.spool), may_stop=options.start)
    except (StopError, OSError) as error:
        # The next step must still restart the agent.
        print(f"warning: the releases and secrets are not deleted: {error}; then run this command again")


def restart_step(layout: InstallLayout) -> InstallAction:
    """Return the step that starts or restarts the agent through systemd."""
    scope = layout.systemctl.split()

    def restart() -> None:
        if not layout.system:
            # Without lingering, a user's services stop at logout and do not start at boot.
            run_system_command("loginctl", "enable-linger")
        run_system_command(*scope, "daemon-reload")
        run_system_command(*scope, "restart", "--no-block", layout.unit.name)

    return InstallAction(f"start it: {layout.systemctl} restart {layout.unit.name}", restart)


def _create_user(layout: InstallLayout) -> None:
    if (home := look_up_home(layout.root, USER)) is not None:
        if home != layout.state:
            print(f"warning: the user {USER} exists already, so the agent's functions can read its files in {home}")
        return
    prefix = [] if layout.root is None else ["--prefix", str(layout.root)]
    if layout.root is not None:
        # A new root folder has no user database yet.
        for name in ("passwd", "group"):
            (layout.root / "etc").mkdir(parents=True, exist_ok=True)
            (layout.root / "etc" / name).touch()
    run_system_command(
        "useradd",
        *prefix,
        "--system",
        "--user-group",
        "--home-dir",
        layout.state,
        "--no-create-home",
        "--shell",
        "/usr/sbin/nologin",
        "--comment",
        "Edgewater agent",
        USER,
    )


def _activate_version(layout: InstallLayout, version: str) -> None:
    program = layout.resolve(layout.program)
    # Cancel any upgrade trial, because the user has explicitly installed this version.
    (program / launch.TRIAL).unlink(missing_ok=True)
    launch.switch_version(program, version)
    write_file(layout.resolve(layout.launcher), Path(launch.__file__).read_text("utf-8"), 0o644)
    write_file(layout.resolve(layout.command), render_wrapper_script(layout.current / "bin" / "python3"), 0o755)


def _create_folders(layout: InstallLayout, spool: Path, owner: FileOwner | None) -> None:
    for path in (layout.state, layout.identity, spool):
        create_owned_folder(layout.resolve(path), 0o750, owner)
    create_owned_folder(layout.resolve(layout.functions), 0o755, None)


def _request_certificate(options: InstallOptions, layout: InstallLayout) -> None:
    proxy = parse_proxy(options.proxy)
    if options.joining is not None:
        request_with_join_token(layout, options.joining, options.device, proxy)
    else:
        request_with_token(layout, options.token, options.device, proxy)


def _write_settings(options: InstallOptions, layout: InstallLayout, owner: FileOwner | None) -> None:
    path = layout.resolve(layout.settings)
    if path.exists():
        try:
            existing = load_settings(AgentSettings, "agent", file=path, environment={})
            existing_values = (existing.device, existing.mqtt, existing.dir, getattr(existing, "identity", ""))
            same = existing_values == (options.device, options.mqtt, options.spool, _identity_setting(layout))
        except EdgewaterError:
            same = False
        if same:
            return
        backup = path.with_name(f"{path.name}.before")
        shutil.copy2(path, backup)
        print(f"  the previous settings are in {backup}")
    _write_settings_file(path, render_settings(options, layout), owner)


def _write_settings_file(path: Path, text: str, owner: FileOwner | None) -> None:
    # The file is not world-readable, because URLs may contain passwords.
    group = None if owner is None else FileOwner(0, owner.group)
    write_file(path, text, 0o640, group)


def _set_link(options: InstallOptions, layout: InstallLayout, owner: FileOwner | None) -> None:
    """Replace the lines for `proxy` and `send_interval_s`. One that is off gets no line, as older versions need."""
    path = layout.resolve(layout.settings)
    values = {"proxy": options.proxy, "send_interval_s": options.send_interval_s}
    installed = load_settings(AgentSettings, "agent", file=path, environment={})
    text = path.read_text("utf-8")
    for name, value in values.items():
        if value == getattr(installed, name):
            continue
        text = re.sub(rf"(?m)^[ \t]*{name}[ \t]*=.*\n?", "", text)
        header = re.search(r"(?m)^[ \t]*\[agent\].*\n", text)
        if header is None:
            raise StopError(f"{path} has no line [agent]; set {name} there by hand")
        if value:
            text = f"{text[: header.end()]}{name} = {json.dumps(value, ensure_ascii=False)}\n{text[header.end() :]}"
    _write_settings_file(path, text, owner)


def _write_unit(options: InstallOptions, layout: InstallLayout) -> None:
    text = render_unit(layout, options.python, options.spool, systemd_version())
    write_file(layout.resolve(layout.unit), text, 0o644)
    wants = layout.resolve(layout.wanted_by)
    wants.mkdir(parents=True, exist_ok=True)
    link = wants / layout.unit.name
    if not link.is_symlink():
        # This has the effect of `systemctl enable`, but works without a running systemd.
        link.symlink_to(layout.unit)
