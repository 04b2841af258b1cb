"""Issue, renew and revoke certificates: the core of the CA.

    token    An operator allows one name to enroll once, or any device to enroll until the token expires.
    enroll   A client with the token's secret gets a certificate for its own key. It may retry with the same key.
    renew    A client with a certificate from this CA gets the current CA certificates and revocation lists. When
    renewal is due, it also gets a new certificate for the same name, hosts and key.
    revoke   All certificates of a name are revoked. The name can return only with a new token.
    rotate   See `rotation.py`.

Guarantees: a certificate is committed to the database before it is handed out, and a repeated request gets the same
response. A database restored from a backup recognizes newer certificates when they are presented.

Limits: there are at most TOKENS_MAX tokens. A holder gets at most one new certificate per renewal period.
"""

from __future__ import annotations

import hashlib
import json
import logging
import secrets
import ssl
from collections.abc import Sequence
from pathlib import Path

from edgewater.errors import LimitError, RejectError, StopError
from edgewater.system.clock import moment
from edgewater.system.durable_folders import make_folder
from edgewater.tls.enrollment_messages import SECRET_BYTES, Granted, Token, digest_of, fingerprint_of

from .database import Store
from .rotation import Certificate, Step, in_use, is_due, next_step, waits_for
from .sensor_passwords import PASSWORDS, read_sensors
from .subject_names import HOSTS_MAX, check_host, check_identity, is_service
from .x509 import Shown, Signer, key_in_request, new_authority, shown

__all__ = ["ANY_DEVICE", "Authority"]

AUTHORITY_LIFE_S = 10 * 365 * 24 * 3600
TOKENS_MAX = 100_000
ANY_DEVICE = "*"
"""The name of a token that any device can use. Each device supplies its own name."""

log = logging.getLogger("edgewater.ca")


