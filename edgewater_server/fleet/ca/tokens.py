"""The CA's record of an enrollment token, and the dates between which one works. This module does no I/O."""

import hashlib
from typing import NamedTuple

from edgewater.errors import RejectError
from edgewater.system.clock import format_utc_minute

from .settings import TOKEN_LIFE_MAX_S

ANY_DEVICE = "*"
"""The name of a token that any device can use. Each device supplies its own name."""
CLOCK_TOLERANCE_S = 2 * 24 * 3600


class TokenRecord(NamedTuple):
    """`used_by` is the key that has redeemed the token, and `serial` is the number of the certificate that it got."""

    digest: bytes
    name: str
    hosts: list[str]
    used_by: bytes | None
    serial: str


def check_token_date(name: str, until_s: int, now_s: int) -> None:
    command = "`edgewater enroll`" if name == ANY_DEVICE else f"`edgewater enroll {name}`"
    if now_s >= until_s:
        raise RejectError(f"this token expired on {format_utc_minute(until_s)}; make one with {command}")
    if until_s > get_latest_token_end(now_s):
        raise RejectError(
            f"this token was made at a later date than the CA's clock shows, {format_utc_minute(now_s)}; "
            f"if that is right, make one with {command}"
        )


def get_latest_token_end(now_s: int) -> int:
    """Return the latest end of a usable token. One that was made while the clock was ahead must not work for years."""
    return now_s + TOKEN_LIFE_MAX_S + CLOCK_TOLERANCE_S


def hash_secret(secret: bytes) -> bytes:
    # The secret has 160 random bits, so a slow hash would add no protection.
    return hashlib.sha256(secret).digest()
