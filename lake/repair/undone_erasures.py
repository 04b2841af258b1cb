"""Carry erasures over a rollback of the transaction log, which would otherwise bring the devices' rows back."""

from collections.abc import Iterable

import msgspec

from edgewater.errors import StopError
from lake.devices.tombstones import Tombstones, decode_tombstones, read_undone_erasures
from lake.snapshots.progress import ProgressStore
from lake.snapshots.tombstone_position import ROWS_REMAIN, TOMBSTONES_POSITION, UNDONE_POSITION
from lake.stores.storage import Storage
from lake.tables.staging import PositionUpdate, read_blob
from lake.transaction_log.log_state import LogState
from lake.transaction_log.records import Decision, JobState, Record


def carry_erasures(storage: Storage, state: LogState, later_records: Iterable[Record]) -> list[PositionUpdate]:
    """Return the updates of `state` that keep all later tombstones, and list the devices to erase again.

    An erasure takes at least two records, so the loss of one does not hide it.
    """
    position = state.chains.get(TOMBSTONES_POSITION)
    earlier = {} if position is None else _read_tombstones(storage, position.state)
    tombstones = dict(earlier or {})
    for record in later_records:
        for device, erased_at_us in _find_tombstones(storage, record).items():
            tombstones[device] = max(erased_at_us, tombstones.get(device, erased_at_us))

    if earlier is None:
        earlier = {device: at_us for device, at_us in tombstones.items() if at_us < state.clock_us}
    undone = {device for device, at_us in tombstones.items() if at_us != earlier.get(device)}
    if earlier and position is not None and position.offset == ROWS_REMAIN:
        undone.add([*earlier][-1])
    if not undone:
        return []

    store = ProgressStore(storage, state.chains)
    undone.update(read_undone_erasures(store))
    return [
        store.update_state(*TOMBSTONES_POSITION, msgspec.json.encode(tombstones)),
        store.update_state(*UNDONE_POSITION, msgspec.json.encode(sorted(undone))),
    ]


def _find_tombstones(storage: Storage, record: Record) -> Tombstones:
    if isinstance(record.body, Decision):
        for link in record.body.links:
            if (link.job, link.partition) == TOMBSTONES_POSITION:
                return _read_tombstones(storage, link.state) or {}
    return {}


def _read_tombstones(storage: Storage, state: JobState) -> Tombstones | None:
    """Return None if their file is gone. A long list is a file, which vacuum deletes once there is a newer one."""
    try:
        content = read_blob(storage, state.base)
    except StopError:
        return None
    return decode_tombstones(content)
