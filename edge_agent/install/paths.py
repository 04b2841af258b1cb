"""Define where an installed agent's files are.

A system-wide installation follows the Filesystem Hierarchy Standard, and a per-user one follows XDG.

    system-wide                                  per-user
    /opt/edgewater/VERSION, current              ~/.local/share/edgewater/VERSION, current
    /usr/local/bin/edgewater                     ~/.local/bin/edgewater
    /etc/edgewater/agent.toml, functions/        ~/.config/edgewater/...
    /var/lib/edgewater/identity/, spool/, work/  ~/.local/state/edgewater/...
    /run/edgewater                               $XDG_RUNTIME_DIR/edgewater
    /etc/systemd/system/edgewater-agent.service  ~/.config/systemd/user/...

`root` works like DESTDIR in packaging: all files are written below that folder, but the paths inside them omit it.

Limits: there is one installed agent per system, and one per user.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from edgewater.errors import SettingsError, StopError

from .launch import ACCEPT_DEPLOYMENTS, ACCEPT_UPGRADES, ONCE
from .steps import is_systemd_running

USER = "edgewater"
UNIT = "edgewater-agent.service"
_SERVER_UNITS = ("edgewater.service", "edgewater@.service")


@dataclass(frozen=True, slots=True, kw_only=True)
class InstallLayout:
    """The paths of an installation, as they appear in the installed files. Use `resolve` to access them."""

    program: Path
    """The folder with the installed versions."""
    command: Path
    """The `edgewater` command that users run."""
    settings: Path
    functions: Path
    state: Path
    run: Path
    unit: Path
    wanted_by: Path
    """The folder with the links to the units that start at boot."""
    system: bool = True
    root: Path | None = None

    def resolve(self, path: Path) -> Path:
        """Return the actual location of `path`, which is below `root` if that is set."""
        return path if self.root is None else self.root / path.relative_to("/")

    @property
    def current(self) -> Path:
        """The symbolic link to the active version."""
        return self.program / "current"

    @property
    def python(self) -> Path:
        """The interpreter of the active version."""
        return self.current / "bin" / "python3"

    @property
    def has_foreign_command(self) -> bool:
        """Whether `command` exists and `install` did not write it, as with a server's script or pip's."""
        command = self.resolve(self.command)
        if not command.is_file():
            return command.is_symlink()

        # An upgrade keeps the script as it is, and early releases always quoted the path.
        spellings = (shlex.quote(str(self.python)), f"'{self.python}'")
        beginnings = tuple(os.fsencode(f"#!/bin/sh\nexec {python} ") for python in spellings)
        return not command.read_bytes().startswith(beginnings)

    def find_server_unit(self) -> Path | None:
        """Return the actual location of the unit of a server that has the same user and command, if there is one."""
        if not self.system:
            return None
        units = (self.resolve(self.unit.with_name(name)) for name in _SERVER_UNITS)
        return next((unit for unit in units if unit.is_file()), None)

    @property
    def launcher(self) -> Path:
        """The script that the systemd unit runs."""
        return self.program / "launch.py"

    @property
    def deployments_marker(self) -> Path:
        """The file that makes the agent accept deployments. A system-wide agent can neither create nor delete it."""
        return self.settings.with_name(ACCEPT_DEPLOYMENTS)

    @property
    def upgrades_marker(self) -> Path:
        """The file that makes the agent accept upgrades too. A change of its content discards downloaded agents."""
        return self.settings.with_name(ACCEPT_UPGRADES)

    @property
    def hardware_marker(self) -> Path:
        """The file that records `--hardware` for the next installation."""
        return self.settings.with_name("hardware")

    @property
    def has_hardware(self) -> bool:
        return self.resolve(self.hardware_marker).is_file()

    def locate_grant_marker(self, name: str) -> Path:
        """Return the actual location of the file that records an option such as `--microphones`."""
        return self.resolve(self.settings.with_name(name))

    @property
    def once_marker(self) -> Path:
        """The file that makes the launcher start the agent with `--once`."""
        return self.settings.with_name(ONCE)

    @property
    def runs_once(self) -> bool:
        return self.resolve(self.once_marker).is_file()

    @property
    def timer(self) -> Path:
        """The unit that starts the service if the agent runs with `--once`."""
        return self.unit.with_suffix(".timer")

    def list_unit_names(self) -> list[str]:
        """Return the units to stop or start. The timer is first, so that it cannot start a service that has stopped."""
        has_timer = self.resolve(self.timer).exists()
        return [self.timer.name, self.unit.name] if has_timer else [self.unit.name]

    @property
    def work(self) -> Path:
        """The folder with a working directory for each function file."""
        return self.state / "work"

    @property
    def identity(self) -> Path:
        """The folder with the key and certificates."""
        return self.state / "identity"

    @property
    def scratch_identity(self) -> Path:
        """The folder in which `install` requests a certificate. A system-wide agent cannot write there."""
        return self.settings.with_name(".identity")

    @property
    def spool(self) -> Path:
        """The default spool folder."""
        return self.state / "spool"

    @property
    def systemctl(self) -> str:
        """The command that controls this agent's service manager."""
        return "systemctl" if self.system else "systemctl --user"

    @property
    def is_managed_by_systemd(self) -> bool:
        """Whether a running systemd starts this installation. It never does so below another root."""
        return self.root is None and is_systemd_running()

    @property
    def installed(self) -> bool:
        """Whether the settings file, the launcher or the unit exists."""
        return any(self.resolve(path).exists() for path in (self.settings, self.launcher, self.unit))


