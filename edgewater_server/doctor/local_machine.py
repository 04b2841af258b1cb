"""Query Linux about processes and files: listening sockets, privileges, permissions and disk encryption.

Information that is missing or unreadable gives an empty result, False or None instead of an error.
"""

from __future__ import annotations

import contextlib
import os
import re
import socket
import struct
from pathlib import Path

__all__ = [
    "is_disk_encrypted",
    "listening_addresses",
    "others_can_read",
    "others_can_write",
    "process_tree",
    "read_command_line",
    "read_environment",
    "read_privileges",
]

_PROC = Path("/proc")
_TCP_LISTEN_STATE = "0A"


def process_tree(pid: int) -> list[int]:
    """Return the ids of the process and all its descendants."""
    pids = [pid]
    with contextlib.suppress(OSError):
        for task in (_PROC / str(pid) / "task").iterdir():
            for child in (task / "children").read_text().split():
                pids += process_tree(int(child))
    return pids


def _parse_proc_address(text: str) -> tuple[str, int]:
    """Parse `0100007F:1F90` as ("127.0.0.1", 8080). The host consists of 32-bit words in native byte order."""
    host, _, port = text.partition(":")
    words = struct.pack(f"={len(host) // 8}I", *(int(host[i : i + 8], 16) for i in range(0, len(host), 8)))
    name = socket.inet_ntop(socket.AF_INET if len(words) == 4 else socket.AF_INET6, words)
    return name.removeprefix("::ffff:") if "." in name else name, int(port, 16)


def listening_addresses(pid: int) -> list[tuple[str, int]]:
    """Return the address and port of each TCP socket that the process listens on."""
    socket_inodes = set()
    with contextlib.suppress(OSError):
        for descriptor in (_PROC / str(pid) / "fd").iterdir():
            with contextlib.suppress(OSError):
                socket_inodes |= set(re.findall(r"^socket:\[(\d+)\]$", os.readlink(descriptor)))
    addresses = []
    for table in ("tcp", "tcp6"):
        with contextlib.suppress(OSError):
            for line in (_PROC / str(pid) / "net" / table).read_text().splitlines()[1:]:
                fields = line.split()
                if fields[3] == _TCP_LISTEN_STATE and fields[9] in socket_inodes:
                    addresses.append(_parse_proc_address(fields[1]))
    return addresses


def read_command_line(pid: int) -> list[str]:
    with contextlib.suppress(OSError):
        return (_PROC / str(pid) / "cmdline").read_bytes().decode("utf-8", "replace").split("\0")[:-1]
    return []


def read_environment(pid: int) -> dict[str, str]:
    """Return the environment that the process started with, or {} if it belongs to another user."""
    with contextlib.suppress(OSError):
        lines = (_PROC / str(pid) / "environ").read_bytes().decode("utf-8", "replace").split("\0")
        return dict(line.split("=", 1) for line in lines if "=" in line)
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
