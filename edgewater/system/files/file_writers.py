"""Decide whether other users can change a file, before a command acts on a file that nobody has named."""

from __future__ import annotations

import os
import shlex
import stat
import sys
from pathlib import Path

from edgewater.system.processes.container import is_container

from .mounts import find_mount

_WINDOWS_FILE_SYSTEMS = ("9p", "drvfs", "virtiofs", "cifs", "exfat", "fuseblk", "vboxsf", "vfat")
"""On these, the mount's options usually set the mode of all files. WSL mounts Windows drives with the first three."""


def describe_other_writers(file: Path) -> str:
    """Return who else can change or replace `file` and how to prevent it, or "" if only this user and root can."""
    if sys.platform == "win32":
        return ""  # Windows does not express permissions as an owner and a mode.
    # A mount shows the host's owners, which mean nothing in the container. Whoever started it has chosen the folder.
    if is_container() and os.statvfs(file).f_flag & os.ST_RDONLY:
        return ""

    paths = [file, file.absolute().parent]
    if file.is_symlink():
        paths.append(file.resolve().parent)
    for path in paths:
        if writers := _describe_writers(path):
            return f"{writers}, or mount the folder read-only" if is_container() else writers
    return ""


def _describe_writers(path: Path) -> str:
    status = path.stat()
    quoted_path = shlex.quote(str(path))
    is_folder = stat.S_ISDIR(status.st_mode)
    subject = "its folder" if is_folder else "it"
    if status.st_uid not in (0, os.geteuid()):
        owner = _get_user_name(status.st_uid)
        return f"{subject} belongs to user {owner}; run the command as that user, or change the owner of {quoted_path}"

    if is_folder and status.st_mode & stat.S_ISVTX:
        return ""  # In a folder such as /tmp, only the owner of a file can replace it.
    is_shared_with_group = status.st_mode & stat.S_IWGRP and (not _has_private_group(status) or _has_acl(path))
    if status.st_mode & stat.S_IWOTH or is_shared_with_group:
        return f"other users can write to {subject}; {_advise_on_mode(path)}"
    return ""


def _advise_on_mode(path: Path) -> str:
    mount = find_mount(path)
    if mount is None or mount.kind not in _WINDOWS_FILE_SYSTEMS or is_container():
        return f"run `chmod go-w {shlex.quote(str(path))}`"

    # A copy gets its modes through the umask, whereas `mv` would keep them.
    folder = path.resolve() if path.is_dir() else path.resolve().parent
    return (
        "chmod may have no effect on a Windows drive or a shared folder, so work in a copy on Linux's own disk "
        f"(`cp -r {shlex.quote(str(folder))} ~/`)"
    )


def _get_user_name(uid: int) -> str:
    import pwd

    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


def _has_private_group(status: os.stat_result) -> bool:
    """Return True if the group is the owner's own. Debian and Ubuntu give each user one, with a umask of 002."""
    import grp
    import pwd

    try:
        owner = pwd.getpwuid(status.st_uid)
        group = grp.getgrgid(status.st_gid)
    except KeyError:
        return False
    return owner.pw_gid == group.gr_gid and group.gr_name == owner.pw_name and set(group.gr_mem) <= {owner.pw_name}


def _has_acl(path: Path) -> bool:
    """Return True if `path` has an access control list. The group's bits then stand for everybody on that list."""
    try:
        return sys.platform == "linux" and "system.posix_acl_access" in os.listxattr(path)
    except OSError:
        return False  # The file system has no extended attributes.
