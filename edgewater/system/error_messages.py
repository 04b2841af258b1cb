"""Turn an exception that ends a command into one message with the location and the next step.

Control characters are escaped, so that text from devices and files cannot control the terminal.

Limits: a message has at most 20 lines of 2000 characters.
"""

from __future__ import annotations

import errno
import os
import sys
from contextlib import suppress
from types import ModuleType

from edgewater.errors import EdgewaterError, redact_url
from edgewater.install_advice import advise_install
from edgewater.system.processes.own_user import get_user_id
from edgewater.text.escaping import escape_text
from edgewater.text.plurals import count_of

EXIT_FAILED = 1
EXIT_INTERNAL_ERROR = 70
"""The exit status for a bug in Edgewater: EX_SOFTWARE in sysexits.h."""

_LINUX_HOSTS = "WSL2, or in a container" if sys.platform == "win32" else "a container"
NEEDS_LINUX = (
    f"this command needs Linux; on this machine, run it in {_LINUX_HOSTS} as docs/operator/containers.md shows"
)

_LINES_MAX = 20
_LINE_CHARACTERS_MAX = 2000

_OWN_PACKAGES = ("edgewater", "edge_agent", "stream_jobs", "lake", "edgewater_server")
_EXTRAS = {
    "pyarrow": "lake",
    "deltalake": "lake",
    "duckdb": "lake",
    "urllib3": "lake",
    "kafka": "stream",
    "aiokafka": "stream",
    "faust": "stream",
    "mode": "stream",
    "crc32c": "stream",
    "cbor2": "stream",
    "fastavro": "stream",
    "tomli_w": "stream",
    "line_protocol_parser": "stream",
    "psutil": "stream",  # `lake` has it too, but is not enough for `up`, which misses it first.
    "waitress": "http",
    "cryptography": "ca",
    "packaging": "deploy",
}
"""The extra that installs each third-party top-level module."""

_ADVICE_BY_ERRNO = {
    errno.ENOSPC: "no space is left on its disk; free some, or use a directory on another disk",
    errno.EDQUOT: "the user's quota is used up; free some space, or use a directory on another disk",
    errno.EFBIG: "the file size limit is reached; raise the limit (ulimit -f), or use another disk",
    errno.EROFS: "the file system is read-only; use a directory on another one",
    errno.ENOENT: "it does not exist; check the path",
    errno.ENOTDIR: "a part of the path is a file; check the path",
    errno.EISDIR: "it is a directory; give a file",
    errno.EEXIST: "it exists already; give another one",
    errno.ENAMETOOLONG: "the name is too long; give a shorter one",
    errno.EMFILE: "this process may open no more files; raise the limit (ulimit -n)",
    errno.ENFILE: "this machine can open no more files; stop the processes that have many open",
    errno.EADDRINUSE: "another process listens there; end that one, or give another --port (0: any free one)",
    errno.EADDRNOTAVAIL: "this machine has no such address; give another --host",
    errno.ECONNREFUSED: "nothing listens there; start it, or check host and port",
    errno.EIO: "input/output error; check the disk",
}
"""What each system error means, and the next step."""


def explain_error(error: BaseException) -> tuple[str, int] | None:
    """Return the message and exit status for an expected error, or None if the error is a bug in Edgewater."""
    if isinstance(error, EdgewaterError):
        return str(error) or type(error).__name__, EXIT_FAILED
    if _is_missing_from_platform(error):
        return NEEDS_LINUX, EXIT_FAILED
    if isinstance(error, ModuleNotFoundError):
        text = _explain_missing_package(error)
    elif isinstance(error, OSError):
        text = _explain_os_error(error)
    elif isinstance(error, MemoryError):
        text = "there is not enough memory; free some, or lower the limits in bytes (`edgewater settings` lists them)"
    elif type(error).__module__ == "sqlite3":
        text = f"a database cannot be used: {error}; check the disk, its space and the owner of the directory"
    else:
        text = None
    return None if text is None else (text, EXIT_FAILED)


def _is_missing_from_platform(error: BaseException) -> bool:
    """Return True if this is not Linux, and the error is about a missing module or name of the standard library."""
    module = None
    if isinstance(error, ImportError):
        module = error.name
    elif isinstance(error, AttributeError) and isinstance(error.obj, ModuleType):
        module = error.obj.__name__
    return sys.platform != "linux" and module in sys.stdlib_module_names


def _explain_missing_package(error: ModuleNotFoundError) -> str | None:
    """Return what to install, or None if the missing module is not a third-party package."""
    top = (error.name or "").partition(".")[0]
    if not top or top in _OWN_PACKAGES:
        return None
    extra = _EXTRAS.get(top, "all")
    return f"this command needs the package {top}, which is not installed: {advise_install(extra)}"


def _explain_os_error(error: OSError) -> str | None:
    """Return a message for the error, or None if it has neither a known errno nor a path."""
    advice = _ADVICE_BY_ERRNO.get(error.errno or 0)
    if error.errno in (errno.EACCES, errno.EPERM):
        # Imported here to save memory on devices.
        import getpass

        user = str(get_user_id())
        with suppress(OSError, KeyError):
            user = getpass.getuser()
        advice = f"user {user} may not do that; check its owner and rights"
    names = [
        os.fsdecode(name) if isinstance(name, (str, bytes, os.PathLike)) else str(name)
        for name in (error.filename, error.filename2)
        if name is not None
    ]
    reason = error.strerror or str(error)
    if advice is None and not names:
        return None
    advice = advice or f"{reason}; check the path, its owner and the disk"
    return f"{' and '.join(names)}: {advice}" if names else f"{reason}: {advice}"


def make_printable(text: str) -> str:
    """Escape control characters, redact passwords and truncate `text` to about one screen."""
    lines = []
    for line in text.splitlines():
        safe = " ".join(redact_url(word) if "://" in word else word for word in line.split(" "))
        lines.append(escape_text(safe)[:_LINE_CHARACTERS_MAX])
    if len(lines) > _LINES_MAX:
        lines = [*lines[:_LINES_MAX], f"... {count_of(len(lines) - _LINES_MAX, 'line')} more"]
    return "\n".join(lines)
