"""Tombstones record when each erased device was erased. Workers drop its log records up to that time.

They are the state of one consumer position, as a JSON object from device name to microseconds since 1970. Unlike a
table, a position is readable as soon as it is committed, and users cannot delete it by accident.
"""

from collections.abc import Mapping
from functools import lru_cache
from typing import TYPE_CHECKING

import msgspec

from edgewater.errors import StopError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from lake.snapshots.tombstone_position import ROWS_REMAIN, TOMBSTONES_POSITION, UNDONE_POSITION
from lake.tables.staging import PositionUpdate

if TYPE_CHECKING:
    from lake.commits import Commits
    from lake.snapshots.progress import ProgressStore

__all__ = ["TOMBSTONES_POSITION", "Tombstones", "build_tombstone_update", "decode_tombstones", "read_undone_erasures"]

Tombstones = Mapping[str, int]
"""The time of each erased device's last erasure, in microseconds since 1970."""


@lru_cache(maxsize=1)
def decode_tombstones(state: bytes) -> Tombstones:
    """Decode the state of `TOMBSTONES_POSITION`. Raise StopError if it is invalid."""
    try:
        return msgspec.json.decode(state or b"{}", type=dict[str, int])
    except DECODE_ERRORS as error:
        raise StopError(f"the list of erased devices cannot be read ({error}); upgrade Edgewater") from None


def read_undone_erasures(store: ProgressStore) -> list[str]:
    """Return the devices that have to be erased again after a rollback."""
    return msgspec.json.decode(store.read_state(*UNDONE_POSITION) or b"[]", type=list[str])


def build_tombstone_update(
    lake: Commits, device: str, erased_at_us: int, *, is_last_step: bool = True
) -> PositionUpdate:
    """Return the position update that adds a tombstone for `device`, or moves its tombstone forward."""
    job, partition = TOMBSTONES_POSITION
    position = lake.read_position(job, partition)
    tombstones = dict(decode_tombstones(position.state))
    tombstones[device] = max(erased_at_us, tombstones.pop(device, erased_at_us))  # This makes it the last.
    return PositionUpdate(
        job=job,
        partition=partition,
        origin_transaction=position.transaction,
        offset=0 if is_last_step else ROWS_REMAIN,
        topic_id="",
        last_record_crc=None,
        state=msgspec.json.encode(tombstones),
    )
