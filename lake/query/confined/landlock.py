"""Forbid a process to change files, with Linux's Landlock (https://docs.kernel.org/userspace-api/landlock.html).

Limits: reading, the network, and the modes and times of files are not restricted. Before Linux 6.2, a file can still be
truncated without being opened for writing.
"""

import ctypes
import errno
import os
import platform
import struct

from edgewater.protocol.fixed_phrases import LANDLOCK_DISABLED, LANDLOCK_FILTERED

_CREATE_RULESET = 444
_ADD_RULE = 445
_RESTRICT_SELF = 446
_GET_VERSION = 1
_RULE_PATH_BENEATH = 1
_PR_SET_NO_NEW_PRIVS = 38

_WRITE_FILE = 1 << 1
_REMOVE_AND_MAKE = sum(1 << bit for bit in range(4, 13))
_MOVE_BETWEEN_FOLDERS = 1 << 13
_TRUNCATE = 1 << 14
_RIGHTS_BY_FIRST_VERSION = {1: _WRITE_FILE | _REMOVE_AND_MAKE, 2: _MOVE_BETWEEN_FOLDERS, 3: _TRUNCATE}

_REASONS = {
    errno.ENOSYS: "the kernel or the container runtime has no Landlock",
    errno.EOPNOTSUPP: LANDLOCK_DISABLED,
    errno.EPERM: LANDLOCK_FILTERED,
}


def explain_missing_landlock() -> str:
    """Return why this process and its children cannot use Landlock, or "" if they can."""
    if platform.system() != "Linux":
        return "only Linux has Landlock"

    try:
        _read_version()
    except OSError as error:
        return _REASONS.get(error.errno or 0, str(error))
    return ""


def forbid_writes(writable_folder: str) -> None:
    """Let this thread, and those that it starts later, change files only in one folder. Raise OSError on failure."""
    version = _read_version()
    rights = sum(bits for first_version, bits in _RIGHTS_BY_FIRST_VERSION.items() if first_version <= version)

    attributes = struct.pack("=Q", rights)
    ruleset = _call("syscall", _CREATE_RULESET, attributes, len(attributes), 0)
    folder = os.open(writable_folder, os.O_RDONLY)
    try:
        _call("syscall", _ADD_RULE, ruleset, _RULE_PATH_BENEATH, struct.pack("=Qi", rights, folder), 0)
        _call("prctl", _PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
        _call("syscall", _RESTRICT_SELF, ruleset, 0)
    finally:
        os.close(folder)
        os.close(ruleset)


def _read_version() -> int:
    return _call("syscall", _CREATE_RULESET, 0, 0, _GET_VERSION)


def _call(function: str, *arguments: int | bytes) -> int:
    # Both functions take variable arguments, which must fill a whole register.
    values = [ctypes.c_long(value) if isinstance(value, int) else value for value in arguments]
    result: int = ctypes.CDLL(None, use_errno=True)[function](*values)
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, f"Landlock failed: {os.strerror(number)}")
    return result
