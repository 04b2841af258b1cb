"""Generate a device's EC P-256 key, and sign with it, using the system's `openssl` program.

The standard library cannot do this, and a package that can would double the size of the device's installation.

Guarantees: the key travels from openssl through a pipe into a file with mode 0600. It never appears in an argument or
an error message.

Limits: each call times out after TIMEOUT_S.
"""

from __future__ import annotations

import subprocess
from pathlib import Path

from edgewater.errors import StopError

TIMEOUT_S = 60.0


def make_key() -> str:
    """Return a new private key in PEM format."""
    return _make_pem("genpkey", "-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256")


def make_request(key: Path) -> str:
    """Return a PKCS #10 request for `key` in PEM format. The CA takes the device's name from the token."""
    return _make_pem("req", "-new", "-key", str(key), "-subj", "/CN=edgewater")


def sign(key: Path, statement: bytes) -> bytes:
    """Return the signature (ECDSA with SHA-256, DER) of `statement`."""
    return _run_openssl("dgst", "-sha256", "-sign", str(key), stdin=statement)


def _make_pem(*arguments: str) -> str:
    return _run_openssl(*arguments, expected=b"-----BEGIN").decode()


def _run_openssl(*arguments: str, stdin: bytes = b"", expected: bytes = b"") -> bytes:
    try:
        result = subprocess.run(
            ["openssl", *arguments],
            input=stdin,
            capture_output=True,
            timeout=TIMEOUT_S,
            check=False,
        )
    except FileNotFoundError:
        raise StopError(
            "the program openssl, which makes and uses the key, is missing; apt-get install openssl"
        ) from None
    except subprocess.TimeoutExpired:
        raise StopError(
            f"openssl {arguments[0]} did not end within {TIMEOUT_S:g} s; is this machine overloaded?"
        ) from None
    if result.returncode != 0 or expected not in result.stdout:
        raise StopError(f"openssl {arguments[0]} failed: {result.stderr.decode(errors='replace').strip()[-500:]}")
    return result.stdout
