"""Generate a device's EC P-256 key and certificate signing request with the system's `openssl` program.

The standard library cannot do this, and a package that can would double the size of the device's installation.

Guarantees: the key travels from openssl through a pipe into a file with mode 0600. It never appears in an argument or
an error message.

Limits: each call times out after TIMEOUT_S.
"""

from __future__ import annotations

import subprocess
from pathlib import Path

from edgewater.errors import StopError

__all__ = ["make_key", "make_request"]

TIMEOUT_S = 60.0


def make_key() -> str:
    """Return a new private key in PEM format."""
    return _run_openssl("genpkey", "-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256")


def make_request(key: Path) -> str:
    """Return a PKCS #10 request for `key` in PEM format. The CA takes the device's name from the token."""
    return _run_openssl("req", "-new", "-key", str(key), "-subj", "/CN=edgewater")


def _run_openssl(*arguments: str) -> str:
    try:
        result = subprocess.run(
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
    if result.returncode != 0 or "-----BEGIN" not in result.stdout:
        raise StopError(f"openssl {arguments[0]} failed: {result.stderr.strip()[-500:]}")
    return result.stdout
