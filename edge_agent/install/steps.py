"""Run installation steps, and provide the file and system operations that they use.

Each step has a description and is idempotent, so it also completes whatever an earlier attempt left unfinished.

Guarantees: files are replaced atomically and synced.

Limits: system commands time out after TOOL_TIMEOUT_S.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from edgewater.errors import StopError
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_folders import make_folder

TOOL_TIMEOUT_S = 120.0


@dataclass(frozen=True, slots=True)
class InstallAction:
    """One step. `says` describes it in the imperative, and `act` can be called any number of times."""

    says: str
    act: Callable[[], object]


@dataclass(frozen=True, slots=True)
class FileOwner:
    """A numeric user id and group id."""

    user: int
    group: int


def run_steps(steps: Sequence[InstallAction], *, dry_run: bool) -> None:
    """Print and run each step in turn. With `dry_run`, only print them."""
    for step in steps:
        print(f"{'would ' if dry_run else ''}{step.says}", flush=True)
        if not dry_run:
            step.act()


def run_system_command(*command: str | Path, variables: Mapping[str, str] | None = None) -> str:
    """Run a system command and return its standard output. Raise StopError with its error output if it fails."""
    line = " ".join(map(str, command))
    try:
        result = subprocess.run(
            list(map(str, command)),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            env={**os.environ, **(variables or {})},
            timeout=TOOL_TIMEOUT_S,
            check=False,
        )
    except FileNotFoundError:
        raise StopError(f"{command[0]} is missing on this system; install it, and run this command again") from None
    except subprocess.TimeoutExpired:
        raise StopError(f"`{line}` did not finish within {TOOL_TIMEOUT_S:g} s; try running it manually") from None
    if result.returncode != 0:
        output = (result.stderr or result.stdout).strip()[-1000:]
        raise StopError(f"`{line}` exited with {result.returncode}: {output}; fix that, and run this command again")
    return result.stdout


def _read_passwd_entry(root: Path | None, name: str) -> list[str] | None:
    passwd = Path("/etc/passwd") if root is None else root / "etc" / "passwd"
    if not passwd.is_file():
        return None
    for line in passwd.read_text("utf-8", "replace").splitlines():
        fields = line.split(":")
        if fields[0] == name and len(fields) >= 6:
            return fields
    return None


def look_up_user(root: Path | None, name: str) -> FileOwner | None:
    """Return a user's ids from the passwd file below `root`, or None if there is no such user."""
    fields = _read_passwd_entry(root, name)
    return None if fields is None else FileOwner(int(fields[2]), int(fields[3]))


def look_up_home(root: Path | None, name: str) -> Path | None:
    """Return a user's home folder from the passwd file below `root`, or None if there is no such user."""
    fields = _read_passwd_entry(root, name)
    return None if fields is None else Path(fields[5])


def look_up_groups(root: Path | None) -> dict[str, int]:
    """Return the id of each group in the group file below `root`."""
    path = (root or Path("/")) / "etc" / "group"
    if not path.is_file():
        return {}

    groups = {}
    for line in path.read_text("utf-8", "replace").splitlines():
        fields = line.split(":")
        if len(fields) >= 3 and fields[2].isdecimal():
            groups[fields[0]] = int(fields[2])
    return groups


def create_owned_folder(path: Path, mode: int, owner: FileOwner | None) -> None:
    """Durably create a folder with this mode and owner."""
    make_folder(path)
    # This runs as root, and the agent's user could have replaced the folder with a symbolic link.
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
    try:
        if owner is not None:
            os.fchown(descriptor, owner.user, owner.group)
        os.fchmod(descriptor, mode)
    finally:
        os.close(descriptor)


def write_file(path: Path, text: str, mode: int, owner: FileOwner | None = None) -> None:
    """Replace a file atomically and durably. It is never accessible with wider permissions than `mode`."""
    make_folder(path.parent)
    temporary = path.with_name(f".{path.name}.new")
    with open_replacement(path, Sync.FILE_AND_FOLDER, mode=0o600, temporary=temporary) as file:
        file.write(text.encode())
        if owner is not None:
            os.fchown(file.fileno(), owner.user, owner.group)
        os.fchmod(file.fileno(), mode)


def is_systemd_running() -> bool:
    """Return True if the system was booted with systemd. This is the check that sd_booted(3) makes."""
    return Path("/run/systemd/system").is_dir()


def systemd_version() -> int:
    """Return systemd's version number, or 0 if it is not installed."""
    try:
        words = run_system_command("systemctl", "--version").split()
    except StopError:
        return 0
    return int(words[1]) if len(words) > 1 and words[1].isdecimal() else 0
