"""Adapt to a container, whose host name changes whenever it is replaced, and whose volume may belong to anyone.

The images set EDGEWATER_CONTAINER=1. A container is never guessed, because it opens `edgewater up` to the network.
"""

from __future__ import annotations

import logging
import os
import socket
from pathlib import Path

from edgewater.errors import StopError
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_folders import make_data_folder
from edgewater.system.files.mounts import find_mount

CONTAINER_VARIABLE = "EDGEWATER_CONTAINER"
_HOSTNAME_FILE = "hostname"
_DOCKER_DESKTOP_BIND_MOUNT = "fakeowner"
"""On this file system, two processes can hold the same exclusive `flock` (docker/for-mac#7004)."""

log = logging.getLogger("edgewater.container")


def is_container() -> bool:
    """Return True if this process runs in one of Edgewater's images."""
    return os.environ.get(CONTAINER_VARIABLE) == "1"


def prepare_volume(directory: Path) -> None:
    """In a container, create the data `directory` and record the first host name in it. Elsewhere, do nothing.

    Raise StopError, with advice on mounts, if this user cannot write there. Warn if its locks are unreliable.
    """
    if not is_container():
        return
    directory = directory.absolute()
    existing = next(path for path in (directory, *directory.parents) if os.path.exists(path))
    if os.statvfs(existing).f_flag & os.ST_RDONLY:
        raise StopError(f"{existing} is read-only; mount a writable volume there")
    if not os.access(existing, os.W_OK | os.X_OK):
        owner = existing.stat()
        user = f"{os.getuid()}:{os.getgid()}"
        as_owner = f", or run the container with --user {owner.st_uid}:{owner.st_gid}" if owner.st_uid else ""
        raise StopError(
            f"the container's user {user} cannot write to {existing}, which belongs to user {owner.st_uid}; use a "
            "named volume. Except under Docker Desktop, whose bind mounts lack reliable file locks, you can instead "
            f"run `chown -R {user}` on the mounted folder{as_owner}"
        )

    mount = find_mount(existing)
    if mount is not None and mount.kind == _DOCKER_DESKTOP_BIND_MOUNT:
        log.warning(
            "%s is in a bind mount of Docker Desktop, where file locks are unreliable, so two processes could damage "
            "the data; use a named volume, such as `-v edgewater:/data`",
            directory,
        )

    make_data_folder(directory)
    if not (directory / _HOSTNAME_FILE).exists():
        with open_replacement(directory / _HOSTNAME_FILE, Sync.FILE_AND_FOLDER) as file:
            file.write(f"{socket.gethostname()}\n".encode())


def get_stable_hostname(directory: Path) -> str:
    """Return the host name. In a container, return that of the first container that used the data `directory`."""
    if is_container() and (directory / _HOSTNAME_FILE).exists():
        return (directory / _HOSTNAME_FILE).read_text("utf-8", "replace").strip()
    return socket.gethostname()
