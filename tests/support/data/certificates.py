"""Create test certificate authorities and identity directories (key.pem, certificate.pem and authorities.pem).

    ca = Authority("plant")
    ca.identity(tmp_path / "bridge", "service:bridge")      # the folder, as the setting `identity` takes it

The keys are elliptic-curve keys, which take about a millisecond to generate.
"""

import datetime as dt
import ipaddress
from collections.abc import Sequence
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

_DAY = dt.timedelta(days=1)
_SIGNS_CERTIFICATES = x509.KeyUsage(
    digital_signature=False,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    key_cert_sign=True,
    crl_sign=True,
    encipher_only=False,
    decipher_only=False,
)


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _host(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)


class Authority:
    """A CA that signs any certificate that a test requests."""

    def __init__(self, name: str = "authority of the tests") -> None:
        self._key = ec.generate_private_key(ec.SECP256R1())
        now = dt.datetime.now(dt.UTC)
        self._certificate = (
            self._builder(name, self._key.public_key(), now - _DAY, now + _DAY)
            .issuer_name(_name(name))
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(_SIGNS_CERTIFICATES, critical=True)
            .sign(self._key, hashes.SHA256())
        )

    @staticmethod
    def _builder(
        name: str, key: ec.EllipticCurvePublicKey, begin: dt.datetime, end: dt.datetime
    ) -> x509.CertificateBuilder:
        builder = x509.CertificateBuilder().subject_name(_name(name)).public_key(key)
        identifier = x509.SubjectKeyIdentifier.from_public_key(key)
        return (
            builder.serial_number(x509.random_serial_number())
            .not_valid_before(begin)
            .not_valid_after(end)
            .add_extension(identifier, critical=False)
        )

    @property
    def pem(self) -> bytes:
        """The authority's certificate."""
        return self._certificate.public_bytes(serialization.Encoding.PEM)

    def sign_client(self, common_name: str) -> str:
        """Return a certificate for a key that is thrown away, without writing any file."""
        key = ec.generate_private_key(ec.SECP256R1())
        now = dt.datetime.now(dt.UTC)
        builder = self._builder(common_name, key.public_key(), now - _DAY, now + _DAY)
        certificate = builder.issuer_name(self._certificate.subject).sign(self._key, hashes.SHA256())
        return certificate.public_bytes(serialization.Encoding.PEM).decode()

    def identity(
        self,
        directory: Path,
        common_name: str,
        *,
        hosts: Sequence[str] = ("127.0.0.1", "localhost"),
        expired: bool = False,
        trusts: Authority | None = None,
    ) -> Path:
        """Create and return an identity folder. The identity trusts the CA `trusts`, or this CA by default."""
        key = ec.generate_private_key(ec.SECP256R1())
        end = dt.datetime.now(dt.UTC) + (-_DAY / 24 if expired else _DAY)
        usage = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        certificate = (
            self._builder(common_name, key.public_key(), end - 3 * _DAY, end)
            .issuer_name(self._certificate.subject)
            .add_extension(x509.SubjectAlternativeName([_host(host) for host in hosts]), critical=False)
            .add_extension(x509.ExtendedKeyUsage(usage), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False)
            .sign(self._key, hashes.SHA256())
        )
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "key.pem").write_bytes(
            key.private_bytes(
                serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
            )
        )
        (directory / "key.pem").chmod(0o600)
        (directory / "certificate.pem").write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
        (directory / "authorities.pem").write_bytes((trusts or self).pem)
        return directory

    def revoke(self, directory: Path, *revoked: Path) -> None:
        """Write `directory`/revoked.pem with the certificates of these identities."""
        now = dt.datetime.now(dt.UTC)
        builder = x509.CertificateRevocationListBuilder().issuer_name(self._certificate.subject)
        builder = builder.last_update(now - _DAY).next_update(now + _DAY)
        for identity in revoked:
            certificate = x509.load_pem_x509_certificate((identity / "certificate.pem").read_bytes())
            entry = x509.RevokedCertificateBuilder().serial_number(certificate.serial_number).revocation_date(now)
            builder = builder.add_revoked_certificate(entry.build())
        revocation_list = builder.sign(self._key, hashes.SHA256())
        (directory / "revoked.pem").write_bytes(revocation_list.public_bytes(serialization.Encoding.PEM))
