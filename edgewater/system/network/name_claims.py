"""Claim a name, so that no other process in the same network namespace can.

A claim is an abstract Unix socket: only one process can bind its name, and it ends with the process.

Limits: only Linux has such sockets. Elsewhere, every claim succeeds.
"""

from __future__ import annotations

import errno
import socket
import sys
from contextlib import ExitStack


def claim_name(name: str) -> ExitStack | None:
    """Return a claim that lasts until it is closed, or None if `name` is already claimed."""
    claim = ExitStack()
    if sys.platform == "linux":
        try:
            claim.enter_context(socket.socket(socket.AF_UNIX)).bind(f"\0{name}")
        except OSError as error:
            claim.close()
            # Any other error means that this system offers no claims.
            if error.errno == errno.EADDRINUSE:
                return None
    return claim
