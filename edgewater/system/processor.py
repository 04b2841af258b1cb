"""Explain a processor that cannot run the server's libraries, before they die with "Illegal instruction"."""

from __future__ import annotations

import signal
import sys
from functools import cache

from edgewater.errors import StopError

_CPUINFO = "/proc/cpuinfo"
_TRIAL = """
import resource
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
import duckdb
duckdb.execute("SELECT 1")
import pyarrow.compute
"""


def check_processor() -> None:
    """Raise StopError if DuckDB or pyarrow uses instructions that this processor lacks."""
    # The flag alone does not decide, because libraries that were built from source may work without it.
    if _lacks_avx2() and _do_libraries_crash():
        raise StopError(
            "this processor lacks AVX2, so the SQL engine cannot run; in a virtual machine (such as Proxmox), set the "
            "CPU type to `host` and power it off and on, or else use a machine with AVX2 or 64-bit ARM"
        )


def _lacks_avx2() -> bool:
    """Return True if Linux lists the flags of an x86 processor without AVX2. ARM has `Features` instead."""
    try:
        with open(_CPUINFO, "rb") as lines:
            flags = next((line for line in lines if line.startswith(b"flags")), None)
    except OSError:
        return False  # This is another system, or a sandbox that hides the file.
    return flags is not None and b"avx2" not in flags.split()


@cache
def _do_libraries_crash() -> bool:
    """Try the libraries in a child process. Other failures are left to the real import, which explains them."""
    import subprocess

    command = [sys.executable, "-P", "-c", _TRIAL]
    trial = subprocess.run(command, capture_output=True, check=False)
    return trial.returncode == -signal.SIGILL
