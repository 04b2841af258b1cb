"""Reserve room in the spool for small rows, so that pictures cannot stop readings.

A batch with a large value (bytes, an array or a text of LARGE_BYTES or more) waits while less than a quarter of the
spool is free. The same applies to the room on the disk, if that runs out before `spool_bytes_max` is reached.

Guarantees: nothing is dropped, and an empty spool takes any batch. The rule needs no stored state, so it also holds
after a restart.
"""

from __future__ import annotations

import itertools
import struct

from edge_agent.spool_file import SpoolFile
from edgewater.errors import DecodeError, RetryError
from edgewater.limits import KIB
from edgewater.protocol import wire
from edgewater.protocol.columns import ITEM_BYTES

LARGE_BYTES = 4 * KIB
_UNRESERVED_SHARE = 0.75


def _has_large_value(body: bytes, rows: int) -> bool:
    try:
        columns = wire.decode_body(body, rows)
    except DecodeError:
        return False  # The worker keeps such a batch as a dead letter.

    for column in columns:
        item_bytes = ITEM_BYTES.get(column.type)
        if item_bytes is None or len(column.buffers[1]) < LARGE_BYTES:
            continue
        offsets = struct.unpack(f"<{rows + 1}i", column.buffers[0])
        most_items = max(end - start for start, end in itertools.pairwise(offsets))
        if most_items * item_bytes >= LARGE_BYTES:
            return True
    return False


class SmallRowReserve:
    """The reserve of one spool. A spool that `drops` makes room by itself, so only its disk has a reserve."""

    def __init__(self, file: SpoolFile, bytes_max: int, *, drops: bool) -> None:
        self._file = file
        self._bytes_max = bytes_max
        self._drops = drops

    def check(self, body: bytes, rows: int, committed_bytes: int, uncommitted_bytes: int) -> None:
        """Raise RetryError if this batch has a large value and only the reserve is left."""
        if len(body) < LARGE_BYTES:
            return

        used_bytes = committed_bytes + uncommitted_bytes
        if not self._drops and used_bytes > _UNRESERVED_SHARE * self._bytes_max:
            reason = (
                f"the last quarter of spool_bytes_max ({self._bytes_max} bytes) is reserved for small rows; "
                "check the link, send fewer or smaller values, or raise that setting"
            )
        elif self._is_disk_short(committed_bytes, used_bytes):
            reason = "the last room on its disk is reserved for small rows; free space there"
        else:
            return

        if _has_large_value(body, rows):
            raise RetryError(f"the spool has no room for large values such as pictures, because {reason}")

    def _is_disk_short(self, committed_bytes: int, used_bytes: int) -> bool:
        free_bytes = self._file.measure_free_bytes()
        return free_bytes is not None and used_bytes > _UNRESERVED_SHARE * (committed_bytes + free_bytes)
