"""The CA: who gets a certificate, until when, and what becomes of it.

    token    a person allows one name to enrol, once; or any device, until it ends
    enrol    whoever has the token's secret gets a certificate for the key that it made; the same key may ask again
    renew    whoever comes with a certificate of ours gets what is new: CAs, revocations, and when it is due a
             certificate for the same name, hosts and key
    revoke   all certificates of a name; it comes back with a new token only
    rotate   see `rotation.py`

**Delivery**: what is given away was committed before (`ca_database.py`), and the same request gets the same answer
again. A store brought back from a backup knows its certificates when they come. **Bounds**: TOKENS_MAX open tokens; one
certificate for each share of a life.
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
"""As a token's name: each device that comes with it says its own."""

log = logging.getLogger("edgewater.ca")


class Authority:
    """The one kept in `directory`; any thread may use it. Times are Unix seconds."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.store = Store(directory)

    @classmethod
    def create(cls, directory: Path, certificate_life_s: int, now_s: int) -> Authority:
        """A new one; StopError when there is one."""
        make_folder(directory)
        directory.chmod(0o700)
        store = Store(directory, create=True)
        with store.change():
            number = _add_authority(store, now_s)
            store.keep(signing=number, life_s=certificate_life_s, list_number=0)
        store.close()
        found = cls(directory)
        with found.store.change():
            found.list_revoked(now_s)
        return found

    def close(self) -> None:
        """Nothing after it."""
        self.store.close()

    # What everybody may know

    @property
    def trusted(self) -> list[int]:
        """The CAs' numbers, in order of their making."""
        return [number for (number,) in self.store.rows("SELECT number FROM authorities ORDER BY number")]

    @property
    def authorities(self) -> str:
        """Their certificates (PEM)."""
        return "".join(pem for (pem,) in self.store.rows("SELECT certificate FROM authorities ORDER BY number"))

    @property
    def revoked(self) -> str:
        """A list of revoked certificates (PEM) of each CA."""
        return str(self.store.setting("revoked"))

    def signer(self, number: int) -> Signer:
        """One CA's."""
        ((key, certificate),) = self.store.rows("SELECT key, certificate FROM authorities WHERE number = ?", number)
        return Signer(key, certificate)

    @property
    def _life_s(self) -> int:
        return int(self.store.setting("life_s"))

    # Enrolling

    def token(self, name: str, hosts: Sequence[str], url: str, life_s: int, now_s: int) -> Token:
        """Allow `name` to enrol once within `life_s`, or any number of devices (ANY_DEVICE). RejectError for a name or
        host that cannot be."""
        if name != ANY_DEVICE:
            check_identity(name)
        hosts = checked_hosts(hosts)
        secret = secrets.token_bytes(SECRET_BYTES)
        with self.store.change():
            self.store.forget_old(now_s)
            ((count,),) = self.store.rows("SELECT count(*) FROM tokens")
            if count >= TOKENS_MAX:
                raise LimitError("the number of tokens", count, TOKENS_MAX, "old ones are forgotten after 30 days")
            # The server shows a certificate of the oldest CA, so that is the one to know it by.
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
        """Whether there is such a token, used or not."""
        return bool(self.store.rows("SELECT 1 FROM tokens WHERE digest = ?", _digest(secret)))

    def enrol(self, secret: bytes, request: str, now_s: int, device: str = "") -> Granted:
        """A certificate for the token's name, or `device` where it names none, and the request's key. RejectError says
        why not."""
        with self.store.change():
            found = self.store.rows(
                "SELECT name, hosts, until_s, key, serial FROM tokens WHERE digest = ?", _digest(secret)
            )
            if not found:
                raise RejectError("this token is not known here; make one with `edgewater enroll NAME`")
            name, hosts, until_s, used_by, serial = found[0]
            if now_s >= until_s:
                again = "`edgewater enroll`" if name == ANY_DEVICE else f"`edgewater enroll {name}`"
                raise RejectError(f"this token was good until {moment(until_s)}; make one with {again}")
            key = key_in_request(request)
            if name == ANY_DEVICE:
                return self.granted(self.store.pem(self._join(device, key, now_s)))
            if used_by is None:
                if self.store.rows("SELECT 1 FROM certificates WHERE key = ? AND revoked_s NOT NULL", key):
                    raise RejectError(f"the key was revoked; remove its folder, so that {name} makes another")
                serial = self._issue(name, json.loads(hosts), key, now_s)
                self.store.rows("UPDATE tokens SET key = ?, serial = ? WHERE digest = ?", key, serial, _digest(secret))
                log.info("%s is enrolled", name)
            elif used_by != key:
                raise RejectError(f"this token was used already; make another one with `edgewater enroll {name}`")
            return self.granted(self.store.pem(serial))

    def _join(self, device: str, key: bytes, now_s: int) -> str:
        """The serial number of a certificate for a device that says its own name."""
        check_identity(device)
        if is_service(device):
            raise RejectError(f"{device} is a service; make a token for it with `edgewater enroll {device}`")
        before = self.store.newest(device, key)
        if before is not None and before.revoked_s is None and before.until_s > now_s:
            return before.serial  # it asks again, since it had no answer
        if in_use(self.store.certificates(device), now_s) or device in self.names_taken():
            raise RejectError(
                f"{device} is the name of another machine already; add --device and another name. If it was this one, "
                f"set up anew: `edgewater ca revoke {device} --dir {self.directory}` where the CA is, then the line of "
                "`edgewater enroll` there"
            )
        log.info("%s joins", device)
        return self._issue(device, (), key, now_s)

    def names_taken(self) -> set[str]:
        """Of devices without a certificate: the one that `edgewater up` runs itself, and those with a password."""
        return {self.store.setting("own_device") or "", *read_sensors(self.directory / PASSWORDS)}

    def issue(self, name: str, hosts: Sequence[str], key: bytes, now_s: int) -> Granted:
        """A certificate for a public key (DER), without a token: for whoever has this store anyway."""
        return self.granted(self.store.pem(self._issue(name, hosts, key, now_s)))

    def _issue(self, name: str, hosts: Sequence[str], key: bytes, now_s: int) -> str:
        number = int(self.store.setting("signing"))
        made = self.signer(number).issue(name, hosts, key, now_s, self._life_s)
        certificate = Certificate(name, made.serial, number, self.trusted[-1], made.from_s, made.until_s, None, False)
        self.store.add(certificate, key, made.pem)
        return made.serial

    def granted(self, certificate: str = "") -> Granted:
        """An answer with all that a holder must know."""
        return Granted(certificate, self.authorities, self.revoked)

    # Renewing

    def renew(self, der: bytes, trusts: bytes, now_s: int) -> Granted:
        """What is new for the holder of this certificate, which TLS has found to be ours; `trusts` as in `Renew`.
        RejectError: it was revoked."""
        one = shown(der)
        with self.store.change():
            certificate = self._came(one)
            if trusts == digest_of(self.authorities) and certificate.learned < self.trusted[-1]:
                self.store.rows("UPDATE certificates SET learned = ? WHERE serial = ?", self.trusted[-1], one.serial)
            if not is_due(certificate, self.store.setting("signing"), now_s):
                return self.granted()
            newest = self.store.newest(one.name, one.key)
            assert newest is not None, "it came with one"
            if is_due(newest, self.store.setting("signing"), now_s):
                return self.granted(self.store.pem(self._issue(one.name, one.hosts, one.key, now_s)))
            return self.granted(self.store.pem(newest.serial))

    def _came(self, one: Shown) -> Certificate:
        """Note who came with what: a holder that has a newer certificate needs the older ones no more."""
        found = self.store.certificate(one.serial) or self._recognised(one)
        if found.revoked_s is not None:
            raise RejectError(
                f"the certificate of {one.name} was revoked on {moment(found.revoked_s)}; "
                f"to let it in again, make a token with `edgewater enroll {one.name}`"
            )
        if found.replaced:
            log.warning(
                "%s came with a certificate that it had replaced: it was restored from a copy, or somebody has its "
                "key; if so, `edgewater ca revoke %s`",
                one.name,
                one.name,
            )
            self.store.rows("UPDATE certificates SET replaced = 0 WHERE serial = ?", one.serial)
        self.store.replaced_by(one.serial, one.name, one.key if is_service(one.name) else None)
        return found

    def _recognised(self, one: Shown) -> Certificate:
        """One that was issued after the copy from which this store was brought back."""
        number = next((number for number in self.trusted if self.signer(number).signed(one)), None)
        if number is None:
            raise RejectError(f"the certificate of {one.name} is not from here; make a token with `edgewater enroll`")
        log.warning("%s has a certificate that this store had forgotten; was it brought back from a backup?", one.name)
        found = Certificate(one.name, one.serial, number, number, one.from_s, one.until_s, None, False)
        self.store.add(found, one.key, ssl.DER_cert_to_PEM_cert(one.der))
        return found

    # Revoking

    def revoke(self, name: str, now_s: int) -> int:
        """Take back all certificates and open tokens of `name`; how many certificates. RejectError: it has nothing.
        Tokens for any device end too: it knows the one that it came with."""
        with self.store.change():
            serials = [one.serial for one in self.store.certificates(name) if one.until_s > now_s and not one.revoked_s]
            tokens = self.store.rows("DELETE FROM tokens WHERE name = ? AND until_s > ? RETURNING name", name, now_s)
            if not serials and not tokens:
                raise RejectError(f"{name} has no certificate and no token; `edgewater ca list` shows who has")
            for serial in serials:
                self.store.rows("UPDATE certificates SET revoked_s = ? WHERE serial = ?", now_s, serial)
            if serials:
                self.store.rows("DELETE FROM tokens WHERE name = ?", ANY_DEVICE)
            self.list_revoked(now_s)
        return len(serials)

    def list_revoked(self, now_s: int) -> None:
        """Sign the lists anew."""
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

    # Rotating

    def rotate(self, now_s: int, *, force: bool = False) -> Step:
        """Take the next step, and say which. StopError names whom it would cut off."""
        with self.store.change():
            trusted, signing = self.trusted, int(self.store.setting("signing"))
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
        waiting = waits_for(step, trusted, self.store.certificates(), now_s)
        why = {
            Step.SWITCH: "these do not know the new CA; they ask within a day while they are on",
            Step.DROP: "these have certificates of the old CA; they get new ones within a day while they are on",
        }
        if step is Step.DROP and not waiting:
            tokens = self.store.rows(
                "SELECT name FROM tokens WHERE authority = ? AND until_s > ? AND key IS NULL", trusted[0], now_s
            )
            waiting = sorted({name for (name,) in tokens})
            why[Step.DROP] = "these have tokens that name the old CA; wait until they are used or over"
        if waiting:
            names = ", ".join(waiting[:10]) + (f" and {len(waiting) - 10} more" if len(waiting) > 10 else "")
            raise StopError(
                f"not yet: {why[step]}: {names}. Revoke what never comes back; with --force the others need new tokens"
            )

    def holders(self, now_s: int) -> list[Certificate]:
        """Whoever may come, by name."""
        return sorted(in_use(self.store.certificates(), now_s), key=lambda one: (one.name, one.until_s))


def _add_authority(store: Store, now_s: int) -> int:
    key, made = new_authority(now_s, AUTHORITY_LIFE_S)
    ((number,),) = store.rows(
        "INSERT INTO authorities (key, certificate, until_s) VALUES (?, ?, ?) RETURNING number",
        key,
        made.pem,
        made.until_s,
    )
    return int(number)


def _digest(secret: bytes) -> bytes:
    # The secret is 160 random bits: a slow hash would protect nothing.
    return hashlib.sha256(secret).digest()


def checked_hosts(hosts: Sequence[str]) -> list[str]:
    """The hosts as certificates have them; RejectError for what is none."""
    if len(hosts) > HOSTS_MAX:
        raise LimitError("the number of hosts", len(hosts), HOSTS_MAX, "use a name with a star, such as *.example")
    return [check_host(host) for host in hosts]
