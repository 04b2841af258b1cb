"""Keys, certificates and lists of revoked ones; the only module that imports `cryptography`.

Keys are EC P-256. A device's certificate is good for clients only; one with host names is good for servers, too.
Layout: RFC 5280.
"""

from __future__ import annotations

import ipaddress
import secrets
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_der_public_key,
    load_pem_private_key,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from edgewater.errors import DecodeError

__all__ = [
    "NAME_CHARACTERS_MAX",
    "Issued",
    "Shown",
    "Signer",
    "key_in_request",
    "new_authority",
    "new_key",
    "public_key_of",
    "shown",
]

NAME_CHARACTERS_MAX = 64
_BACKDATED_S_MAX = 300
"""A device's clock may be behind so much when it gets its first certificate."""


@dataclass(frozen=True, slots=True)
class Issued:
    """A certificate with what must be known of it later; times in Unix seconds."""

    pem: str
    serial: str
    from_s: int
    until_s: int


@dataclass(frozen=True, slots=True)
class Shown:
    """What a certificate that somebody came with says; `key` is the public one (DER)."""

    name: str
    serial: str
    hosts: tuple[str, ...]
    key: bytes
    from_s: int
    until_s: int
    der: bytes


def shown(der: bytes) -> Shown:
    """Read one of ours (DER), whose signature TLS or `Signer.signed` has checked."""
    found = x509.load_der_x509_certificate(der)
    try:
        names = found.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        hosts = tuple(str(name.value) for name in names)
    except x509.ExtensionNotFound:
        hosts = ()
    return Shown(
        str(found.subject.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value),
        f"{found.serial_number:x}",
        hosts,
        found.public_key().public_bytes(*_PUBLIC),
        int(found.not_valid_before_utc.timestamp()),
        int(found.not_valid_after_utc.timestamp()),
        der,
    )


def new_key() -> str:
    """A private key (PEM)."""
    key = ec.generate_private_key(ec.SECP256R1())
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()


def public_key_of(key: str) -> bytes:
    """The public half (DER) of a private key."""
    return load_pem_private_key(key.encode(), None).public_key().public_bytes(*_PUBLIC)


def key_in_request(request: str) -> bytes:
    """The public key (DER) that a signing request asks for and proves to have; DecodeError otherwise."""
    try:
        found = x509.load_pem_x509_csr(request.encode())
        key = found.public_key()
        if not (isinstance(key, ec.EllipticCurvePublicKey) and isinstance(key.curve, ec.SECP256R1)):
            raise DecodeError("the signing request is for another kind of key; use EC P-256")
        if not found.is_signature_valid:
            raise DecodeError("the signing request is not signed with its own key")
    except (ValueError, UnsupportedAlgorithm):
        raise DecodeError("this is no signing request (PKCS #10, PEM)") from None
    return key.public_bytes(*_PUBLIC)


_PUBLIC = (Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


def new_authority(now_s: int, life_s: int) -> tuple[str, Issued]:
    """A key and its certificate, signed by itself, that vouches for others."""
    key = ec.generate_private_key(ec.SECP256R1())
    # Lists of revoked certificates are found by their issuer's name: no two CAs may have the same.
    subject = _name(f"Edgewater authority {secrets.token_hex(4)}")
    certificate = _builder(subject, subject, key.public_key(), now_s, life_s)
    certificate = certificate.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    certificate = certificate.add_extension(_usage(authority=True), critical=True)
    made = certificate.sign(key, hashes.SHA256())
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode(), _issued(made)


class Signer:
    """One CA: its key and certificate (PEM)."""

    def __init__(self, key: str, certificate: str) -> None:
        found = load_pem_private_key(key.encode(), None)
        assert isinstance(found, ec.EllipticCurvePrivateKey), "as new_authority makes them"
        self._key = found
        self._certificate = x509.load_pem_x509_certificate(certificate.encode())

    def signed(self, one: Shown) -> bool:
        """Whether it is this CA's."""
        try:
            x509.load_der_x509_certificate(one.der).verify_directly_issued_by(self._certificate)
        except (ValueError, TypeError, InvalidSignature):
            return False
        return True

    @property
    def _end_s(self) -> int:
        return int(self._certificate.not_valid_after_utc.timestamp())

    def issue(self, name: str, hosts: Sequence[str], public_key: bytes, now_s: int, life_s: int) -> Issued:
        """A certificate for `name`; with `hosts` also for a server there. None outlives its issuer."""
        key = _load_public(public_key)
        life_s = min(life_s, self._end_s - now_s)
        certificate = _builder(_name(name), self._certificate.subject, key, now_s, life_s)
        usages = [ExtendedKeyUsageOID.CLIENT_AUTH]
        if hosts:
            usages.append(ExtendedKeyUsageOID.SERVER_AUTH)
            certificate = certificate.add_extension(x509.SubjectAlternativeName(_hosts(hosts)), critical=False)
        certificate = (
            certificate.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_usage(authority=False), critical=True)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .add_extension(self._issuer_key(), critical=False)
        )
        return _issued(certificate.sign(self._key, hashes.SHA256()))

    def revocations(self, revoked: Iterable[tuple[str, int]], number: int, now_s: int) -> str:
        """The list (PEM) of these (serial, since when). It holds as long as its issuer: were it to end earlier, servers
        that get no newer one would refuse everybody."""
        entries = [
            x509.RevokedCertificateBuilder().serial_number(int(serial, 16)).revocation_date(_time(since_s)).build()
            for serial, since_s in revoked
        ]
        builder = x509.CertificateRevocationListBuilder(
            self._certificate.subject, _time(now_s), _time(max(self._end_s, now_s + 1)), revoked_certificates=entries
        )
        builder = builder.add_extension(x509.CRLNumber(number), critical=False)
        signed = builder.add_extension(self._issuer_key(), critical=False).sign(self._key, hashes.SHA256())
        return signed.public_bytes(Encoding.PEM).decode()

    def _issuer_key(self) -> x509.AuthorityKeyIdentifier:
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey, now_s: int, life_s: int
) -> x509.CertificateBuilder:
    backdated_s = min(_BACKDATED_S_MAX, life_s // 10)
    return (
        x509.CertificateBuilder(issuer, subject, key, x509.random_serial_number())
        .not_valid_before(_time(now_s - backdated_s))
        .not_valid_after(_time(now_s + life_s))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _issued(certificate: x509.Certificate) -> Issued:
    return Issued(
        certificate.public_bytes(Encoding.PEM).decode(),
        f"{certificate.serial_number:x}",
        int(certificate.not_valid_before_utc.timestamp()),
        int(certificate.not_valid_after_utc.timestamp()),
    )


def _usage(*, authority: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not authority,
        key_cert_sign=authority,
        crl_sign=authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _name(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _hosts(hosts: Sequence[str]) -> list[x509.GeneralName]:
    found: list[x509.GeneralName] = []
    for host in hosts:
        try:
            found.append(x509.IPAddress(ipaddress.ip_address(host)))
        except ValueError:
            found.append(x509.DNSName(host))
    return found


def _load_public(key: bytes) -> ec.EllipticCurvePublicKey:
    found = load_der_public_key(key)
    assert isinstance(found, ec.EllipticCurvePublicKey), "as key_in_request gives them"
    return found


def _time(seconds: int) -> datetime:
    return datetime.fromtimestamp(seconds, UTC)
