"""What Linux says of processes and files: who listens where, as whom it runs, who may read, what is encrypted.

What is not there, or not ours to read, is None or missing.
"""

from __future__ import annotations

import contextlib
import os
import re
import socket
import struct
from pathlib import Path

__all__ = [
    "arguments_of",
    "disk_encrypted",
    "environment_of",
    "family",
    "listeners",
    "others_can_read",
    "others_can_write",
    "rights_of",
]

_PROC = Path("/proc")
_LISTENS = "0A"


def family(pid: int) -> list[int]:
    """The process and all that it has started."""
    found = [pid]
    with contextlib.suppress(OSError):
        for task in (_PROC / str(pid) / "task").iterdir():
            for child in (task / "children").read_text().split():
                found += family(int(child))
    return found


def _address(text: str) -> tuple[str, int]:
    """`0100007F:1F90` as ("127.0.0.1", 8080): words of 32 bits in the machine's order."""
    host, _, port = text.partition(":")
    words = struct.pack(f"={len(host) // 8}I", *(int(host[i : i + 8], 16) for i in range(0, len(host), 8)))
    name = socket.inet_ntop(socket.AF_INET if len(words) == 4 else socket.AF_INET6, words)
    return name.removeprefix("::ffff:") if "." in name else name, int(port, 16)


def listeners(pid: int) -> list[tuple[str, int]]:
    """(address, port) of each TCP socket that the process listens at."""
    held = set()
    with contextlib.suppress(OSError):
        for descriptor in (_PROC / str(pid) / "fd").iterdir():
            with contextlib.suppress(OSError):
                held |= set(re.findall(r"^socket:\[(\d+)\]$", os.readlink(descriptor)))
    found = []
    for table in ("tcp", "tcp6"):
        with contextlib.suppress(OSError):
            for line in (_PROC / str(pid) / "net" / table).read_text().splitlines()[1:]:
                fields = line.split()
                if fields[3] == _LISTENS and fields[9] in held:
                    found.append(_address(fields[1]))
    return found


def arguments_of(pid: int) -> list[str]:
    """The command line."""
    with contextlib.suppress(OSError):
        return (_PROC / str(pid) / "cmdline").read_bytes().decode("utf-8", "replace").split("\0")[:-1]
    return []


def environment_of(pid: int) -> dict[str, str]:
    """The environment it was started with; empty when it is another user's."""
    with contextlib.suppress(OSError):
        lines = (_PROC / str(pid) / "environ").read_bytes().decode("utf-8", "replace").split("\0")
        return dict(line.split("=", 1) for line in lines if "=" in line)
    return {}


def rights_of(pid: int) -> tuple[bool, bool]:
    """(whether it runs as root, whether it is restrained: no new privileges and a filter of system calls)."""
    with contextlib.suppress(OSError):
        fields = dict(line.split(":\t", 1) for line in (_PROC / str(pid) / "status").read_text().splitlines())
        root = fields["Uid"].split()[1] == "0"
        return root, fields.get("NoNewPrivs") == "1" and fields.get("Seccomp", "0") != "0"
    return False, False


def others_can_read(path: Path) -> bool:
    """Whether every user of the machine can open the file, or look into the folder."""
    path = path.resolve()
    with contextlib.suppress(OSError):
        return bool(path.stat().st_mode & 0o004) and all(parent.stat().st_mode & 0o001 for parent in path.parents)
    return False


def others_can_write(path: Path) -> bool:
    """Whether every user can change the file, or what is in the folder (a group's right is often the owner's own)."""
    with contextlib.suppress(OSError):
        return bool(path.stat().st_mode & 0o002)
    return False


def disk_encrypted(path: Path) -> bool | None:
    """Whether the file system lies on an encrypted device (dm-crypt), also below others; None: it has no device."""
    with contextlib.suppress(OSError):
        device = path.stat().st_dev
        block = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}")
        return _encrypted(block) if block.exists() else None
    return None


def _encrypted(block: Path) -> bool:
    with contextlib.suppress(OSError):
        if (block / "dm" / "uuid").read_text().startswith("CRYPT-"):
            return True
    below = block / "slaves"
    return below.is_dir() and any(_encrypted(one) for one in below.iterdir())
