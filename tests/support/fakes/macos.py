"""What only macOS has, built on Linux's /proc for `tests/support/laptops.py`.

The structures are declared by their fields, so that they check the offsets that Edgewater uses.
"""

import ctypes
import errno
import os
import resource
import socket
import struct
import time
from pathlib import Path
from types import SimpleNamespace

_OPEN_MAX = 10_240
_SOCKET_PATH_BYTES = 104
_DEFAULT_PORTS = range(1, 20_000)
_PROC_PIDTBSDINFO = 3
_SRUN = 2
_SZOMB = 5


def _declare(c_type, names):
    return [(name, c_type) for name in names.split()]


class _BsdInfo(ctypes.Structure):
    _fields_ = (
        *_declare(ctypes.c_uint32, "flags status xstatus pid ppid uid gid ruid rgid svuid svgid reserved"),
        ("comm", ctypes.c_char * 16),
        ("name", ctypes.c_char * 32),
        *_declare(ctypes.c_uint32, "nfiles pgid pjobc tdev tpgid nice"),
        *_declare(ctypes.c_uint64, "start_tvsec start_tvusec"),
    )


def _proc_pidinfo(pid, flavor, finds_zombies, buffer, size):
    try:
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except FileNotFoundError, ProcessLookupError:
        return 0

    is_zombie = fields[0] == b"Z"
    started_s = time.time() - time.clock_gettime(time.CLOCK_BOOTTIME) + int(fields[19]) / os.sysconf("SC_CLK_TCK")
    seconds, microseconds = divmod(int(started_s * 1e6), 1_000_000)
    assert flavor == _PROC_PIDTBSDINFO
    content = bytes(_BsdInfo(status=_SZOMB if is_zombie else _SRUN, start_tvsec=seconds, start_tvusec=microseconds))
    if size < len(content) or (is_zombie and not finds_zombies):
        return 0
    buffer.raw = content
    return len(content)


def _sysctlbyname(name, buffer, size, _new_value, _new_size):
    uuid = Path("/proc/sys/kernel/random/boot_id").read_bytes().strip().upper()
    if name != b"kern.bootsessionuuid" or size[0] <= len(uuid):
        return -1
    buffer.value = uuid
    return 0


def _getpeereid(descriptor, user, group):
    with socket.socket(fileno=os.dup(descriptor)) as connection:
        _, user[0], group[0] = struct.unpack("iII", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    return 0


def _setrlimit(kind, limits):
    if kind == resource.RLIMIT_NOFILE and limits[0] > _OPEN_MAX:
        raise ValueError("current limit exceeds maximum limit")
    resource.setrlimit(kind, limits)


def check_bind(event, arguments):
    """An audit hook that refuses abstract sockets and long socket paths.

    Default ports count as taken, because an imitated stack does not see the reservations of other tests.
    """
    if event != "socket.bind":
        return
    _, address = arguments
    if isinstance(address, str) and (address.startswith("\0") or len(address) >= _SOCKET_PATH_BYTES):
        raise OSError(errno.ENOENT, "No such file or directory")
    if isinstance(address, tuple) and address[1] in _DEFAULT_PORTS:
        raise OSError(errno.EADDRINUSE, "Address already in use")


C_LIBRARY = SimpleNamespace(proc_pidinfo=_proc_pidinfo, sysctlbyname=_sysctlbyname, getpeereid=_getpeereid)
REPLACED_NAMES = {"socket": {"TCP_KEEPALIVE": socket.TCP_KEEPIDLE}, "resource": {"setrlimit": _setrlimit}}
