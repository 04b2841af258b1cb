"""Create and parse keys, X.509 certificates and revocation lists (RFC 5280).

This is the only module of the CA that imports `cryptography`. All keys are EC P-256. A device's certificate is valid
for client authentication only. A certificate with host names is also valid for servers.

All that devices verify is valid from 1970 on, so that a clock that is behind locks nobody out: CAs, revocation lists
and the certificates of VERIFIED_BY_DEVICES. The latter state their time of issue in an extension, and `from_s` is that
time. Other certificates keep their dates, because browsers limit the validity and agents compute their renewal from it.
"""

import ipaddress
import secrets
import ssl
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

from edgewater.errors import DecodeError, StopError
from edgewater.system.clock import format_utc_minute
from edgewater.tls.certificate import parse_certificate_info
from edgewater.tls.certificate_names import AUTHORITY_PREFIX, VERIFIED_BY_DEVICES

NAME_CHARACTERS_MAX = 64
_BACKDATED_S_MAX = 300
"""Certificates are backdated by up to this much, because a new device's clock may be behind."""
_SERVER_BACKDATED_S_MAX = 2 * 24 * 3600
"""Clients check the certificates of servers by their own clock, so a new one must not lock a late clock out."""
_KEY_USAGE_PERIOD = x509.ObjectIdentifier("2.5.29.16")


@dataclass(frozen=True, slots=True)
class IssuedCertificate:
    """A new certificate and the fields that the CA stores with it. Times are Unix seconds."""

    pem: str
    serial: str
    from_s: int
    until_s: int


@dataclass(frozen=True, slots=True)
class PresentedCertificate:
    """The fields of a certificate that a client presented. `key` is its public key (DER)."""

    name: str
    serial: str
    hosts: tuple[str, ...]
    key: bytes
    from_s: int
    until_s: int
    der: bytes


def parse_certificate(der: bytes) -> PresentedCertificate:
    """Parse a certificate (DER). Its signature is not checked here, but by TLS or `CertificateSigner.has_signed`."""
    certificate = x509.load_der_x509_certificate(der)
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        hosts = tuple(str(name.value) for name in names)
    except x509.ExtensionNotFound:
        hosts = ()
    return PresentedCertificate(
        str(certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value),
        f"{certificate.serial_number:x}",
        hosts,
        certificate.public_key().public_bytes(*_PUBLIC_KEY_FORMAT),
        parse_certificate_info(ssl.DER_cert_to_PEM_cert(der)).from_s,
        int(certificate.not_valid_after_utc.timestamp()),
        der,
    )


def parse_pem_certificate(pem: str) -> PresentedCertificate:
    """Parse a certificate as `parse_certificate` does. Raise DecodeError if `pem` is none."""
    try:
        return parse_certificate(ssl.PEM_cert_to_DER_cert(pem))
    except ValueError, IndexError, UnsupportedAlgorithm, x509.InvalidVersion:
        raise DecodeError("this is not a certificate (PEM)") from None


def is_valid_from_1970(pem: str) -> bool:
    """Return True if no clock is too far behind to accept the certificate."""
    return x509.load_pem_x509_certificate(pem.encode()).not_valid_before_utc.timestamp() <= 0


def read_revocation_list_date(pem: str) -> int:
    """Return the time from which the first revocation list in `pem` is valid."""
    return int(x509.load_pem_x509_crl(pem.encode()).last_update_utc.timestamp())


