"""Collect the rows that a replay reads from a file for one device, until there are enough to submit to its spool.

A replay imports a recorded file by sending its rows as if the device had produced them. The spool, the device's on-disk
queue, accepts a chunk in one transaction: batches of `readings`, a batch of `dead_letters` (unreadable rows), and the
file position after the last row.

Limits: a chunk is full at READINGS_FULL readings, DEAD_LETTERS_FULL dead letters or DEAD_LETTER_CHARACTERS_FULL
characters of dead letters. The caller must check `full`; adding never fails. A batch has at most READINGS_MAX readings.
"""

from __future__ import annotations

import contextlib
from array import array
from collections.abc import Sequence

from edge_agent.spool.spool import NewBatch
from edgewater import limits
from edgewater.errors import quote_value
from edgewater.protocol import columns, wire
from edgewater.protocol.streams import DEAD_LETTER_CHARACTERS_MAX, DEAD_LETTERS, READINGS, REPLAYED

__all__ = ["ReplayBatcher", "to_storable_text"]

READINGS_FULL = 8192
READINGS_MAX = 16_384
DEAD_LETTERS_FULL = 256
DEAD_LETTER_CHARACTERS_FULL = 64 * limits.KIB
# A batch names the function that produced it. Replayed rows have none, so their batches carry this fixed name.
FUNCTION = REPLAYED
# The largest batch of readings fits uncompressed. A reading takes 8 bytes for its timestamp, 8 for its value and up to
# 4 for the code of its name. The names themselves take up to 128 KiB (`replay_file.NAMES_BYTES_MAX`).
assert READINGS_MAX * (8 + 8 + 4) + 128 * limits.KIB < limits.BATCH_BYTES_MAX
# This estimates a full batch of dead letters, at up to 4 bytes per character of UTF-8. The last dead letter takes the
# chunk over its limit with up to 3 texts: payload, reason and place. It is not a strict bound, because the places of
# the earlier ones are not counted.
assert 4 * (DEAD_LETTER_CHARACTERS_FULL + 3 * DEAD_LETTER_CHARACTERS_MAX) < limits.BATCH_BYTES_MAX


def to_storable_text(text: str) -> str:
    """Truncate `text` for a dead letter, and escape it if it cannot be encoded as UTF-8."""
    with contextlib.suppress(UnicodeEncodeError):
        text.encode()
        return text[:DEAD_LETTER_CHARACTERS_MAX]
    return quote_value(text)[:DEAD_LETTER_CHARACTERS_MAX]


class ReplayBatcher:
    """The readings and dead letters of one device that have not been submitted yet."""

    def __init__(self, names: Sequence[str]) -> None:
        self._names = tuple(names)
        self._typecode = "B" if len(names) <= 256 else "h" if len(names) <= 32_768 else "i"
        self._all_codes = array(self._typecode, range(len(names)))
        self._clear()

    def _clear(self) -> None:
        self._ts = array("q")
        self._codes = array(self._typecode)
        self._values = array("d")
        self._dead_letters: list[tuple[int, str, str, str]] = []
        self._characters = 0

    def __bool__(self) -> bool:
        return bool(self._ts) or bool(self._dead_letters)

    @property
    def full(self) -> bool:
        """Whether there is enough to submit a chunk."""
        return (
            len(self._ts) >= READINGS_FULL
            or len(self._dead_letters) >= DEAD_LETTERS_FULL
            or self._characters >= DEAD_LETTER_CHARACTERS_FULL
        )

    def add(self, ts_us: int, values: Sequence[float | None]) -> int:
        """Add a row and return its number of readings. Values that are None are skipped."""
        if None not in values:
            self._codes.extend(self._all_codes)
            self._values.extend(values)  # type: ignore[arg-type] # None was ruled out above.
            self._ts.extend([ts_us] * len(values))
            return len(values)
        present = [(code, value) for code, value in enumerate(values) if value is not None]
        self._codes.extend([code for code, _ in present])
        self._values.extend([value for _, value in present])
        self._ts.extend([ts_us] * len(present))
        return len(present)

    def add_dead_letter(self, ts_us: int, payload: str, reason: str, place: str) -> None:
        """Add an unreadable row. `place` is its file and line. Pass `payload` through `to_storable_text()` first."""
        reason = reason[:DEAD_LETTER_CHARACTERS_MAX]
        self._dead_letters.append((ts_us, payload, reason, place[-DEAD_LETTER_CHARACTERS_MAX:]))
        self._characters += len(payload) + len(reason)

    def pop_batches(self) -> list[NewBatch]:
        """Return the collected rows as batches, in order, and empty the batcher."""
        batches = []
        for start in range(0, len(self._ts), READINGS_MAX):
            part = slice(start, start + READINGS_MAX)
            body = wire.encode_columns(
                [
                    columns.timestamp_column("ts", self._ts[part]),
                    columns.dictionary_column("name", self._codes[part], self._names),
                    columns.float_column("value", self._values[part]),
                ]
            )
            batches.append(NewBatch(READINGS, len(self._ts[part]), body, FUNCTION))
        if self._dead_letters:
            times, payloads, reasons, places = zip(*self._dead_letters, strict=True)
            body = wire.encode_columns(
                [
                    columns.timestamp_column("ts", times),
                    columns.string_column("payload", payloads),
                    columns.string_column("reason", reasons),
                    columns.string_column("place", places),
                ]
            )
            batches.append(NewBatch(DEAD_LETTERS, len(times), body, FUNCTION))
        self._clear()
        return batches