class Authority:
    """The CA stored in `directory`. It is thread-safe, and all times are Unix seconds."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.store = Store(directory)

    @classmethod
    def create(cls, directory: Path, certificate_life_s: int, now_s: int) -> Authority:
        """Create a new CA. Raise StopError if one exists already."""
        make_folder(directory)
        directory.chmod(0o700)
        store = Store(directory, create=True)
        with store.change():
            number = _add_authority(store, now_s)
            store.keep(signing=number, life_s=certificate_life_s, list_number=0)
        store.close()
        authority = cls(directory)
        with authority.store.change():
            authority.list_revoked(now_s)
        return authority

    def close(self) -> None:
        self.store.close()

    # Public information

    @property
    def trusted(self) -> list[int]:
        """The numbers of the trusted CA certificates, oldest first. There are two during a rotation."""
        return [number for (number,) in self.store.rows("SELECT number FROM authorities ORDER BY number")]

    @property
    def authorities(self) -> str:
        """The trusted CA certificates as concatenated PEM."""
        return "".join(pem for (pem,) in self.store.rows("SELECT certificate FROM authorities ORDER BY number"))

    @property
    def revoked(self) -> str:
        """The certificate revocation lists (CRLs) of all trusted CAs as concatenated PEM."""
        return str(self.store.setting("revoked"))

    def signer(self, number: int) -> Signer:
        """Return the signer for the CA with this number."""
        ((key, certificate),) = self.store.rows("SELECT key, certificate FROM authorities WHERE number = ?", number)
        return Signer(key, certificate)

    @property
    def _life_s(self) -> int:
        return int(self.store.setting("life_s"))

    # Enrollment

    def token(self, name: str, hosts: Sequence[str], url: str, life_s: int, now_s: int) -> Token:
        """Create a token, valid for `life_s`, that lets `name` enroll once, or any number of devices for ANY_DEVICE.

        Raise RejectError if the name or a host is invalid.
        """
        if name != ANY_DEVICE:
            check_identity(name)
        hosts = checked_hosts(hosts)
        secret = secrets.token_bytes(SECRET_BYTES)
        with self.store.change():
            self.store.forget_old(now_s)
            ((count,),) = self.store.rows("SELECT count(*) FROM tokens")
            if count >= TOKENS_MAX:
                raise LimitError("the number of tokens", count, TOKENS_MAX, "old ones are forgotten after 30 days")
            # The server's certificate is signed by the oldest CA, so the token must pin that one.
            number, pem = self.store.rows("SELECT number, certificate FROM authorities ORDER BY number LIMIT 1")[0]
            self.store.rows(
                "INSERT INTO tokens (digest, name, hosts, authority, until_s) VALUES (?, ?, ?, ?, ?)",
                _digest(secret),
                name,
                json.dumps(hosts),
                number,
                now_s + life_s,
            )
        return Token(url, fingerprint_of(ssl.PEM_cert_to_DER_cert(pem)), secret)

    def knows(self, secret: bytes) -> bool:
        """Return True if a token with this secret exists, whether it has been used or not."""
        return bool(self.store.rows("SELECT 1 FROM tokens WHERE digest = ?", _digest(secret)))

    def enrol(self, secret: bytes, request: str, now_s: int, device: str = "") -> Granted:
        """Issue a certificate for the key in the signing `request`. Raise RejectError if the token is not usable.

        The certificate is for the token's name, or for `device` if the token is for any device.
        """
        with self.store.change():
            rows = self.store.rows(
                "SELECT name, hosts, until_s, key, serial FROM tokens WHERE digest = ?", _digest(secret)
            )
            if not rows:
                raise RejectError("this token is not known here; make one with `edgewater enroll NAME`")
            name, hosts, until_s, used_by, serial = rows[0]
            if now_s >= until_s:
                command = "`edgewater enroll`" if name == ANY_DEVICE else f"`edgewater enroll {name}`"
                raise RejectError(f"this token expired on {moment(until_s)}; make one with {command}")
            key = key_in_request(request)
            if name == ANY_DEVICE:
                return self.granted(self.store.pem(self._join(device, key, now_s)))
            if used_by is None:
                if self.store.rows("SELECT 1 FROM certificates WHERE key = ? AND revoked_s NOT NULL", key):
                    raise RejectError(f"the key was revoked; remove its folder, so that {name} generates a new one")
                serial = self._issue(name, json.loads(hosts), key, now_s)
                self.store.rows("UPDATE tokens SET key = ?, serial = ? WHERE digest = ?", key, serial, _digest(secret))
                log.info("%s is enrolled", name)
            elif used_by != key:
                raise RejectError(f"this token was used already; make another one with `edgewater enroll {name}`")
            return self.granted(self.store.pem(serial))

    def _join(self, device: str, key: bytes, now_s: int) -> str:
        """Issue a certificate to a device that supplied its own name, and return the serial number."""
        check_identity(device)
        if is_service(device):
            raise RejectError(f"{device} is a service; make a token for it with `edgewater enroll {device}`")
        existing = self.store.newest(device, key)
        if existing is not None and existing.revoked_s is None and existing.until_s > now_s:
            return existing.serial  # The device is retrying because it got no response.
        if in_use(self.store.certificates(device), now_s) or device in self.names_taken():
            raise RejectError(
                f"{device} is the name of another machine already; add --device and another name. To enroll this "
                f"machine again, run `edgewater ca revoke {device} --dir {self.directory}` on the CA's machine, then "
                "use the line that `edgewater enroll` prints there"
            )
        log.info("%s joins", device)
        return self._issue(device, (), key, now_s)

    def names_taken(self) -> set[str]:
        """Return the names of devices without a certificate: the agent of `edgewater up`, and password users."""
        return {self.store.setting("own_device") or "", *read_sensors(self.directory / PASSWORDS)}

    def issue(self, name: str, hosts: Sequence[str], key: bytes, now_s: int) -> Granted:
        """Issue a certificate for a public key (DER) without a token, for callers with direct access to the CA."""
        return self.granted(self.store.pem(self._issue(name, hosts, key, now_s)))

    def _issue(self, name: str, hosts: Sequence[str], key: bytes, now_s: int) -> str:
        number = int(self.store.setting("signing"))
        issued = self.signer(number).issue(name, hosts, key, now_s, self._life_s)
        certificate = Certificate(
            name, issued.serial, number, self.trusted[-1], issued.from_s, issued.until_s, None, False
        )
        self.store.add(certificate, key, issued.pem)
        return issued.serial

    def granted(self, certificate: str = "") -> Granted:
        """Return a response with `certificate`, the CA certificates and the revocation lists."""
        return Granted(certificate, self.authorities, self.revoked)

    # Renewal

    def renew(self, der: bytes, trusts: bytes, now_s: int) -> Granted:
        """Return the current CA certificates and revocation lists, plus a new certificate if renewal is due.

        `der` is the client's certificate, which TLS has already verified. `trusts` is the digest of the CA certificates
        that the client has. Raise RejectError if the certificate was revoked.
        """
        presented = shown(der)
        with self.store.change():
            certificate = self._came(presented)
            if trusts == digest_of(self.authorities) and certificate.learned < self.trusted[-1]:
                self.store.rows(
                    "UPDATE certificates SET learned = ? WHERE serial = ?", self.trusted[-1], presented.serial
                )
            if not is_due(certificate, self.store.setting("signing"), now_s):
                return self.granted()
            newest = self.store.newest(presented.name, presented.key)
            assert newest is not None, "the presented certificate is stored"
            if is_due(newest, self.store.setting("signing"), now_s):
                return self.granted(self.store.pem(self._issue(presented.name, presented.hosts, presented.key, now_s)))
            return self.granted(self.store.pem(newest.serial))

    def _came(self, presented: Shown) -> Certificate:
        """Mark the holder's older certificates as replaced, and return the record. Raise RejectError if revoked."""
        certificate = self.store.certificate(presented.serial) or self._recognised(presented)
        if certificate.revoked_s is not None:
            raise RejectError(
                f"the certificate of {presented.name} was revoked on {moment(certificate.revoked_s)}; "
                f"to let it in again, make a token with `edgewater enroll {presented.name}`"
            )
        if certificate.replaced:
            log.warning(
                "%s presented a certificate that it had already replaced: either it was restored from a backup, or its "
                "key was stolen; if stolen, run `edgewater ca revoke %s`",
                presented.name,
                presented.name,
            )
            self.store.rows("UPDATE certificates SET replaced = 0 WHERE serial = ?", presented.serial)
        self.store.replaced_by(presented.serial, presented.name, presented.key if is_service(presented.name) else None)
        return certificate

    def _recognised(self, presented: Shown) -> Certificate:
        """Store a certificate that was issued after the backup from which this database was restored."""
        number = next((number for number in self.trusted if self.signer(number).signed(presented)), None)
        if number is None:
            raise RejectError(
                f"the certificate of {presented.name} is not from this CA; make a token with `edgewater enroll`"
            )
        log.warning("%s has a certificate that is not in the CA's database; was the CA restored?", presented.name)
        certificate = Certificate(
            presented.name, presented.serial, number, number, presented.from_s, presented.until_s, None, False
        )
        self.store.add(certificate, presented.key, ssl.DER_cert_to_PEM_cert(presented.der))
        return certificate

    # Revocation

    def revoke(self, name: str, now_s: int) -> int:
        """Revoke all certificates and unused tokens of `name`, and return the number of certificates revoked.

        Tokens that are valid for any device are revoked too, because the device still knows the token it enrolled with.

        Raises:
            RejectError: `name` has no certificate or token.
        """
        with self.store.change():
            serials = [
                certificate.serial
                for certificate in self.store.certificates(name)
                if certificate.until_s > now_s and not certificate.revoked_s
            ]
            tokens = self.store.rows("DELETE FROM tokens WHERE name = ? AND until_s > ? RETURNING name", name, now_s)
            if not serials and not tokens:
                raise RejectError(f"{name} has no certificate and no token; `edgewater ca list` shows all names")
            for serial in serials:
                self.store.rows("UPDATE certificates SET revoked_s = ? WHERE serial = ?", now_s, serial)
            if serials:
                self.store.rows("DELETE FROM tokens WHERE name = ?", ANY_DEVICE)
            self.list_revoked(now_s)
        return len(serials)

    def list_revoked(self, now_s: int) -> None:
        """Sign and store a new revocation list for each trusted CA."""
        number = int(self.store.setting("list_number")) + 1
        lists = []
        for authority in self.trusted:
            rows = self.store.rows(
                "SELECT serial, revoked_s FROM certificates WHERE authority = ? AND revoked_s NOT NULL AND until_s > ?",
                authority,
                now_s,
            )
            lists.append(self.signer(authority).revocations(rows, number, now_s))
        self.store.keep(list_number=number, revoked="".join(lists))

    # Rotation

    def rotate(self, now_s: int, *, force: bool = False) -> Step:
        """Perform and return the next rotation step. Unless forced, raise StopError if it would lock anybody out."""
        with self.store.change():
            trusted = self.trusted
            signing = int(self.store.setting("signing"))
            step = next_step(trusted, signing)
            if not force:
                self._check_nobody_is_cut_off(step, now_s)
            if step is Step.ANNOUNCE:
                _add_authority(self.store, now_s)
            elif step is Step.SWITCH:
                self.store.keep(signing=trusted[-1])
            else:
                self.store.rows("DELETE FROM authorities WHERE number = ?", trusted[0])
                self.store.rows("DELETE FROM tokens WHERE authority = ?", trusted[0])
            self.list_revoked(now_s)
        return step

    def _check_nobody_is_cut_off(self, step: Step, now_s: int) -> None:
        trusted = self.trusted
        blocking = waits_for(step, trusted, self.store.certificates(), now_s)
        reasons = {
            Step.SWITCH: "these do not trust the new CA yet; they learn of it within a day if they are online",
            Step.DROP: "these have certificates of the old CA; they get new ones within a day if they are online",
        }
        if step is Step.DROP and not blocking:
            tokens = self.store.rows(
                "SELECT name FROM tokens WHERE authority = ? AND until_s > ? AND key IS NULL", trusted[0], now_s
            )
            blocking = sorted({name for (name,) in tokens})
            reasons[Step.DROP] = "these have tokens that name the old CA; wait until they are used or expire"
        if blocking:
            names = ", ".join(blocking[:10]) + (f" and {len(blocking) - 10} more" if len(blocking) > 10 else "")
            raise StopError(
                f"not yet: {reasons[step]}: {names}. Revoke those that are gone for good, or use --force; "
                "the others will then need new tokens"
            )

    def holders(self, now_s: int) -> list[Certificate]:
        """Return the certificates that are still in use, sorted by name."""
        return sorted(
            in_use(self.store.certificates(), now_s), key=lambda certificate: (certificate.name, certificate.until_s)
        )


def _add_authority(store: Store, now_s: int) -> int:
    key, issued = new_authority(now_s, AUTHORITY_LIFE_S)
    ((number,),) = store.rows(
        "INSERT INTO authorities (key, certificate, until_s) VALUES (?, ?, ?) RETURNING number",
        key,
        issued.pem,
        issued.until_s,
    )
    return int(number)


def _digest(secret: bytes) -> bytes:
    # The secret has 160 random bits, so a slow hash would add no protection.
    return hashlib.sha256(secret).digest()


def checked_hosts(hosts: Sequence[str]) -> list[str]:
    """Return the hosts in the form that certificates use. Raise RejectError if one is invalid or there are too many."""
    if len(hosts) > HOSTS_MAX:
        raise LimitError("the number of hosts", len(hosts), HOSTS_MAX, "use a wildcard, such as *.example")
    return [check_host(host) for host in hosts]
