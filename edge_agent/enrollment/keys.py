"""Generate the key and the signing request for an enrollment, with the tool that this machine has.

Linux uses the program `openssl`, so that a device loads no library for it. Windows has no such program, and a Mac's is
LibreSSL. They use the package `cryptography` of the extra `deploy`. If one tool is missing, the other is used.
"""

from __future__ import annotations

import shutil
import sys
from importlib.util import find_spec
from pathlib import Path

from edgewater.errors import StopError
from edgewater.install_advice import advise_install

from . import openssl


def make_key() -> str:
    """Return a new EC P-256 private key in PEM format."""
    if _should_use_openssl():
        return openssl.make_key()

    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

    key = ec.generate_private_key(ec.SECP256R1())
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()


def make_request(key: Path) -> str:
    """Return a PKCS #10 request for `key` in PEM format. The CA takes the holder's name from the token."""
    if _should_use_openssl():
        return openssl.make_request(key)

    from cryptography import x509
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

    try:
        private_key = load_pem_private_key(key.read_bytes(), None)
    except (TypeError, UnsupportedAlgorithm, ValueError):
        private_key = None
    if not isinstance(private_key, ec.EllipticCurvePrivateKey):
        raise StopError(f"{key} is not a usable key; delete it, and run the command again")

    subject = x509.Name.from_rfc4514_string("CN=edgewater")
    request = x509.CertificateSigningRequestBuilder().subject_name(subject).sign(private_key, SHA256())
    return request.public_bytes(Encoding.PEM).decode()


def _should_use_openssl() -> bool:
    is_linux = sys.platform == "linux"
    has_program = shutil.which("openssl") is not None
    if find_spec("cryptography") is not None:
        return is_linux and has_program

    if not is_linux and not has_program:
        raise StopError(f"the package cryptography, which makes the key, is not installed: {advise_install('deploy')}")
    return True