def generate_key() -> str:
    """Generate a private key and return it as PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()


def derive_public_key(key: str) -> bytes:
    """Return the public key (DER) of a private key (PEM)."""
    return load_pem_private_key(key.encode(), None).public_key().public_bytes(*_PUBLIC_KEY_FORMAT)


def create_signing_request(key: str) -> str:
    """Return a signing request (PEM) for a private key (PEM). Raise DecodeError unless that is an EC key."""
    try:
        private_key = load_pem_private_key(key.encode(), None)
    except TypeError, ValueError, UnsupportedAlgorithm:
        private_key = None
    if not isinstance(private_key, ec.EllipticCurvePrivateKey):
        raise DecodeError("this is not an EC key (PEM)")

    request = x509.CertificateSigningRequestBuilder(_to_x509_name("edgewater")).sign(private_key, hashes.SHA256())
    return request.public_bytes(Encoding.PEM).decode()


def extract_request_key(request: str) -> bytes:
    """Return the public key (DER) of a certificate signing request.

    Raise DecodeError unless the request is valid, is for an EC P-256 key and is signed with that key.
    """
    try:
        csr = x509.load_pem_x509_csr(request.encode())
        key = csr.public_key()
        if not (isinstance(key, ec.EllipticCurvePublicKey) and isinstance(key.curve, ec.SECP256R1)):
            raise DecodeError("the signing request is for another kind of key; use EC P-256")
        if not csr.is_signature_valid:
            raise DecodeError("the signing request is not signed with its own key")
    except ValueError, UnsupportedAlgorithm:
        raise DecodeError("this is not a signing request (PKCS #10, PEM)") from None
    return key.public_bytes(*_PUBLIC_KEY_FORMAT)


def is_signed_with(public_key: bytes, statement: bytes, signature: bytes) -> bool:
    """Return True if `signature` (ECDSA with SHA-256, DER) of `statement` was made by the owner of `public_key`."""
    try:
        _load_public_key(public_key).verify(signature, statement, ec.ECDSA(hashes.SHA256()))
    except InvalidSignature:
        return False
    return True


_PUBLIC_KEY_FORMAT = (Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


def generate_ca(now_s: int, life_s: int) -> tuple[str, IssuedCertificate]:
    """Generate a CA's private key (PEM) and self-signed certificate."""
    key = ec.generate_private_key(ec.SECP256R1())
    # Revocation lists are looked up by their issuer's name, so each CA needs a unique name.
    subject = _to_x509_name(f"{AUTHORITY_PREFIX}{secrets.token_hex(4)}")
    key_pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
    return key_pem, _sign_ca_certificate(key, subject, now_s + life_s)


def _sign_ca_certificate(key: ec.EllipticCurvePrivateKey, subject: x509.Name, until_s: int) -> IssuedCertificate:
    certificate = _certificate_builder(subject, subject, key.public_key(), 0, until_s)
    certificate = certificate.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    certificate = certificate.add_extension(_key_usage(authority=True), critical=True)
    return _to_issued_certificate(certificate.sign(key, hashes.SHA256()))


