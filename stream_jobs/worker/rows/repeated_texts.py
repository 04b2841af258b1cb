"""Measure how large a batch's dictionary columns become once each row has its own copy of its text.

The size of a message does not bound that: one entry of 64 KiB and a byte for each of 65,536 rows make 4 GiB.

Limits: a batch whose texts grow by less than _GROWTH_MAX counts as 0, because the limits on messages cover it.
"""

import sys
from array import array
from collections import Counter

from edgewater.errors import DecodeError
from edgewater.limits import MIB
from edgewater.protocol.columns import Column
from stream_jobs.jobs.arrow_columns import DecodedBatch

BATCH_TEXT_BYTES_MAX = 64 * MIB
MICRO_BATCH_TEXT_BYTES_MAX = 256 * MIB
_GROWTH_MAX = 8
_TYPECODES_BY_WIDTH = {1: "B", 2: "h", 4: "i"}


def measure_repeated_texts(batch: DecodedBatch) -> int:
    """Return the bytes of the texts in all rows. Raise DecodeError if they exceed BATCH_TEXT_BYTES_MAX."""
    rows = batch.header.rows
    if rows <= _GROWTH_MAX:
        return 0

    columns = [column for column in (*batch.columns, batch.unset_clock, batch.devices) if column and column.names]
    longest_row = sum(max(map(len, column.names)) for column in columns)
    if rows * longest_row <= _GROWTH_MAX * batch.header.body_raw_bytes:
        return 0

    size = sum(map(_count_text_bytes, columns))
    if size > BATCH_TEXT_BYTES_MAX:
        raise DecodeError(
            f"the repeated texts of its {rows:,} rows take {size:,} bytes, but the limit for a batch is "
            f"{BATCH_TEXT_BYTES_MAX:,}; send shorter texts, or fewer rows in a batch"
        )
    return size


def _count_text_bytes(column: Column) -> int:
    codes = array(_TYPECODES_BY_WIDTH[column.width], column.buffers[0])
    if sys.byteorder == "big":
        codes.byteswap()

    # The codes of null rows count too, which only overestimates. Invalid ones are rejected when the column is built.
    uses = Counter(codes)
    return sum(uses[code] * len(text.encode()) for code, text in enumerate(column.names))
