"""Check the timestamps of rows whose value is the true time of their measurement."""

from collections import Counter
from collections.abc import Iterable

from edgewater.protocol import wire
from edgewater.protocol.batch_to_rows import decode_rows


def classify_timestamps(messages: Iterable[bytes], tolerance_us: int, known_boot: str = "") -> Counter[str]:
    """Count the rows that are correct, marked with a correction, and marked without one.

    The column `true` holds each row's true time in microseconds since 1970. Raise AssertionError if a wrong timestamp
    is not marked, or if a row of `known_boot` (a boot in which the clock was set) is marked without a correction.
    """
    rows, shifts = [], {}
    for message in messages:
        header, body = wire.decode_header(message)
        if header.kind is not wire.Kind.BATCH:
            continue
        batch_rows = decode_rows(wire.batch_body(header, body), header.rows)
        if header.stream == "clock_corrections":
            shifts.update({row["clock"]: row["shift_us"] for row in batch_rows})
        else:
            rows += batch_rows
    counts: Counter[str] = Counter()
    for row in rows:
        mark = row.get("unset_clock")
        assert mark is None or abs(row["ts"] - row["true"]) > tolerance_us, f"{row} has a mark, and is right"
        shift_us = 0 if mark is None else shifts.get(mark)
        assert shift_us is not None or str(mark).partition("/")[0] != known_boot, f"nothing corrects {row}"
        counts["right" if mark is None else "marked" if shift_us is None else "corrected"] += 1
        if shift_us is not None:
            assert abs(row["ts"] + shift_us - row["true"]) <= tolerance_us, f"{row} is wrong, and nothing says so"
    return counts
