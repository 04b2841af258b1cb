"""The Kafka header with which a mapping tells workers for how long it has held a batch's rows.

It is only a hint for their schedules. A worker that ignores it stores the same rows, up to two seconds later.
"""

from collections.abc import Iterable

_NAME = "held_ms"
_DIGITS_MAX = 15


def encode_held_s(held_s: float) -> list[tuple[str, bytes]]:
    """Return the headers of a batch. One that was not held has none."""
    return [(_NAME, b"%d" % round(held_s * 1000))] if held_s else []


def decode_held_s(headers: Iterable[tuple[str, bytes | None]]) -> float:
    """Return the time in a record's headers, or 0 if they have no valid one."""
    for name, value in headers:
        if name == _NAME and value and value.isdigit() and len(value) <= _DIGITS_MAX:
            return int(value) / 1000
    return 0.0