class CertificateSigner:
    """Signs certificates and revocation lists with one CA's key and certificate (both PEM)."""

    def __init__(self, key: str, certificate: str) -> None:
        private_key = load_pem_private_key(key.encode(), None)
        assert isinstance(private_key, ec.EllipticCurvePrivateKey), "CA keys are EC keys"
        self._key = private_key
        self._certificate = x509.load_pem_x509_certificate(certificate.encode())

    def has_signed(self, certificate: PresentedCertificate) -> bool:
        """Return True if this CA signed `certificate`."""
        try:
            x509.load_der_x509_certificate(certificate.der).verify_directly_issued_by(self._certificate)
        except ValueError, TypeError, InvalidSignature:
            return False
        return True

    @property
    def expires_at_s(self) -> int:
        """The end of this CA's validity."""
        return int(self._certificate.not_valid_after_utc.timestamp())

    def backdate_own_certificate(self) -> str:
        """Return a CA certificate (PEM) that is valid from 1970 on, and otherwise interchangeable with this one."""
        return _sign_ca_certificate(self._key, self._certificate.subject, self.expires_at_s).pem

    def describe_expiry(self, now_s: int) -> str:
        """Return a message if this CA has expired, or ""."""
        if now_s < self.expires_at_s:
            return ""
        return (
            f"by this machine's clock, the CA expired on {format_utc_minute(self.expires_at_s)}; set the clock, or if "
            "it is right, run `edgewater ca rotate --force` three times and give each device a new token"
        )

    def issue(
        self, name: str, hosts: Sequence[str], public_key: bytes, now_s: int, life_s: int, previous_until_s: int = 0
    ) -> IssuedCertificate:
        """Issue a client certificate for `name`, also valid for a server at `hosts`. It never outlives this CA.

        Nor does it end before the certificate that it replaces. If that one ends later than `life_s` from now, either
        the clock was ahead then or it is behind now. The new certificate is valid in both cases.

        Raise StopError if this CA has expired.
        """
        if problem := self.describe_expiry(now_s):
            raise StopError(problem)

        until_s = min(max(now_s + life_s, previous_until_s), self.expires_at_s)
        backdated_s_max = _SERVER_BACKDATED_S_MAX if hosts else _BACKDATED_S_MAX
        from_s = now_s - min(backdated_s_max, (until_s - now_s) // 10)
        key = _load_public_key(public_key)
        subject, issuer = _to_x509_name(name), self._certificate.subject
        if name in VERIFIED_BY_DEVICES:
            certificate = _certificate_builder(subject, issuer, key, 0, until_s)
            certificate = certificate.add_extension(_key_usage_period(from_s), critical=False)
        else:
            certificate = _certificate_builder(subject, issuer, key, from_s, until_s)

        usages = [ExtendedKeyUsageOID.CLIENT_AUTH]
        if hosts:
            usages.append(ExtendedKeyUsageOID.SERVER_AUTH)
            certificate = certificate.add_extension(
                x509.SubjectAlternativeName(_to_alternative_names(hosts)), critical=False
            )
        certificate = (
            certificate.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_key_usage(authority=False), critical=True)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .add_extension(self._issuer_key(), critical=False)
        )
        return _to_issued_certificate(certificate.sign(self._key, hashes.SHA256()))

    def sign_revocation_list(self, revoked: Iterable[tuple[str, int]], number: int, now_s: int) -> str:
        """Return a revocation list (PEM) of the given pairs of serial number and revocation time.

        The list stays valid as long as this CA. If it expired earlier, servers that missed an update would reject all
        clients.
        """
        entries = [
            x509.RevokedCertificateBuilder()
            .serial_number(int(serial, 16))
            .revocation_date(_to_datetime(since_s))
            .build()
            for serial, since_s in revoked
        ]
        builder = x509.CertificateRevocationListBuilder(
            self._certificate.subject,
            _to_datetime(0),
            _to_datetime(max(self.expires_at_s, now_s + 1)),
            revoked_certificates=entries,
        )
        builder = builder.add_extension(x509.CRLNumber(number), critical=False)
        signed = builder.add_extension(self._issuer_key(), critical=False).sign(self._key, hashes.SHA256())
        return signed.public_bytes(Encoding.PEM).decode()

    def _issuer_key(self) -> x509.AuthorityKeyIdentifier:
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())


def _certificate_builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey, from_s: int, until_s: int
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder(issuer, subject, key, x509.random_serial_number())
        .not_valid_before(_to_datetime(from_s))
        .not_valid_after(_to_datetime(until_s))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _to_issued_certificate(certificate: x509.Certificate) -> IssuedCertificate:
    pem = certificate.public_bytes(Encoding.PEM).decode()
    lifetime = parse_certificate_info(pem)
    return IssuedCertificate(pem, f"{certificate.serial_number:x}", lifetime.from_s, lifetime.until_s)


def _key_usage_period(from_s: int) -> x509.UnrecognizedExtension:
    # This is SEQUENCE { notBefore [0] GeneralizedTime }, for which `cryptography` has no class before version 45.
    start = f"{_to_datetime(from_s):%Y%m%d%H%M%SZ}".encode()
    return x509.UnrecognizedExtension(_KEY_USAGE_PERIOD, bytes([0x30, len(start) + 2, 0x80, len(start)]) + start)


def _key_usage(*, authority: bool) -> x509.KeyUsage:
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


def _to_x509_name(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _to_alternative_names(hosts: Sequence[str]) -> list[x509.GeneralName]:
    names: list[x509.GeneralName] = []
    for host in hosts:
        try:
            names.append(x509.IPAddress(ipaddress.ip_address(host)))
        except ValueError:
            names.append(x509.DNSName(host))
    return names


def _load_public_key(key: bytes) -> ec.EllipticCurvePublicKey:
    public_key = load_der_public_key(key)
    assert isinstance(public_key, ec.EllipticCurvePublicKey), "only EC keys are accepted"
    return public_key


def _to_datetime(seconds: int) -> datetime:
    return datetime.fromtimestamp(seconds, UTC)
