"""`edgewater agent install`: the steps from nothing to an agent that starts at boot. Done again, they repair.

**Delivery**: cut off at any step, the next try goes on. What a person wrote stays: a settings file that says the same
device and brokers is left as it is, another is kept beside the new one. **Bounds**: as the unit says.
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

# For SD cards and other flash: rows are gathered for 10 s, and written once for all functions. The agent's defaults
# (0.2 s and 0 s) write 13 GB a day for 10 readings/s of five functions, these a fiftieth. The price: after a loss of
# power up to 20 s of rows are missing, which were not accepted yet; and rows arrive up to 20 s later.
flush_interval_s = 10
spool_commit_interval_s = 10

# When it is stopped, it sends what it has for at most so long; the rest goes with the next start.
drain_timeout_s = 10
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Wanted:
    """What the command line asks for. `identity`: a folder to copy; `token` or `joining`: to get one with."""

    device: str
    mqtt: str
    spool: Path
    python: Path
    token: str = ""
    joining: Joining | None = None
    identity: Path | None = None
    functions: Sequence[Path] = ()
    start: bool = True


def check(wanted: Wanted, layout: Layout, *, dry_run: bool = False) -> None:
    """Before anything is done: SettingsError or StopError for what cannot work."""
    if layout.system and os.geteuid() != 0 and not dry_run:
        raise StopError("an installation for the system needs root: put sudo before this command, or add --user")
    checked(AgentSettings(device=wanted.device, mqtt=wanted.mqtt))
    secure = [parse_mqtt_url(endpoint.url).tls for endpoint in parse_mqtt_endpoints(wanted.mqtt, "--mqtt")]
    if (wanted.token or wanted.joining) and wanted.identity:
        raise SettingsError("--token and --join get an identity and --identity brings one; give one of them")
    if (wanted.token or wanted.identity) and not any(secure):
        raise SettingsError(f"an identity is for TLS, and {redacted(wanted.mqtt)} has none; write mqtts://")
    if wanted.identity is not None and not (wanted.identity / CERTIFICATE).is_file():
        raise SettingsError(f"--identity {wanted.identity} has no {CERTIFICATE}; `edgewater agent enroll` makes one")
    if not wanted.spool.is_absolute():
        raise SettingsError(f"--dir {wanted.spool} is no absolute path; begin it with /")
    for path in wanted.functions:
        check_syntax(path)


def _toml(value: object) -> str:
    # A JSON string is a basic string of TOML.
    return json.dumps(str(value))


def _identity(layout: Layout) -> str:
    """What the setting of that name has to be."""
    return str(layout.identity) if (layout.at(layout.identity) / CERTIFICATE).is_file() else ""


def settings_text(wanted: Wanted, layout: Layout) -> str:
    """The settings file of a new agent."""
    identity = _identity(layout)
    line = f"identity = {_toml(identity)}\n" if identity else ""
    return _SETTINGS.format(
        systemctl=layout.systemctl,
        unit=layout.unit.name,
        device=_toml(wanted.device),
        mqtt=_toml(wanted.mqtt),
        identity=line,
        spool=_toml(wanted.spool),
        run=_toml(layout.run),
    )


def install_steps(wanted: Wanted, layout: Layout, program: Program) -> Iterator[Step]:
    """In order. They look at the system when they are done, not before."""
    at = layout.at

    def owner() -> Owner | None:
        return owner_in(layout.root, USER) if layout.system else None

    if layout.system:
        yield Step(f"make the user {USER}, without a login", lambda: _make_user(layout))
    yield Step(
        f"put version {program.version} into {at(layout.program / program.version)}",
        lambda: place(program, at(layout.program), wanted.python),
    )
    yield Step(f"use it: {at(layout.current)}, {at(layout.command)}", lambda: _use(layout, program.version))
    yield Step(
        f"make {at(layout.state)}, for {USER if layout.system else 'you'} alone",
        lambda: _folders(layout, wanted.spool, owner()),
    )
    if wanted.identity is not None:
        yield Step(
            f"copy the identity in {wanted.identity} to {at(layout.identity)}",
            lambda: _copy_identity(wanted.identity, at(layout.identity), owner()),
        )
    if wanted.token or wanted.joining:
        yield Step(
            f"get an identity for the token, into {at(layout.identity)}", lambda: _enroll(wanted, at(layout.identity))
        )
    yield Step(f"write the settings, {at(layout.settings)}", lambda: _write_settings(wanted, layout, owner()))
    if wanted.functions:
        names = ", ".join(str(path) for path in wanted.functions)
        yield Step(f"copy {names} to {at(layout.functions)}", lambda: _copy_functions(wanted.functions, layout))
    yield Step(f"write the unit, {at(layout.unit)}, and have it started at boot", lambda: _write_unit(wanted, layout))
    if wanted.start and layout.root is None and systemd_runs():
        yield restart_step(layout)


def restart_step(layout: Layout) -> Step:
    """(Re)start by systemd."""
    scope = layout.systemctl.split()

    def act() -> None:
        if not layout.system:
            # Or the user's services would end with the last session, and not start at boot.
            call("loginctl", "enable-linger")
        call(*scope, "daemon-reload")
        call(*scope, "restart", "--no-block", layout.unit.name)

    return Step(f"start it: {layout.systemctl} restart {layout.unit.name}", act)


def _make_user(layout: Layout) -> None:
    if owner_in(layout.root, USER) is not None:
        return
    prefix = [] if layout.root is None else ["--prefix", str(layout.root)]
    if layout.root is not None:
        # A root folder that is new has no users yet.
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
    # A trial that is under way ends: this version was asked for.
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
    assert source is not None, "asked for"
    for path in sorted(source.iterdir()):
        if path.is_file() and not path.name.startswith("."):
            write_file(folder / path.name, path.read_text("utf-8"), 0o600, owner)


def _enroll(wanted: Wanted, folder: Path) -> None:
    """A token is good once: where an earlier try got the identity already, it stays."""
    if wanted.joining is not None:
        name = join(wanted.joining, folder, wanted.device).name
        if name != wanted.device:
            raise StopError(f"this machine is {name} there already; run this command again with --device {name}")
        return
    if (folder / CERTIFICATE).is_file() and certificate_days(folder) > 0:
        print(f"  there is one already; `edgewater agent enroll TOKEN --identity {folder}` replaces it")
        return
    holder = enroll(wanted.token, folder)
    if holder.name != wanted.device:
        raise StopError(
            f"the token was made for {holder.name}, not for {wanted.device}; run this command again with "
            f"--device {holder.name}, or with a token of `edgewater enroll {wanted.device}`"
        )


def _write_settings(wanted: Wanted, layout: Layout, owner: Owner | None) -> None:
    path = layout.at(layout.settings)
    if path.exists():
        try:
            found = load(AgentSettings, "agent", file=path, environment={})
            said = (found.device, found.mqtt, found.dir, getattr(found, "identity", ""))
            same = said == (wanted.device, wanted.mqtt, wanted.spool, _identity(layout))
        except EdgewaterError:
            same = False
        if same:
            return
        kept = path.with_name(f"{path.name}.before")
        shutil.copy2(path, kept)
        print(f"  what it said before is in {kept}")
    # URLs may have passwords.
    group = None if owner is None else Owner(0, owner.group)
    write_file(path, settings_text(wanted, layout), 0o640, group)


def _write_unit(wanted: Wanted, layout: Layout) -> None:
    text = unit_text(layout, wanted.python, wanted.spool, systemd_version())
    write_file(layout.at(layout.unit), text, 0o644)
    wants = layout.at(layout.wanted_by)
    wants.mkdir(parents=True, exist_ok=True)
    link = wants / layout.unit.name
    if not link.is_symlink():
        # What `systemctl enable` does, which needs systemd.
        link.symlink_to(layout.unit)
