"""Renew the certificate of a device that was off until after it expired.

TLS refuses such a certificate, so the device connects anonymously and signs its request with the certificate's key. It
is readmitted only if all of this holds:

- The certificate is a device's, is on record, and is from a CA that is still trusted.
- Its key is the newest of that name, and was never revoked.
- The device is not retired.
- It did not expire under a release before this feature, which could lose or skip the revocation of such a certificate.

Guarantees: the proof depends on no clock and needs no challenge. Whoever repeats it gets the same certificate, which is
useless without the key. A caller without the key learns only whether the certificate is on record, and logs nothing.

Limits: only the CA of a stack knows the registry. Elsewhere, a retired device must also be revoked.
"""

import functools
import logging
import ssl
import threading
from pathlib import Path

from edgewater.errors import EdgewaterError, RejectError
from edgewater.system.clock import format_utc_minute
from edgewater.tls.enrollment_messages import CertificateGrant, ReadmitRequest, build_readmission_statement

from .authority import CertificateAuthority
from .subject_names import is_device
from .x509 import PresentedCertificate, is_signed_with, parse_certificate

_registry_lock = threading.Lock()
"""Keeps a returning fleet from opening the lake many times at once."""

log = logging.getLogger("edgewater.ca")


def readmit(authority: CertificateAuthority, request: ReadmitRequest, now_s: int) -> CertificateGrant:
    """Renew the request's certificate, however long ago it expired. Raise RejectError with the reason otherwise."""
    sql = "SELECT 1 FROM certificates WHERE name = ? AND pem = ?"
    if not authority.store.execute(sql, request.name, request.certificate):
        raise RejectError(
            "this certificate is not on record: it expired under an earlier release, was succeeded long ago, or is "
            "newer than the backup from which the CA was restored; make a token with `edgewater enroll NAME`"
        )

    presented = parse_certificate(ssl.PEM_cert_to_DER_cert(request.certificate))
    if not is_signed_with(presented.key, build_readmission_statement(request.certificate), request.signature):
        raise RejectError("the request is not signed with the certificate's key")

    if refusal := _describe_refusal(authority, presented):
        _log_once(logging.WARNING, f"an expired certificate is not renewed: {refusal}")
        raise RejectError(refusal)

    granted = authority.renew(presented.der, b"", now_s)
    if presented.until_s <= now_s:
        expiry = format_utc_minute(presented.until_s)
        _log_once(logging.INFO, f"{presented.name} is back; its certificate had expired on {expiry}")
    return granted


def _describe_refusal(authority: CertificateAuthority, presented: PresentedCertificate) -> str:
    """Return why the holder may not come back and what to do, or "" if it may."""
    name = presented.name
    store = authority.store
    remedy = f"to let it in again, make a token with `edgewater enroll {name}`"

    if not is_device(name):
        return f"{name} is not a device, and only devices renew after expiry; {remedy}"
    if (revoked_s := store.find_revocation_time(name, presented.key)) is not None:
        return f"the certificate of {name} was revoked on {format_utc_minute(revoked_s)}; {remedy}"
    if store.newest_key(name) != presented.key:
        return f"{name} was replaced by a machine with a newer key; give this one another name, or {remedy}"
    if _is_retired(name, authority.directory.absolute()):
        return f"{name} is retired; it comes back by itself after `edgewater devices set {name} expected=yes`"

    if presented.serial in {certificate.serial for certificate in store.readmissible_certificates(name)}:
        return ""
    if not any(authority.signer(number).has_signed(presented) for number in authority.trusted):
        return f"the certificate of {name} is from a CA that `edgewater ca rotate` has dropped; {remedy}"
    return f"the certificate of {name} expired before the server was upgraded to renew expired ones; {remedy}"


def _is_retired(name: str, ca_directory: Path) -> bool:
    """Look the device up in the registry of the CA's stack, if it has one. Raise RejectError if that is unreadable."""
    if ca_directory.name != "ca":
        return False

    # These load the query engine, which the CA needs for nothing else.
    from lake.commits import open_commits
    from lake.devices.expectation import is_retired
    from lake.devices.registry import read_registry
    from lake.stores.location import locate_lake

    default_lake = ca_directory.parent / "lake"
    location = locate_lake(ca_directory.parent)
    if location is None and not default_lake.exists():
        return False

    try:
        with _registry_lock, open_commits(location or default_lake) as lake:
            entry = read_registry(lake.snapshot(), name).get(name)
    except (EdgewaterError, OSError) as error:
        _log_once(logging.WARNING, f"expired certificates are not renewed while the registry is unreadable: {error}")
        raise RejectError(f"it cannot tell now whether {name} is retired; its log says why. Try again later") from None
    return entry is not None and is_retired(entry.values)


@functools.lru_cache(maxsize=1024)
def _log_once(level: int, message: str) -> None:
    # A refused device asks again every few minutes.
    log.log(level, "%s", message)
