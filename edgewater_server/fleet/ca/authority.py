"""Issue, renew and revoke certificates: the core of the CA.

    token    An operator allows one name to enroll once, or any device to enroll until the token expires.
    enroll   A client with the token's secret gets a certificate for its own key. It may retry with the same key.
    renew    A client with a certificate from this CA gets the current CA certificates and revocation lists. When
    renewal is due, it also gets a new certificate for the same name, hosts and key.
    redate   A client whose certificate is not valid yet, and which TLS therefore refuses, gets one that is.
    readmit  See `readmission.py`.
    revoke   All certificates of a name are revoked. The name can return only with a new token.
    rotate   See `rotation.py`.

Guarantees: a certificate is committed to the database before it is handed out, and a repeated request gets the same
response. A database restored from a backup recognizes newer certificates when they are presented. A wrong clock
neither undoes a revocation nor lets a rotation leave anybody behind.

Limits: there are at most TOKENS_MAX tokens. A holder gets at most one new certificate per renewal period.
"""

import json
import logging
import secrets
import ssl
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from edgewater.errors import LimitError, RejectError, StopError
from edgewater.protocol.fixed_phrases import format_name_taken
from edgewater.system.clock import format_utc_minute
from edgewater.tls.certificate_names import HOST_PREFIX, LOCAL_USER, VERIFIED_BY_DEVICES, is_host, is_user
from edgewater.tls.enrollment_messages import (
    SECRET_BYTES,
    CertificateGrant,
    EnrollmentToken,
    authorities_digest,
    certificate_fingerprint,
)

from .creation import staging_new_ca
from .database import CaDatabase
from .rotation import (
    CertificateRecord,
    RotationStep,
    certificates_in_use,
    is_renewal_due,
    names_blocking_step,
    next_step,
)
from .sensor_passwords import PASSWORDS, read_sensors
from .subject_names import HOSTS_MAX, check_host, check_host_name, check_subject_name, is_device
from .tokens import ANY_DEVICE, CLOCK_TOLERANCE_S, TokenRecord, check_token_date, get_latest_token_end, hash_secret
from .x509 import (
    CertificateSigner,
    PresentedCertificate,
    extract_request_key,
    generate_ca,
    is_valid_from_1970,
    parse_certificate,
    read_revocation_list_date,
)

__all__ = ["ANY_DEVICE", "CertificateAuthority"]

AUTHORITY_LIFE_S = 10 * 365 * 24 * 3600
EXPIRY_ALERT_S = 365 * 24 * 3600
"""A rotation waits for every device, and a seasonal one may be off for most of a year."""
TOKENS_MAX = 100_000
_EARLIEST_CREATION_S = 1_767_225_600
"""The start of 2026. A CA that is created while the clock is unset lasts as if it had been created then."""
_CONTACT_SAVE_INTERVAL_S = 3600

log = logging.getLogger("edgewater.ca")


