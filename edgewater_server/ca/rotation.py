"""Decide the steps of a CA rotation. This module does no I/O.

An operator replaces the CA in three steps, running `edgewater ca rotate` for each:

    announce   A second CA is created. Clients learn to trust both, and the first still issues the certificates.
    switch     The second CA issues the certificates. This is rejected while any client does not trust it yet.
    drop       The first CA is no longer trusted. This is rejected while its certificates or tokens are in use.

Everything keeps working between the steps, however long that takes.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import Enum

__all__ = ["Certificate", "Step", "in_use", "is_due", "next_step", "waits_for"]

RENEWED_AT = 2 / 3
"""The fraction of its lifetime after which a certificate is renewed. The rest allows for an offline CA or device."""


class Step(Enum):
    ANNOUNCE = "announce"
    SWITCH = "switch"
    DROP = "drop"


@dataclass(frozen=True, slots=True)
class Certificate:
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


def is_due(certificate: Certificate, signing: int, now_s: float) -> bool:
    """Return True if the certificate is old enough to renew, or was not signed by the CA number `signing`."""
    life_s = certificate.until_s - certificate.from_s
    return certificate.authority != signing or now_s >= certificate.from_s + RENEWED_AT * life_s


def in_use(certificates: Iterable[Certificate], now_s: float) -> list[Certificate]:
    """Return the certificates that are not expired, revoked or replaced."""
    return [
        certificate
        for certificate in certificates
        if certificate.until_s > now_s and certificate.revoked_s is None and not certificate.replaced
    ]


def next_step(trusted: Sequence[int], signing: int) -> Step:
    """Return the next step. `trusted` lists the CAs, oldest first, and `signing` is the issuing one."""
    if len(trusted) == 1:
        return Step.ANNOUNCE
    return Step.SWITCH if signing == trusted[0] else Step.DROP


def waits_for(step: Step, trusted: Sequence[int], certificates: Iterable[Certificate], now_s: float) -> list[str]:
    """Return the sorted names that this step would lock out if it were performed now."""
    active = in_use(certificates, now_s)
    if step is Step.SWITCH:
        return sorted({certificate.name for certificate in active if certificate.learned < trusted[-1]})
    if step is Step.DROP:
        return sorted({certificate.name for certificate in active if certificate.authority == trusted[0]})
    return []
