"""A certificate authority with a manual clock, and devices that enroll with it without a network.

ca = TestedAuthority(tmp_path)
grant = ca.enrol("pump-7", key)    # Issue a certificate for this key.
ca.now_s += 3600                   # The test sets the time.
"""

import ssl
import time
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from cryptography.x509.oid import NameOID

from edge_agent.enrollment import client
from edgewater.errors import RejectError, StopError
from edgewater.tls.enrollment_messages import (
    CertificateGrant,
    EnrollmentToken,
    EnrollRequest,
    ReadmitRequest,
    RenewRequest,
    authorities_digest,
    decode,
)
from edgewater.tls.identity_files import AUTHORITIES, CERTIFICATE, KEY, REVOKED, make_staging_folder, replace_file
from edgewater.tls.identity_files import install_staged_identity as adopt_files
from edgewater_server.fleet.ca.authority import CertificateAuthority
from edgewater_server.fleet.ca.readmission import readmit
from edgewater_server.fleet.ca.x509 import derive_public_key, generate_key

DAY_S = 24 * 3600
LIFE_S = 90 * DAY_S
URL = "https://127.0.0.1:8443"


def route_enrollment_to_new_ca(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> TestedAuthority:
    """Route enrollment requests to a new CA without a network, and return that CA.

    Keys and signing requests are created in this process. Renewals present the certificate in `tmp_path/identity`.
    """
    ca = TestedAuthority(tmp_path)

    def ask(context: ssl.SSLContext, url: str, path: str, body: bytes | None, proxy: object) -> CertificateGrant:
        if path == "/authorities":
            return CertificateGrant("", ca.authority.authorities, "")
        assert body is not None
        try:
            if path == "/enrol":
                request = decode(body, EnrollRequest)
                return ca.authority.enroll(request.secret, request.request, ca.now_s, request.name)
            if path == "/readmit":
                return readmit(ca.authority, decode(body, ReadmitRequest), ca.now_s)
            certificate = (tmp_path / "identity" / "certificate.pem").read_text()
            trusts = decode(body, RenewRequest).trusts
            return ca.authority.renew(ssl.PEM_cert_to_DER_cert(certificate), trusts, ca.now_s)
        except RejectError as error:
            raise StopError(str(error)) from None

    monkeypatch.setattr(client, "_ask", ask)
    monkeypatch.setattr(client, "make_key", generate_key)
    monkeypatch.setattr(client, "make_request", lambda key: request_for(key.read_text()))
    monkeypatch.setattr(time, "time", lambda: ca.now_s)
    return ca


def request_for(key: str) -> str:
    """Return a certificate signing request like the one that a device creates with openssl."""
    private_key = load_pem_private_key(key.encode(), None)
    assert isinstance(private_key, ec.EllipticCurvePrivateKey)
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "whatever the device says")])
    request = x509.CertificateSigningRequestBuilder(subject).sign(private_key, hashes.SHA256())
    return request.public_bytes(Encoding.PEM).decode()


class TestedAuthority:
    """The product's CA with a manual clock."""

    __test__ = False

    def __init__(self, directory: Path, now_s: int = 1_800_000_000, life_s: int = LIFE_S) -> None:
        self.now_s = now_s
        self.authority = CertificateAuthority.create(directory / "ca", life_s, now_s)
        # Nobody cuts the power here, and disks of test machines are slow.
        self.authority.store.execute("PRAGMA synchronous = OFF")

    def token(self, name: str, *hosts: str) -> EnrollmentToken:
        """Create an enrollment token that is valid for an hour."""
        return self.authority.create_token(name, hosts, URL, 3600, self.now_s)

    def enrol(self, name: str, key: str, *hosts: str) -> CertificateGrant:
        """Enroll a device with a new token."""
        return self.authority.enroll(self.token(name, *hosts).secret, request_for(key), self.now_s)

    def renew(self, certificate: str, *, trusts: str | None = None) -> CertificateGrant:
        """Renew a certificate. `trusts` lists the CAs that its holder trusts, and None means all."""
        trusted = self.authority.authorities if trusts is None else trusts
        return self.authority.renew(_der(certificate), authorities_digest(trusted), self.now_s)

    def identity(self, directory: Path, name: str, *hosts: str) -> Path:
        """Create an identity folder for `name` and return it."""
        key = generate_key()
        granted = self.authority.issue(name, hosts, derive_public_key(key), self.now_s)
        write_identity(directory, key, granted)
        return directory


def write_identity(directory: Path, key: str, granted: CertificateGrant) -> None:
    """Write an identity folder, as enrollment does."""
    staging_folder = make_staging_folder(directory)
    files = {KEY: key, REVOKED: granted.revoked, AUTHORITIES: granted.authorities, CERTIFICATE: granted.certificate}
    for name, text in files.items():
        replace_file(staging_folder / name, text)
    adopt_files(directory)


def _der(certificate: str) -> bytes:
    return x509.load_pem_x509_certificate(certificate.encode()).public_bytes(Encoding.DER)
