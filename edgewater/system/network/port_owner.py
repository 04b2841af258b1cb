"""Find the process that listens on a local TCP port, using Linux's /proc."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

__all__ = ["describe_port_owner"]

_PROC = Path("/proc")
_TCP_LISTEN_STATE = "0A"
_EDGEWATER_MODULE = "edgewater.cli.main"


def describe_port_owner(port: int) -> str:
    """Return a text such as "mosquitto, process 712", or "" if the port is free or another user's process has it."""
    sockets = {f"socket:[{inode}]" for inode in _listening_inodes(port)}
    if sockets:
        for folder in _PROC.iterdir():
            if folder.name.isdecimal() and _has_socket(folder, sockets):
                return f"{_process_name(folder)}, process {folder.name}"
    return ""


def _listening_inodes(port: int) -> set[str]:
    """Return the inodes of the sockets that listen on the port."""
    inodes = set()
    for table in ("tcp", "tcp6"):
        with contextlib.suppress(OSError):
            for line in (_PROC / "net" / table).read_text().splitlines()[1:]:
                fields = line.split()
                if fields[3] == _TCP_LISTEN_STATE and int(fields[1].rpartition(":")[2], 16) == port:
                    inodes.add(fields[9])
    return inodes


def _has_socket(folder: Path, sockets: set[str]) -> bool:
    with contextlib.suppress(OSError):
        for descriptor in os.listdir(folder / "fd"):
            with contextlib.suppress(OSError):
                if os.readlink(folder / "fd" / descriptor) in sockets:
                    return True
    return False


def _process_name(folder: Path) -> str:
    """Return the program's name or, for an Edgewater process, its command, such as `edgewater mqtt`."""
    with contextlib.suppress(OSError, ValueError):
        words = (folder / "cmdline").read_bytes().decode("utf-8", "replace").split("\0")
        if _EDGEWATER_MODULE in words:
            return f"edgewater {words[words.index(_EDGEWATER_MODULE) + 1]}"
    with contextlib.suppress(OSError):
        return (folder / "comm").read_text("utf-8", "replace").strip()
    return "a program"
