"""Steps of an installation: each says what it does, can be done again, and fixes what an earlier try left half done.

**Delivery**: files are replaced whole and synced. **Bounds**: a tool of the system that is called has TOOL_TIMEOUT_S.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from edgewater.errors import StopError
from edgewater.system.durable_folders import make_folder, sync_folder

__all__ = [
    "Owner",
    "Step",
    "call",
    "do_all",
    "owned_folder",
    "owner_in",
    "systemd_runs",
    "systemd_version",
    "write_file",
]

TOOL_TIMEOUT_S = 120.0


@dataclass(frozen=True, slots=True)
class Step:
    """`says` in the imperative; `act` may be done any number of times."""

    says: str
    act: Callable[[], object]


@dataclass(frozen=True, slots=True)
class Owner:
    """Numbers of user and group."""

    user: int
    group: int


def do_all(steps: Sequence[Step], *, dry_run: bool) -> None:
    """One after the other, each told before it is done; or only told."""
    for step in steps:
        print(f"{'would ' if dry_run else ''}{step.says}", flush=True)
        if not dry_run:
            step.act()


def call(*command: str | Path) -> str:
    """Run a tool of the system; its output. StopError with what it said when it fails."""
    line = " ".join(map(str, command))
    try:
        done = subprocess.run(
            list(map(str, command)),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TOOL_TIMEOUT_S,
            check=False,
        )
    except FileNotFoundError:
        raise StopError(f"{command[0]} is missing on this system; install it, and run this command again") from None
    except subprocess.TimeoutExpired:
        raise StopError(f"`{line}` did not end within {TOOL_TIMEOUT_S:g} s; try it by hand") from None
    if done.returncode != 0:
        said = (done.stderr or done.stdout).strip()[-1000:]
        raise StopError(f"`{line}` ended with {done.returncode}: {said}; fix that, and run this command again")
    return done.stdout


def owner_in(root: Path | None, name: str) -> Owner | None:
    """A system user's numbers in the passwd file below `root`, None when there is no such user."""
    passwd = Path("/etc/passwd") if root is None else root / "etc" / "passwd"
    if not passwd.is_file():
        return None
    for line in passwd.read_text("utf-8", "replace").splitlines():
        fields = line.split(":")
        if fields[0] == name and len(fields) >= 4:
            return Owner(int(fields[2]), int(fields[3]))
    return None


def owned_folder(path: Path, mode: int, owner: Owner | None) -> None:
    """Make a folder durably, with these rights."""
    make_folder(path)
    # What lies in a folder of the agent's user may be a link by now, and this is done as root.
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
    try:
        if owner is not None:
            os.fchown(descriptor, owner.user, owner.group)
        os.fchmod(descriptor, mode)
    finally:
        os.close(descriptor)


def write_file(path: Path, text: str, mode: int, owner: Owner | None = None) -> None:
    """Replace a file whole, synced, with these rights from the first moment on."""
    make_folder(path.parent)
    temporary = path.with_name(f".{path.name}.new")
    temporary.unlink(missing_ok=True)
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    with os.fdopen(descriptor, "w", encoding="utf-8") as file:
        file.write(text)
        if owner is not None:
            os.fchown(file.fileno(), owner.user, owner.group)
        os.fchmod(file.fileno(), mode)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
    sync_folder(path.parent)


def systemd_runs() -> bool:
    """Whether systemd runs this system; sd_booted(3) asks the same."""
    return Path("/run/systemd/system").is_dir()


def systemd_version() -> int:
    """Its number, 0 where there is none."""
    try:
        words = call("systemctl", "--version").split()
    except StopError:
        return 0
    return int(words[1]) if len(words) > 1 and words[1].isdecimal() else 0
