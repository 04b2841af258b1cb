"""Sign desired states with the controller's key, and encrypt secrets to the certificates of devices.

Guarantees: a report is not authenticated, so secrets are encrypted only to a certificate that has the device's name,
comes from a trusted CA, and is neither expired nor revoked. A renewed certificate, a rotated CA and new revocation
lists take effect at the next `reload()`.
"""

import logging
import os
import re
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, keywrap, padding
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.kdf.x963kdf import X963KDF
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_private_key
from cryptography.x509.oid import NameOID

from edgewater.errors import SettingsError, quote_value
from edgewater.protocol.deployments import SIGNER_NAME, SignedState, bytes_to_sign
from edgewater.tls.identity import AUTHORITIES, CERTIFICATE, KEY, REVOKED, identity_file_versions

from .cms import KEY_DERIVATION_INFO, encode_envelope

CERTIFICATE_EXPIRED = "its certificate has expired"
_REVOCATION_LIST = re.compile(rb"-----BEGIN X509 CRL-----.*?-----END X509 CRL-----", re.DOTALL)
_INVALID = (ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion)

log = logging.getLogger("edgewater.controller")


class Signer:
    """The key of `service:controller` in the folder `identity`, and the CAs that it trusts."""

    def __init__(self, identity: Path) -> None:
        """Raise SettingsError if the folder is unusable or has the certificate of another name."""
        self._identity = identity
        self._versions = identity_file_versions(identity)
        self._load()

    def reload(self) -> bool:
        """Load the files if they have changed, and return True if they have. Invalid files are not used."""
        if self._versions == (versions := identity_file_versions(self._identity)):
            return False
        self._versions = versions
        try:
            self._load()
        except SettingsError as error:
            log.warning("%s; until then the previous files stay in use", error)
        return True

    def _load(self) -> None:
        folder = self._identity
        hint = f"issue it again: edgewater ca issue {SIGNER_NAME} --host HOST --out {folder}"
        try:
            key = load_pem_private_key((folder / KEY).read_bytes(), None)
            certificate = x509.load_pem_x509_certificate((folder / CERTIFICATE).read_bytes())
            authorities = x509.load_pem_x509_certificates((folder / AUTHORITIES).read_bytes())
            lists = _REVOCATION_LIST.findall((folder / REVOKED).read_bytes()) if (folder / REVOKED).exists() else []
            revoked = {entry.serial_number for pem in lists for entry in x509.load_pem_x509_crl(pem)}
        except (OSError, *_INVALID) as error:
            raise SettingsError(f"the identity {folder} cannot be read ({error}); {hint}") from None

        if (name := _get_name(certificate)) != SIGNER_NAME:
            raise SettingsError(f"the identity {folder} is {quote_value(name)}, which devices do not accept; {hint}")
        if not isinstance(key, ec.EllipticCurvePrivateKey) or key.public_key() != certificate.public_key():
            raise SettingsError(f"the key in {folder} is not the EC key of its certificate; {hint}")

        self._key = key
        self._authorities = authorities
        self._revoked = revoked
        self._checked: dict[str, tuple[str, str, float]] = {}
        self._certificate_pem = certificate.public_bytes(Encoding.PEM).decode()

    def sign(self, device: str, nonce: bytes, state: bytes) -> SignedState:
        """Sign an encoded desired state for one device and nonce."""
        signature = self._key.sign(bytes_to_sign(device, nonce, state), ec.ECDSA(hashes.SHA256()))
        return SignedState(nonce, state, signature, self._certificate_pem)

    def is_revoked(self, pem: str) -> bool:
        """Return True if `pem` is a certificate that a trusted CA has revoked."""
        try:
            return bool(self._revoked) and x509.load_pem_x509_certificate(pem.encode()).serial_number in self._revoked
        except _INVALID:
            return False

    def check_recipient(self, device: str, pem: str, now_s: float) -> str:
        """Return why secrets for `device` must not be encrypted to the certificate `pem`, or ""."""
        if self._checked.get(device, ("",))[0] != pem or not pem:
            self._checked[device] = pem, *self._check_certificate(device, pem)
        _, problem, until_s = self._checked[device]
        return problem or (CERTIFICATE_EXPIRED if until_s < now_s else "")

    def _check_certificate(self, device: str, pem: str) -> tuple[str, float]:
        try:
            certificate = x509.load_pem_x509_certificate(pem.encode())
            if not any(_has_issued(authority, certificate) for authority in self._authorities):
                return "its certificate is from an unknown CA", 0.0
            if (name := _get_name(certificate)) != device:
                return f"its certificate has the name {quote_value(name)}", 0.0
            if not isinstance(certificate.public_key(), ec.EllipticCurvePublicKey):
                return "its certificate has no EC key", 0.0
        except _INVALID:
            return "its certificate cannot be read", 0.0
        problem = "its certificate was revoked" if certificate.serial_number in self._revoked else ""
        return problem, certificate.not_valid_after_utc.timestamp()

    def encrypt(self, pem: str, plaintext: bytes) -> bytes:
        """Encrypt to a certificate that has passed `check_recipient`, and return CMS."""
        certificate = x509.load_pem_x509_certificate(pem.encode())
        recipient = certificate.public_key()
        assert isinstance(recipient, ec.EllipticCurvePublicKey), "the certificate has been checked"

        sender = ec.generate_private_key(recipient.curve)
        wrapping_key = X963KDF(hashes.SHA256(), 32, KEY_DERIVATION_INFO).derive(sender.exchange(ec.ECDH(), recipient))
        content_key = os.urandom(32)
        iv = os.urandom(16)

        padder = padding.PKCS7(128).padder()
        encryptor = Cipher(algorithms.AES(content_key), modes.CBC(iv)).encryptor()
        padded = padder.update(plaintext) + padder.finalize()
        return encode_envelope(
            issuer=certificate.issuer.public_bytes(),
            serial=certificate.serial_number,
            sender_point=sender.public_key().public_bytes(Encoding.X962, PublicFormat.UncompressedPoint),
            wrapped_key=keywrap.aes_key_wrap(wrapping_key, content_key),
            iv=iv,
            ciphertext=encryptor.update(padded) + encryptor.finalize(),
        )


def _has_issued(authority: x509.Certificate, certificate: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(authority)
    except (InvalidSignature, *_INVALID):
        return False
    return True


def _get_name(certificate: x509.Certificate) -> str:
    return next((str(name.value) for name in certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)), "")
