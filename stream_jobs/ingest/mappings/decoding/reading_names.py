"""Fit the name of a reading into the length that is stored. No I/O.

Guarantees: the result depends only on the name, and a name that fits is not changed. Stored names depend on this
function, so its results must never change.
"""

import hashlib

NAME_BYTES_MAX = 128
_DIGEST_CHARACTERS = 20
"""With 80 bits, the chance of a collision among a million names that look alike is below 1 in 10**12."""
_END_BYTES = 40
_START_BYTES = NAME_BYTES_MAX - _DIGEST_CHARACTERS - _END_BYTES - 2


def shorten_reading_name(name: str) -> str:
    """Return `name`, or `START~DIGEST~END` if it has more than NAME_BYTES_MAX. The end keeps the field readable."""
    encoded = name.encode()
    if len(encoded) <= NAME_BYTES_MAX:
        return name
    digest = hashlib.sha256(encoded).hexdigest()[:_DIGEST_CHARACTERS]
    start = encoded[:_START_BYTES].decode(errors="ignore")
    end = encoded[-_END_BYTES:].decode(errors="ignore")
    return f"{start}~{digest}~{end}"
