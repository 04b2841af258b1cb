"""Verify the controller's signature and decrypt secrets with the system's `openssl` program.

Guarantees: only the CAs in the device's identity folder are trusted. `-CAfile` would also trust the system's store, so
it must never replace `-trusted`. Secrets travel through pipes, and never appear in a file or a message.
Nothing is written to disk, so a release that has filled the disk can still be rolled back or removed.

Limits: each call of openssl times out after TIMEOUT_S. A clock that is far ahead finds the signer expired.
"""

from __future__ import annotations

import os
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from edgewater.errors import DecodeError, RejectError, RetryError, quote_value
from edgewater.protocol.deployments import (
    SIGNER_NAME,
    DesiredState,
    SignedState,
    bytes_to_sign,
    decode_secrets,
    decode_state,
)
from edgewater.tls.certificate import parse_certificate_info
from edgewater.tls.identity_files import AUTHORITIES, CERTIFICATE, KEY, REVOKED

TIMEOUT_S = 60.0


def verify_state(signed: SignedState, device: str, nonce: bytes, identity: Path) -> DesiredState:
    """Return the desired state if the controller has signed it for this device and nonce.

    Raises:
        RejectError: The signer or the signature is not valid.
        RetryError: openssl cannot be run.
    """
    pem = _normalize_certificate(signed.certificate)
    name = parse_certificate_info(pem).name
    if name != SIGNER_NAME:
        raise RejectError(f"it is signed by {quote_value(name)}, not by {SIGNER_NAME}")
    trust: list[str | Path] = ["-trusted", identity / AUTHORITIES]
    if (identity / REVOKED).exists():
        trust += ["-crl_check", "-CRLfile", identity / REVOKED]
    _run_openssl(["verify", *trust], "the signer's certificate is not trusted", pem.encode())
    public_key = _run_openssl(["x509", "-pubkey", "-noout"], "the signer has no valid key", pem.encode())
    with _open_pipe(public_key) as key, _open_pipe(signed.signature) as signature:
        _run_openssl(
            ["dgst", "-sha256", "-verify", f"/dev/fd/{key}", "-signature", f"/dev/fd/{signature}"],
            "its signature does not match its content and this device",
            bytes_to_sign(device, nonce, signed.state),
            (key, signature),
        )
    return decode_state(signed.state)


def decrypt_secrets(encrypted: bytes, identity: Path) -> dict[str, str]:
    """Decrypt the secrets of a verified state. Errors are as for `verify_state`."""
    if not encrypted:
        return {}
    recipient: list[str | Path] = ["-recip", identity / CERTIFICATE, "-inkey", identity / KEY]
    failure = "its secrets cannot be decrypted with this device's key"
    return decode_secrets(
        _run_openssl(["cms", "-decrypt", "-binary", "-inform", "DER", *recipient], failure, encrypted)
    )


def _normalize_certificate(pem: str) -> str:
    """Encode the first certificate again, so that openssl cannot find another one in the text than we do."""
    first = pem.partition(ssl.PEM_FOOTER)[0] + ssl.PEM_FOOTER
    try:
        return ssl.DER_cert_to_PEM_cert(ssl.PEM_cert_to_DER_cert(first.strip()))
    except ValueError:
        raise DecodeError("the signer's certificate is not in PEM format") from None


@contextmanager
def _open_pipe(content: bytes) -> Iterator[int]:
    """Yield a descriptor from which `content` can be read. It must fit into a pipe, which holds at least 4 KiB."""
    reading, writing = os.pipe()
    try:
        with open(writing, "wb") as pipe:
            pipe.write(content)
        yield reading
    finally:
        os.close(reading)


def _run_openssl(arguments: list[str | Path], failure: str, data: bytes, pipes: tuple[int, ...] = ()) -> bytes:
    try:
        result = subprocess.run(
            ["openssl", *arguments], input=data, capture_output=True, timeout=TIMEOUT_S, check=False, pass_fds=pipes
        )
    except FileNotFoundError:
        raise RetryError("the program openssl, which checks signatures, is missing; apt-get install openssl") from None
    except subprocess.TimeoutExpired:
        raise RetryError(f"openssl did not end within {TIMEOUT_S:g} s; is this machine overloaded?") from None
    if result.returncode != 0:
        # Only this part of the output is useful and the same each time: "... depth lookup: certificate revoked".
        _, found, detail = result.stderr.decode("utf-8", "replace").partition("depth lookup:")
        raise RejectError(f"{failure}: {detail.partition(chr(10))[0].strip()}" if found else failure)
    return result.stdout
