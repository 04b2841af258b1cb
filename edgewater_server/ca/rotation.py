"""One CA takes over from another in three steps, each taken by a person with `edgewater ca rotate`. Pure.

    announce   a second CA is made; everybody learns to trust both, certificates come from the first as before
    switch     certificates come from the second; refused while somebody has not learned it
    drop       the first is trusted no more; refused while certificates of it, or tokens that name it, are in use

Between two steps everything works for as long as one likes.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import Enum

__all__ = ["Certificate", "Step", "in_use", "is_due", "next_step", "waits_for"]

RENEWED_AT = 2 / 3
"""Of a certificate's life: the rest is for a CA that is away, or a device that is off."""


class Step(Enum):
    """What `rotate` does next."""

    ANNOUNCE = "announce"
    SWITCH = "switch"
    DROP = "drop"


@dataclass(frozen=True, slots=True)
class Certificate:
    """One that was issued, as far as decisions need it. `authority` and `learned` are numbers of CAs: who
    signed it, and the newest that its holder trusts."""

    name: str
    serial: str
    authority: int
    learned: int
    from_s: int
    until_s: int
    revoked_s: int | None
    replaced: bool


def is_due(certificate: Certificate, signing: int, now_s: float) -> bool:
    """Whether its holder should get another one now."""
    life_s = certificate.until_s - certificate.from_s
    return certificate.authority != signing or now_s >= certificate.from_s + RENEWED_AT * life_s


def in_use(certificates: Iterable[Certificate], now_s: float) -> list[Certificate]:
    """Those that somebody may still come with."""
    return [one for one in certificates if one.until_s > now_s and one.revoked_s is None and not one.replaced]


def next_step(trusted: Sequence[int], signing: int) -> Step:
    """`trusted` are the CAs in order of their making, `signing` is the one whose certificates are given out."""
    if len(trusted) == 1:
        return Step.ANNOUNCE
    return Step.SWITCH if signing == trusted[0] else Step.DROP


def waits_for(step: Step, trusted: Sequence[int], certificates: Iterable[Certificate], now_s: float) -> list[str]:
    """The names that would be cut off by this step now, sorted."""
    used = in_use(certificates, now_s)
    if step is Step.SWITCH:
        return sorted({one.name for one in used if one.learned < trusted[-1]})
    if step is Step.DROP:
        return sorted({one.name for one in used if one.authority == trusted[0]})
    return []
