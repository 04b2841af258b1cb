"""Define the steps of `edgewater agent install`, which set up an agent that starts at boot.

Guarantees: every step is idempotent, so running the command again resumes an interrupted installation or repairs a
damaged one. The user's edits are preserved. A settings file with the same device, brokers, spool and identity is left
unchanged. Any other is saved next to the new one.

The agent's resource limits are in `systemd_unit.py`.
"""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from edge_agent.enrollment.client import enroll, join
from edge_agent.functions.loader import check_syntax
from edge_agent.settings import AgentSettings, checked
from edgewater.errors import EdgewaterError, SettingsError, StopError, redacted
from edgewater.protocol.mqtt_url import parse_mqtt_endpoints, parse_mqtt_url
from edgewater.settings.loading import load
from edgewater.tls.identity import CERTIFICATE
from edgewater.tls.join_token import Joining

from . import launch
from .doctor_probes import certificate_days
from .paths import USER, Layout
from .program_files import Program, place, starter
from .steps import Owner, Step, call, owned_folder, owner_in, systemd_runs, systemd_version, write_file
from .systemd_unit import unit_text

__all__ = ["Wanted", "check", "install_steps", "restart_step", "settings_text"]

_SETTINGS = """\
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
# For 10 readings/s from five functions, the defaults write 2.8 GB a day, and the values below write 265 MB.
flush_interval_s = 10
spool_commit_interval_s = 10

# When the agent is stopped, it keeps sending for at most this long. The rest is sent after the next start.
drain_timeout_s = 10
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Wanted:
    """The options of the command line.

    The client certificate is either copied from the folder `identity`, or requested with `token` or `joining`.
    """

    device: str
    mqtt: str
    spool: Path
    python: Path
    token: str = ""
    joining: Joining | None = None
    identity: Path | None = None
    functions: Sequence[Path] = ()
    start: bool = True


def check(options: Wanted, layout: Layout, *, dry_run: bool = False) -> None:
    """Raise SettingsError or StopError if the installation cannot work. Call this before changing anything."""
    if layout.system and os.geteuid() != 0 and not dry_run:
        raise StopError("an installation for the system needs root: put sudo before this command, or add --user")
    checked(AgentSettings(device=options.device, mqtt=options.mqtt))
    uses_tls = [parse_mqtt_url(endpoint.url).tls for endpoint in parse_mqtt_endpoints(options.mqtt, "--mqtt")]
    if (options.token or options.joining) and options.identity:
        raise SettingsError("--token and --join request a certificate and --identity copies one; give one of them")
    if (options.token or options.identity) and not any(uses_tls):
        raise SettingsError(f"a certificate needs TLS, and {redacted(options.mqtt)} has none; write mqtts://")
    if options.identity is not None and not (options.identity / CERTIFICATE).is_file():
        raise SettingsError(f"--identity {options.identity} has no {CERTIFICATE}; `edgewater agent enroll` makes one")
    if not options.spool.is_absolute():
        raise SettingsError(f"--dir {options.spool} is not an absolute path; start it with /")
    for path in options.functions:
        check_syntax(path)


def _toml(value: object) -> str:
    # A JSON string is also a valid TOML basic string.
    return json.dumps(str(value))


def _identity(layout: Layout) -> str:
    """Return the value for the `identity` setting: the identity folder if it has a certificate, otherwise ""."""
    return str(layout.identity) if (layout.at(layout.identity) / CERTIFICATE).is_file() else ""


def settings_text(options: Wanted, layout: Layout) -> str:
    """Return the text of a new agent's `agent.toml`."""
    identity = _identity(layout)
    line = f"identity = {_toml(identity)}\n" if identity else ""
    return _SETTINGS.format(
        systemctl=layout.systemctl,
        unit=layout.unit.name,
        device=_toml(options.device),
        mqtt=_toml(options.mqtt),
        identity=line,
        spool=_toml(options.spool),
        run=_toml(layout.run),
    )


def install_steps(options: Wanted, layout: Layout, program: Program) -> Iterator[Step]:
    """Yield the installation steps in order. Each step inspects the system when it runs, not when it is created."""
    at = layout.at

    def owner() -> Owner | None:
        return owner_in(layout.root, USER) if layout.system else None

    if layout.system:
        yield Step(f"create the user {USER}, without a login", lambda: _make_user(layout))
    yield Step(
        f"put version {program.version} into {at(layout.program / program.version)}",
        lambda: place(program, at(layout.program), options.python),
    )
    yield Step(f"activate it: {at(layout.current)}, {at(layout.command)}", lambda: _use(layout, program.version))
    yield Step(
        f"create {at(layout.state)}, private to {USER if layout.system else 'you'}",
        lambda: _folders(layout, options.spool, owner()),
    )
    if options.identity is not None:
        yield Step(
            f"copy the identity in {options.identity} to {at(layout.identity)}",
            lambda: _copy_identity(options.identity, at(layout.identity), owner()),
        )
    if options.token or options.joining:
        yield Step(
            f"request a certificate with the token, into {at(layout.identity)}",
            lambda: _enroll(options, at(layout.identity)),
        )
    yield Step(f"write the settings, {at(layout.settings)}", lambda: _write_settings(options, layout, owner()))
    if options.functions:
        names = ", ".join(str(path) for path in options.functions)
        yield Step(f"copy {names} to {at(layout.functions)}", lambda: _copy_functions(options.functions, layout))
    yield Step(f"write the unit, {at(layout.unit)}, and enable it at boot", lambda: _write_unit(options, layout))
    if options.start and layout.root is None and systemd_runs():
        yield restart_step(layout)