def system_layout(root: Path | None = None) -> InstallLayout:
    """Return the layout of a system-wide installation."""
    units = Path("/etc/systemd/system")
    return InstallLayout(
        program=Path("/opt/edgewater"),
        command=Path("/usr/local/bin/edgewater"),
        settings=Path("/etc/edgewater/agent.toml"),
        functions=Path("/etc/edgewater/functions"),
        state=Path("/var/lib/edgewater"),
        run=Path("/run/edgewater"),
        unit=units / UNIT,
        wanted_by=units / "multi-user.target.wants",
        root=None if root is None else Path(os.path.abspath(root)),
    )


def user_layout(environment: Mapping[str, str], user_id: int) -> InstallLayout:
    """Return the layout of a per-user installation. Raise SettingsError if HOME is not an absolute path."""
    home = Path(environment.get("HOME", ""))
    if not home.is_absolute():
        raise SettingsError(
            "environment variable HOME is not an absolute path; set it, or install for the whole system"
        )

    def folder(variable: str, default: Path) -> Path:
        # The XDG specification says that relative paths must be ignored.
        value = Path(environment.get(variable, ""))
        return value if value.is_absolute() else default

    settings = folder("XDG_CONFIG_HOME", home / ".config")
    units = settings / "systemd" / "user"
    return InstallLayout(
        program=folder("XDG_DATA_HOME", home / ".local" / "share") / "edgewater",
        command=home / ".local" / "bin" / "edgewater",
        settings=settings / "edgewater" / "agent.toml",
        functions=settings / "edgewater" / "functions",
        state=folder("XDG_STATE_HOME", home / ".local" / "state") / "edgewater",
        run=folder("XDG_RUNTIME_DIR", Path(f"/run/user/{user_id}")) / "edgewater",
        unit=units / UNIT,
        wanted_by=units / "default.target.wants",
        system=False,
    )


def has_only_user_installation() -> bool:
    """Return True if this user has installed an agent, and the system has none."""
    try:
        return not system_layout().installed and user_layout(os.environ, os.getuid()).installed
    except SettingsError:
        return False  # The user has no home folder.


def find_installed_layout(user: bool, root: Path | None) -> InstallLayout:
    """Return the layout selected by `--user` or `--root DIR`. Raise StopError if no agent is installed there."""
    if user and root is not None:
        raise SettingsError("--root is for an installation of the system; leave out --user")
    layout = user_layout(os.environ, os.getuid()) if user else system_layout(root)
    if not layout.installed:
        other = "without --user" if user else "with --user"
        raise StopError(
            f"no agent is installed here ({layout.resolve(layout.settings)} is missing); "
            "`edgewater agent install` installs "
            f"one; for {'the system-wide' if user else 'a per-user'} agent, run this {other}"
        )
    return layout