class CertificateAuthority:
    """The CA stored in `directory`. It is thread-safe, and all times are Unix seconds."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.store = CaDatabase(directory)

    @classmethod
    def create(cls, directory: Path, certificate_life_s: int, now_s: int) -> CertificateAuthority:
        """Create a new CA. Raise StopError if one exists already."""
        with staging_new_ca(directory) as staging:
            CaDatabase(staging, create=True).close()
            with closing(cls(staging)) as staged, staged.store.transaction():
                number = _add_authority(staged.store, now_s)
                staged.store.set_settings(signing=number, life_s=certificate_life_s, list_number=0, contact_s=now_s)
                staged.update_revocation_lists(now_s)
        return cls(directory)

    def close(self) -> None:
        self.store.close()

    # Public information

    @property
    def trusted(self) -> list[int]:
        """The numbers of the trusted CA certificates, oldest first. There are two during a rotation."""
        return [number for (number,) in self.store.execute("SELECT number FROM authorities ORDER BY number")]

    @property
    def authorities(self) -> str:
        """The trusted CA certificates as concatenated PEM."""
        return "".join(pem for (pem,) in self.store.execute("SELECT certificate FROM authorities ORDER BY number"))

    @property
    def pinned_authorities(self) -> str:
        """The CA certificates that a token may pin: the trusted ones, and their versions before `repair_dates`."""
        originals = [self.store.setting(f"original_authority_{number}") or "" for number in self.trusted]
        return self.authorities + "".join(originals)

    @property
    def revoked(self) -> str:
        """The certificate revocation lists (CRLs) of all trusted CAs as concatenated PEM."""
        return str(self.store.setting("revoked"))

    def signer(self, number: int) -> CertificateSigner:
        """Return the signer for the CA with this number."""
        ((key, certificate),) = self.store.execute("SELECT key, certificate FROM authorities WHERE number = ?", number)
        return CertificateSigner(key, certificate)

    @property
    def _life_s(self) -> int:
        return int(self.store.setting("life_s"))

    # The clock

    def describe_expiry(self, now_s: int) -> str:
        """Return a message if the issuing CA has expired, or ""."""
        return self.signer(self.store.setting("signing")).describe_expiry(now_s)

    def describe_coming_expiry(self, now_s: int) -> str:
        """Return a message if the issuing CA is in its last year, or ""."""
        expires_at_s = self.signer(self.store.setting("signing")).expires_at_s
        if not expires_at_s - EXPIRY_ALERT_S <= now_s < expires_at_s:
            return ""
        return (
            f"the CA expires on {format_utc_minute(expires_at_s)}, which locks out all devices; "
            "to replace it, run `edgewater ca rotate` three times, a day apart"
        )

    def repair_dates(self, now_s: int) -> None:
        """Backdate the CA certificates and revocation lists of earlier releases to 1970."""
        with self.store.transaction():
            for number, pem in self.store.execute("SELECT number, certificate FROM authorities"):
                if not is_valid_from_1970(pem):
                    log.info("CA %d is signed again with its key, to be valid from 1970 on", number)
                    backdated = self.signer(number).backdate_own_certificate()
                    self.store.execute("UPDATE authorities SET certificate = ? WHERE number = ?", backdated, number)
                    self.store.set_settings(**{f"original_authority_{number}": pem})

            if not self.store.setting("revoked") or read_revocation_list_date(self.revoked) > 0:
                self.update_revocation_lists(now_s)

    def record_contact(self, now_s: int) -> None:
        """Record that a client and this CA have accepted each other's certificates, each by its own clock."""
        if abs(now_s - self._contact_s) >= _CONTACT_SAVE_INTERVAL_S:
            self.store.set_settings(contact_s=now_s)

    @property
    def _contact_s(self) -> int:
        return int(self.store.setting("contact_s") or 0)

    # Enrollment

    def create_token(self, name: str, hosts: Sequence[str], url: str, life_s: int, now_s: int) -> EnrollmentToken:
        """Create a token, valid for `life_s`, that lets `name` enroll once, or any number of devices for ANY_DEVICE.

        Raise RejectError if the name or a host is invalid.
        """
        if is_host(name):
            check_host_name(name)
            if not hosts:
                raise RejectError(f"{name} needs an address: edgewater enroll {name} --host ADDRESS")
        elif name != ANY_DEVICE:
            check_subject_name(name)
        if name == LOCAL_USER:
            raise RejectError(f"{LOCAL_USER} is reserved for the commands on the server itself; choose another name")
        if is_user(name) and hosts:
            raise RejectError(f"{name} is a person, whose certificate must not serve at a host; leave out --host")
        hosts = validate_hosts(hosts)
        secret = secrets.token_bytes(SECRET_BYTES)
        with self.store.transaction():
            ((count,),) = self.store.execute("SELECT count(*) FROM tokens")
            if count >= TOKENS_MAX:
                raise LimitError("the number of tokens", count, TOKENS_MAX, "expired ones are deleted within 60 days")
            # The server's certificate is signed by the oldest CA, so the token must pin that one.
            number, pem = self.store.execute("SELECT number, certificate FROM authorities ORDER BY number LIMIT 1")[0]
            self.store.execute(
                "INSERT INTO tokens (digest, name, hosts, authority, until_s) VALUES (?, ?, ?, ?, ?)",
                hash_secret(secret),
                name,
                json.dumps(hosts),
                number,
                now_s + life_s,
            )
        return EnrollmentToken(url, certificate_fingerprint(ssl.PEM_cert_to_DER_cert(pem)), secret)

    def has_token(self, secret: bytes) -> bool:
        """Return True if a token with this secret exists, whether it has been used or not."""
        return bool(self.store.execute("SELECT 1 FROM tokens WHERE digest = ?", hash_secret(secret)))

    def check_token(self, secret: bytes, now_s: int) -> None:
        """Raise RejectError if the token with this secret has expired. This does not use it up."""
        rows = self.store.execute("SELECT name, until_s FROM tokens WHERE digest = ?", hash_secret(secret))
        for name, until_s in rows:
            check_token_date(name, until_s, now_s)

    def enroll(self, secret: bytes, request: str, now_s: int, device: str = "") -> CertificateGrant:
        """Issue a certificate for the key in the signing `request`. Raise RejectError if the token is not usable.

        The certificate is for the token's name, or for `device` if the token is for any device.
        """
        with self.store.transaction():
            token = self.read_token(secret, now_s)
            if is_host(token.name):
                raise RejectError(f"this token is for {token.name}; give it to `edgewater up --join` on that host")

            key = extract_request_key(request)
            if token.name == ANY_DEVICE:
                return self.build_response(self.store.pem(self._enroll_self_named_device(device, key, now_s)))
            return self.build_response(self.redeem_token(token, token.hosts, key, now_s))

    def read_token(self, secret: bytes, now_s: int) -> TokenRecord:
        """Return the token with this secret. Raise RejectError if it is unknown or has expired."""
        digest = hash_secret(secret)
        rows = self.store.execute("SELECT name, hosts, until_s, key, serial FROM tokens WHERE digest = ?", digest)
        if not rows:
            raise RejectError("this token is not known here; make one with `edgewater enroll NAME`")
        name, hosts, until_s, used_by, serial = rows[0]
        check_token_date(name, until_s, now_s)
        return TokenRecord(digest, name, json.loads(hosts), used_by, serial)

    def redeem_token(self, token: TokenRecord, hosts: Sequence[str], key: bytes, now_s: int, host: str = "") -> str:
        """Use up a one-time token within a transaction, and return its certificate. The same key may ask again."""
        if token.used_by is not None:
            if token.used_by != key:
                raise RejectError(f"this token was used already; make another one with `edgewater enroll {token.name}`")
            return self.store.pem(token.serial)

        if self.store.is_key_revoked(key):
            raise RejectError(f"the key was revoked; remove its folder, so that {token.name} generates a new one")
        serial = self.issue_serial(token.name, hosts, key, now_s, host)
        self.store.execute("UPDATE tokens SET key = ?, serial = ? WHERE digest = ?", key, serial, token.digest)
        log.info("%s is enrolled", token.name)
        return self.store.pem(serial)

    def _enroll_self_named_device(self, device: str, key: bytes, now_s: int) -> str:
        """Issue a certificate to a device that supplied its own name, and return the serial number."""
        check_subject_name(device)
        if not is_device(device):
            kind = "user" if is_user(device) else "service"
            raise RejectError(f"{device} is a {kind}; make a token for it with `edgewater enroll {device}`")
        existing = self.store.newest_certificate(device, key)
        if existing is not None and existing.revoked_s is None and existing.until_s > now_s:
            return existing.serial  # The device is retrying because it got no response.
        if self.has_certificate(device, now_s) or device in self.reserved_names():
            raise RejectError(
                f"{format_name_taken(device)} already; add --device and another name. To enroll this "
                f"machine again, run `edgewater ca revoke {device} --dir {self.directory}` on the CA's machine, then "
                "use the line that `edgewater enroll` prints there"
            )
        log.info("%s joins", device)
        return self.issue_serial(device, (), key, now_s)

    def has_certificate(self, name: str, now_s: int) -> bool:
        """Return True if `name` has a certificate that is in use, or an expired one with which it may come back."""
        return bool(certificates_in_use(self.store.certificates(name), now_s) or self.store.absent_devices(now_s, name))

    def reserved_names(self) -> set[str]:
        """Return the names of devices without a certificate: the agent of `edgewater up`, and password users."""
        return {self.store.setting("own_device") or "", *read_sensors(self.directory / PASSWORDS)}

    def issue(self, name: str, hosts: Sequence[str], key: bytes, now_s: int) -> CertificateGrant:
        """Issue a certificate for a public key (DER) without a token, for callers with direct access to the CA."""
        return self.build_response(self.store.pem(self.issue_serial(name, hosts, key, now_s)))

    def issue_serial(self, name: str, hosts: Sequence[str], key: bytes, now_s: int, host: str = "") -> str:
        """Issue and store a certificate, and return its serial number. `host` is the further host that has the key."""
        number = int(self.store.setting("signing"))
        previous = self.store.newest_certificate(name, key)
        previous_until_s = previous.until_s if previous else 0
        issued = self.signer(number).issue(name, hosts, key, now_s, self._life_s, previous_until_s)
        if previous and previous.from_s > now_s:
            log.warning(
                "the certificate of %s is dated %s, so this machine's clock is or was wrong; "
                "the new one is valid at both times",
                name,
                format_utc_minute(previous.from_s),
            )

        certificate = CertificateRecord(
            name, issued.serial, number, self.trusted[-1], issued.from_s, issued.until_s, None, False
        )
        self.store.add_certificate(certificate, key, issued.pem, host)
        return issued.serial

    def build_response(self, certificate: str = "") -> CertificateGrant:
        """Return a response with `certificate`, the CA certificates, the revocation lists and the standby brokers."""
        brokers = tuple(host.broker for host in self.store.hosts())
        return CertificateGrant(certificate, self.authorities, self.revoked, standby_brokers=brokers)

    # Renewal

    def renew(self, der: bytes, trusts: bytes, now_s: int) -> CertificateGrant:
        """Return the current CA certificates and revocation lists, plus a new certificate if renewal is due.

        `der` is the client's certificate, whose key it has proved to own. `trusts` is the digest of the CA certificates
        that the client has. Raise RejectError if the certificate was revoked.
        """
        presented = parse_certificate(der)
        with self.store.transaction():
            certificate = self._record_presented_certificate(presented)
            self.store.confirm_validity(presented.serial, now_s)
            if trusts == authorities_digest(self.authorities) and certificate.learned < self.trusted[-1]:
                self.store.execute(
                    "UPDATE certificates SET learned = ? WHERE serial = ?", self.trusted[-1], presented.serial
                )
            if not self.needs_successor(certificate, now_s):
                return self.build_response()
            return self._grant_successor(presented, now_s)

    def needs_successor(self, certificate: CertificateRecord, now_s: int) -> bool:
        if certificate.name in VERIFIED_BY_DEVICES and not is_valid_from_1970(self.store.pem(certificate.serial)):
            return True  # An earlier release issued it, and it locks out devices whose clocks are behind.
        return is_renewal_due(certificate, self.store.setting("signing"), now_s)

    def redate(self, name: str, pem: str, now_s: int) -> CertificateGrant:
        """Return a valid successor of the certificate `pem`. Raise RejectError unless it is in use and not valid yet.

        The caller is anonymous. That is safe because the successor is for the same key, and useless without it.
        """
        with self.store.transaction():
            sql = """SELECT 1 FROM certificates WHERE name = ? AND pem = ? AND from_s > ? AND revoked_s IS NULL
                AND NOT replaced AND authority IN (SELECT number FROM authorities)"""
            if not self.store.execute(sql, name, pem, now_s):
                raise RejectError("this certificate is not in use, or is valid already by the CA's clock")
            return self._grant_successor(parse_certificate(ssl.PEM_cert_to_DER_cert(pem)), now_s)

    def _grant_successor(self, presented: PresentedCertificate, now_s: int) -> CertificateGrant:
        """Return the newest certificate for the presented key, after issuing one if that is due and possible."""
        newest = self.store.newest_certificate(presented.name, presented.key)
        assert newest is not None, "the presented certificate is stored"

        serial = newest.serial
        if self.needs_successor(newest, now_s) and not self.describe_expiry(now_s):
            serial = self.issue_serial(presented.name, presented.hosts, presented.key, now_s)
        return self.build_response(self.store.pem(serial))

    def _record_presented_certificate(self, presented: PresentedCertificate) -> CertificateRecord:
        """Mark the holder's older certificates as replaced, and return the record. Raise RejectError if revoked."""
        certificate = self.store.certificate(presented.serial) or self.recover_certificate(presented)
        if certificate.revoked_s is not None:
            raise RejectError(
                f"the certificate of {presented.name} was revoked on {format_utc_minute(certificate.revoked_s)}; "
                f"to let it in again, make a token with `edgewater enroll {presented.name}`"
            )
        if certificate.replaced:
            log.warning(
                "%s presented a certificate that it had already replaced: either it was restored from a backup, or its "
                "key was stolen; if stolen, run `edgewater ca revoke %s`",
                presented.name,
                presented.name,
            )
            self.store.execute("UPDATE certificates SET replaced = 0 WHERE serial = ?", presented.serial)
        self.store.mark_older_replaced(
            presented.serial, presented.name, None if is_device(presented.name) else presented.key
        )
        return certificate

    def recover_certificate(self, presented: PresentedCertificate, host: str = "") -> CertificateRecord:
        """Store a certificate that was issued after the backup from which this database was restored."""
        number = next((number for number in self.trusted if self.signer(number).has_signed(presented)), None)
        if number is None:
            raise RejectError(
                f"the certificate of {presented.name} is not from this CA; make a token with `edgewater enroll`"
            )
        log.warning("%s has a certificate that is not in the CA's database; was the CA restored?", presented.name)
        revoked_s = self.store.find_revocation_time(presented.name, presented.key)
        certificate = CertificateRecord(
            presented.name, presented.serial, number, number, presented.from_s, presented.until_s, revoked_s, False
        )
        self.store.add_certificate(certificate, presented.key, ssl.DER_cert_to_PEM_cert(presented.der), host)
        return certificate

    # Revocation

    def revoke(self, name: str, now_s: int, *, missing_ok: bool = False) -> int:
        """Revoke all certificates and unused tokens of `name`, and return the number of certificates revoked.

        Tokens that are valid for any device are revoked too, because the device still knows the token it enrolled with.
        So are expired certificates, because a device can renew them, and because the clock may be ahead.
        A host is removed from the cluster, and loses the certificates of its services too.

        Raises:
            RejectError: `name` has no certificate or token, unless `missing_ok` is set.
        """
        with self.store.transaction():
            certificates = self.store.certificates(name)
            if is_host(name):
                certificates += self.store.host_certificates(name.removeprefix(HOST_PREFIX))
                self.store.execute("DELETE FROM hosts WHERE name = ?", name.removeprefix(HOST_PREFIX))
            serials = {certificate.serial for certificate in certificates if certificate.revoked_s is None}
            tokens = self.store.execute("DELETE FROM tokens WHERE name = ? RETURNING name", name)
            if not serials and not tokens:
                if missing_ok:
                    return 0
                raise RejectError(f"{name} has no certificate and no token; `edgewater ca list` shows all names")
            for serial in serials:
                self.store.execute("UPDATE certificates SET revoked_s = ? WHERE serial = ?", now_s, serial)
            if serials and not is_host(name):
                self.store.execute("DELETE FROM tokens WHERE name = ?", ANY_DEVICE)
            self.update_revocation_lists(now_s)
        return len(serials)

    def update_revocation_lists(self, now_s: int) -> None:
        """Sign and store a new revocation list for each trusted CA. A certificate stays on it until it is archived."""
        number = int(self.store.setting("list_number")) + 1
        lists = []
        for authority in self.trusted:
            sql = (
                "SELECT serial, revoked_s FROM certificates WHERE authority = ? AND revoked_s NOT NULL AND NOT archived"
            )
            rows = self.store.execute(sql, authority)
            lists.append(self.signer(authority).sign_revocation_list(rows, number, now_s))
        self.store.set_settings(list_number=number, revoked="".join(lists))

    # Rotation

    def rotate(self, now_s: int, *, force: bool = False) -> RotationStep:
        """Perform and return the next rotation step. Unless forced, raise StopError if it would lock anybody out."""
        with self.store.transaction():
            trusted = self.trusted
            signing = int(self.store.setting("signing"))
            step = next_step(trusted, signing)
            if not force:
                self._check_no_lockout(step, now_s)
            if step is RotationStep.ANNOUNCE:
                _add_authority(self.store, now_s)
            elif step is RotationStep.SWITCH:
                self.store.set_settings(signing=trusted[-1])
            else:
                self.store.execute("DELETE FROM authorities WHERE number = ?", trusted[0])
                self.store.execute("DELETE FROM tokens WHERE authority = ?", trusted[0])
            self.update_revocation_lists(now_s)
        return step

    def _check_no_lockout(self, step: RotationStep, now_s: int) -> None:
        trusted = self.trusted
        # To a clock that is ahead, everything has expired and nobody would be locked out.
        confirmed_s = min(now_s, self._contact_s + CLOCK_TOLERANCE_S)
        in_use = certificates_in_use(self.store.certificates(), confirmed_s) + self.store.absent_devices(confirmed_s)
        blocking = names_blocking_step(step, trusted, in_use)
        reasons = {
            RotationStep.SWITCH: "these do not trust the new CA yet; they learn of it within a day if they are online",
            RotationStep.DROP: (
                "these have certificates of the old CA; they get new ones within a day if they are online"
            ),
        }
        if step is RotationStep.DROP and not blocking:
            tokens = self.store.execute(
                "SELECT name FROM tokens WHERE authority = ? AND until_s > ? AND until_s <= ? AND key IS NULL",
                trusted[0],
                confirmed_s,
                get_latest_token_end(max(now_s, self._contact_s)),
            )
            blocking = sorted({name for (name,) in tokens})
            reasons[RotationStep.DROP] = "these have tokens that name the old CA; wait until they are used or expire"

        if blocking:
            names = ", ".join(blocking[:10]) + (f" and {len(blocking) - 10} more" if len(blocking) > 10 else "")
            if confirmed_s < now_s:
                names += " (expired ones count too, because no device has confirmed this machine's clock lately)"
            raise StopError(
                f"not yet: {reasons[step]}: {names}. Revoke those that are gone for good, or use --force; "
                "the others will then need new tokens"
            )

    def active_certificates(self, now_s: int) -> list[CertificateRecord]:
        """Return the certificates that are still in use, sorted by name."""
        return sorted(
            certificates_in_use(self.store.certificates(), now_s),
            key=lambda certificate: (certificate.name, certificate.until_s),
        )


def _add_authority(store: CaDatabase, now_s: int) -> int:
    key, issued = generate_ca(max(now_s, _EARLIEST_CREATION_S), AUTHORITY_LIFE_S)
    ((number,),) = store.execute(
        "INSERT INTO authorities (key, certificate, until_s) VALUES (?, ?, ?) RETURNING number",
        key,
        issued.pem,
        issued.until_s,
    )
    return int(number)


def validate_hosts(hosts: Sequence[str]) -> list[str]:
    """Return the hosts in the form that certificates use. Raise RejectError if one is invalid or there are too many."""
    if len(hosts) > HOSTS_MAX:
        raise LimitError("the number of hosts", len(hosts), HOSTS_MAX, "use a wildcard, such as *.example")
    return [check_host(host) for host in hosts]
