"""Key and signing request of a device, made by the system's `openssl` program.

The standard library cannot make them, and a package that can would double the size of the device's install.

**Delivery**: the key goes from openssl through a pipe into a file of mode 0600; it is never an argument, and never in
an error. **Bounds**: EC P-256; TIMEOUT_S for each call.
"""

from __future__ import annotations

import subprocess
from pathlib import Path

from edgewater.errors import StopError

__all__ = ["make_key", "make_request"]

TIMEOUT_S = 60.0


def make_key() -> str:
    """A private key (PEM)."""
    return _openssl("genpkey", "-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256")


def make_request(key: Path) -> str:
    """A request (PKCS #10, PEM) to sign the public half of `key`. The CA knows the name from the token."""
    return _openssl("req", "-new", "-key", str(key), "-subj", "/CN=edgewater")


def _openssl(*arguments: str) -> str:
    try:
        done = subprocess.run(
            ["openssl", *arguments],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
    except FileNotFoundError:
        raise StopError("the program openssl, which makes the key, is missing; apt-get install openssl") from None
    except subprocess.TimeoutExpired:
        raise StopError(
            f"openssl {arguments[0]} did not end within {TIMEOUT_S:g} s; is this machine overloaded?"
        ) from None
    if done.returncode != 0 or "-----BEGIN" not in done.stdout:
        raise StopError(f"openssl {arguments[0]} failed: {done.stderr.strip()[-500:]}")
    return done.stdout