def restart_step(layout: Layout) -> Step:
    """Return the step that starts or restarts the agent through systemd."""
    scope = layout.systemctl.split()

    def restart() -> None:
        if not layout.system:
            # Without lingering, a user's services stop at logout and do not start at boot.
            call("loginctl", "enable-linger")
        call(*scope, "daemon-reload")
        call(*scope, "restart", "--no-block", layout.unit.name)

    return Step(f"start it: {layout.systemctl} restart {layout.unit.name}", restart)


def _make_user(layout: Layout) -> None:
    if owner_in(layout.root, USER) is not None:
        return
    prefix = [] if layout.root is None else ["--prefix", str(layout.root)]
    if layout.root is not None:
        # A new root folder has no user database yet.
        for name in ("passwd", "group"):
            (layout.root / "etc").mkdir(parents=True, exist_ok=True)
            (layout.root / "etc" / name).touch()
    call(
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


def _use(layout: Layout, version: str) -> None:
    program = layout.at(layout.program)
    # Cancel any upgrade trial, because the user has explicitly installed this version.
    (program / launch.TRIAL).unlink(missing_ok=True)
    launch.switch(program, version)
    write_file(layout.at(layout.launcher), Path(launch.__file__).read_text("utf-8"), 0o644)
    write_file(layout.at(layout.command), starter(layout.current / "bin" / "python3"), 0o755)


def _folders(layout: Layout, spool: Path, owner: Owner | None) -> None:
    for path in (layout.state, layout.identity, spool):
        owned_folder(layout.at(path), 0o750, owner)
    owned_folder(layout.at(layout.functions), 0o755, None)


def _copy_functions(paths: Sequence[Path], layout: Layout) -> None:
    for path in paths:
        write_file(layout.at(layout.functions) / path.name, path.read_text("utf-8"), 0o644)


def _copy_identity(source: Path | None, folder: Path, owner: Owner | None) -> None:
    assert source is not None, "--identity was given"
    for path in sorted(source.iterdir()):
        if path.is_file() and not path.name.startswith("."):
            write_file(folder / path.name, path.read_text("utf-8"), 0o600, owner)


def _enroll(options: Wanted, folder: Path) -> None:
    """Request the client certificate. A token works only once, so a certificate from an earlier attempt is kept."""
    if options.joining is not None:
        name = join(options.joining, folder, options.device).name
        if name != options.device:
            raise StopError(f"this machine is already enrolled as {name}; run this command again with --device {name}")
        return
    if (folder / CERTIFICATE).is_file() and certificate_days(folder) > 0:
        print(f"  a valid certificate exists; `edgewater agent enroll TOKEN --identity {folder}` replaces it")
        return
    holder = enroll(options.token, folder)
    if holder.name != options.device:
        raise StopError(
            f"the token was made for {holder.name}, not for {options.device}; run this command again with "
            f"--device {holder.name}, or with a token of `edgewater enroll {options.device}`"
        )


def _write_settings(options: Wanted, layout: Layout, owner: Owner | None) -> None:
    path = layout.at(layout.settings)
    if path.exists():
        try:
            existing = load(AgentSettings, "agent", file=path, environment={})
            existing_values = (existing.device, existing.mqtt, existing.dir, getattr(existing, "identity", ""))
            same = existing_values == (options.device, options.mqtt, options.spool, _identity(layout))
        except EdgewaterError:
            same = False
        if same:
            return
        backup = path.with_name(f"{path.name}.before")
        shutil.copy2(path, backup)
        print(f"  the previous settings are in {backup}")
    # The file is not world-readable, because broker URLs may contain passwords.
    group = None if owner is None else Owner(0, owner.group)
    write_file(path, settings_text(options, layout), 0o640, group)


def _write_unit(options: Wanted, layout: Layout) -> None:
    text = unit_text(layout, options.python, options.spool, systemd_version())
    write_file(layout.at(layout.unit), text, 0o644)
    wants = layout.at(layout.wanted_by)
    wants.mkdir(parents=True, exist_ok=True)
    link = wants / layout.unit.name
    if not link.is_symlink():
        # This has the effect of `systemctl enable`, but works without a running systemd.
        link.symlink_to(layout.unit)
