"""The folders of an installed agent: for the system by the Filesystem Hierarchy Standard, for one user by XDG.

    system                                       one user
    /opt/edgewater/VERSION, current              ~/.local/share/edgewater/VERSION, current
    /usr/local/bin/edgewater                     ~/.local/bin/edgewater
    /etc/edgewater/agent.toml, functions/        ~/.config/edgewater/...
    /var/lib/edgewater/identity/, spool/         ~/.local/state/edgewater/...
    /run/edgewater                               $XDG_RUNTIME_DIR/edgewater
    /etc/systemd/system/edgewater-agent.service  ~/.config/systemd/user/...

With `root` everything is written below that folder, as packages do with DESTDIR, and files name the paths without it.

**Bounds**: one agent of this kind a system, and one a user.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from edgewater.errors import SettingsError, StopError

__all__ = ["UNIT", "USER", "Layout", "found_layout", "system_layout", "user_layout"]

USER = "edgewater"
UNIT = "edgewater-agent.service"


@dataclass(frozen=True, slots=True, kw_only=True)
class Layout:
    """Paths as the installed files name them; `at` says where they are now."""

    program: Path
    command: Path
    settings: Path
    functions: Path
    state: Path
    run: Path
    unit: Path
    wanted_by: Path
    """The folder of links to units that start at boot."""
    system: bool = True
    root: Path | None = None

    def at(self, path: Path) -> Path:
        """Where `path` is from here."""
        return path if self.root is None else self.root / path.relative_to("/")

    @property
    def current(self) -> Path:
        """The link to the version in use."""
        return self.program / "current"

    @property
    def launcher(self) -> Path:
        """What the unit starts."""
        return self.program / "launch.py"

    @property
    def identity(self) -> Path:
        """Key and certificates."""
        return self.state / "identity"

    @property
    def spool(self) -> Path:
        """Where the spool lies unless another place was chosen."""
        return self.state / "spool"

    @property
    def systemctl(self) -> str:
        """How a person speaks to this agent's service manager."""
        return "systemctl" if self.system else "systemctl --user"

    @property
    def installed(self) -> bool:
        """Whether there is anything of an agent."""
        return any(self.at(path).exists() for path in (self.settings, self.launcher, self.unit))


def system_layout(root: Path | None = None) -> Layout:
    """For the whole system."""
    units = Path("/etc/systemd/system")
    return Layout(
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


def user_layout(environment: Mapping[str, str], user_id: int) -> Layout:
    """For the user with this environment; SettingsError without a home."""
    home = Path(environment.get("HOME", ""))
    if not home.is_absolute():
        raise SettingsError("environment variable HOME names no folder; set it, or install for the whole system")

    def folder(variable: str, otherwise: Path) -> Path:
        # The specification: relative paths are to be ignored.
        value = Path(environment.get(variable, ""))
        return value if value.is_absolute() else otherwise

    settings = folder("XDG_CONFIG_HOME", home / ".config")
    units = settings / "systemd" / "user"
    return Layout(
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


def found_layout(user: bool, root: Path | None) -> Layout:
    """The one that a command is about: `--user`, `--root DIR`, or the system. StopError: there is no agent."""
    if user and root is not None:
        raise SettingsError("--root is for an installation of the system; leave out --user")
    layout = user_layout(os.environ, os.getuid()) if user else system_layout(root)
    if not layout.installed:
        other = "without --user" if user else "with --user"
        raise StopError(
            f"no agent is installed here ({layout.at(layout.settings)} is missing); `edgewater agent install` does "
            f"that; for the one of {'the system' if user else 'a single user'} run this {other}"
        )
    return layout
