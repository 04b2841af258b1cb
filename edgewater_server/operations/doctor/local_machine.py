"""Query Linux about processes and files: listening sockets, privileges, permissions and disk encryption.

Information that is missing or unreadable gives an empty result, False or None instead of an error.
"""

import contextlib
import os
from pathlib import Path

import psutil

_PROC = Path("/proc")


def process_tree(pid: int) -> list[int]:
    """Return the ids of the process and all its descendants."""
    with contextlib.suppress(psutil.Error, OSError):
        return [pid, *(child.pid for child in psutil.Process(pid).children(recursive=True))]
    return [pid]


def listening_addresses(pid: int) -> list[tuple[str, int]]:
    """Return the address and port of each TCP socket that the process listens on."""
    with contextlib.suppress(psutil.Error, OSError):
        sockets = psutil.Process(pid).net_connections("tcp")
        addresses = [socket.laddr for socket in sockets if socket.status == psutil.CONN_LISTEN]
        return [(host.removeprefix("::ffff:") if "." in host else host, port) for host, port in addresses]
    return []


def read_command_line(pid: int) -> list[str]:
    with contextlib.suppress(psutil.Error, OSError):
        return list(psutil.Process(pid).cmdline())
    return []


def read_environment(pid: int) -> dict[str, str]:
    """Return the environment that the process started with, or {} if it belongs to another user."""
    with contextlib.suppress(psutil.Error, OSError):
        return dict(psutil.Process(pid).environ())
    return {}


def read_privileges(pid: int) -> tuple[bool, bool]:
    """Return whether the process runs as root, and whether it has both no-new-privileges and a seccomp filter."""
    with contextlib.suppress(OSError):
        fields = dict(line.split(":\t", 1) for line in (_PROC / str(pid) / "status").read_text().splitlines())
        root = fields["Uid"].split()[1] == "0"
        return root, fields.get("NoNewPrivs") == "1" and fields.get("Seccomp", "0") != "0"
    return False, False


def others_can_read(path: Path) -> bool:
    """Return True if every local user can open the file or list the folder."""
    path = path.resolve()
    with contextlib.suppress(OSError):
        return bool(path.stat().st_mode & 0o004) and all(parent.stat().st_mode & 0o001 for parent in path.parents)
    return False


def others_can_write(path: Path) -> bool:
    """Return True if the path is world-writable. Group access is ignored, since a group often has only the owner."""
    with contextlib.suppress(OSError):
        return bool(path.stat().st_mode & 0o002)
    return False


def is_disk_encrypted(path: Path) -> bool | None:
    """Return whether the path is on a dm-crypt device at any layer, or None if it has no block device."""
    with contextlib.suppress(OSError):
        device = path.stat().st_dev
        block = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}")
        return _uses_dm_crypt(block) if block.exists() else None
    return None


def _uses_dm_crypt(block: Path) -> bool:
    with contextlib.suppress(OSError):
        if (block / "dm" / "uuid").read_text().startswith("CRYPT-"):
            return True
    lower_devices = block / "slaves"
    return lower_devices.is_dir() and any(_uses_dm_crypt(device) for device in lower_devices.iterdir())
