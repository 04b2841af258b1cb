"""Decide the steps of a CA rotation. This module does no I/O.

An operator replaces the CA in three steps, running `edgewater ca rotate` for each:

    announce   A second CA is created. Clients learn to trust both, and the first still issues the certificates.
    switch     The second CA issues the certificates. This is rejected while any client does not trust it yet.
    drop       The first CA is no longer trusted. This is rejected while its certificates or tokens are in use.

Everything keeps working between the steps, however long that takes. A device that may come back with an expired
certificate counts like any other.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import Enum

RENEWAL_FRACTION = 2 / 3
"""The fraction of its lifetime after which a certificate is renewed. The rest allows for an offline CA or device."""


class RotationStep(Enum):
    ANNOUNCE = "announce"
    SWITCH = "switch"
    DROP = "drop"


@dataclass(frozen=True, slots=True)
class CertificateRecord:
    """The facts about an issued certificate that renewal and rotation depend on.

    `authority` is the number of the CA that signed it. `learned` is the number of the newest CA that its holder trusts.
    """

    name: str
    serial: str
    authority: int
    learned: int
    from_s: int
    until_s: int
    revoked_s: int | None
    replaced: bool


def is_renewal_due(certificate: CertificateRecord, signing: int, now_s: float) -> bool:
    """Return True if the certificate is old enough to renew, is not valid yet, or is not from the CA `signing`."""
    if certificate.authority != signing or now_s < certificate.from_s:
        return True

    life_s = certificate.until_s - certificate.from_s
    return now_s >= certificate.from_s + RENEWAL_FRACTION * life_s


def certificates_in_use(certificates: Iterable[CertificateRecord], now_s: float) -> list[CertificateRecord]:
    """Return the certificates that are not expired, revoked or replaced."""
    return [
        certificate
        for certificate in certificates
        if certificate.until_s > now_s and certificate.revoked_s is None and not certificate.replaced
    ]


def next_step(trusted: Sequence[int], signing: int) -> RotationStep:
    """Return the next step. `trusted` lists the CAs, oldest first, and `signing` is the issuing one."""
    if len(trusted) == 1:
        return RotationStep.ANNOUNCE
    return RotationStep.SWITCH if signing == trusted[0] else RotationStep.DROP


def names_blocking_step(step: RotationStep, trusted: Sequence[int], in_use: Iterable[CertificateRecord]) -> list[str]:
    """Return the sorted names that this step would lock out if it were performed now."""
    if step is RotationStep.SWITCH:
        return sorted({certificate.name for certificate in in_use if certificate.learned < trusted[-1]})
    if step is RotationStep.DROP:
        return sorted({certificate.name for certificate in in_use if certificate.authority == trusted[0]})
    return []
