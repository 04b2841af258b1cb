"""Leave out a file's readings at times for which earlier imports have other values (`--only-new`).

The store keeps no copy of them. It records whose values stayed instead, and reads the file again after their undo.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping

from edgewater.protocol.imported_rows import RowKey
from edgewater.protocol.streams import DEAD_LETTERS, READINGS, READINGS_TEXT

from .corrected_rows import CorrectedImports, Place
from .import_store import ImportStore
from .row_store import Block, RowStore, Window, group_blocks, select_overlapping
from .series import count_keys, count_rows, group_keys


def keep_only_new_times(
    store: ImportStore, import_id: int, holders: Collection[int], corrected: Mapping[tuple[str, str], CorrectedImports]
) -> int:
    """Drop the queued rows in whose place one of `holders` has a reading that the file lacks, and return their number.

    Call it in the transaction of the comparison, after the equal readings have been matched.
    """
    rows = RowStore(store)
    dropped = 0
    preferred: set[int] = set()
    for queued in group_blocks(rows.find("queued", import_id=import_id)):
        label = queued[0].label
        if label.stream == DEAD_LETTERS:
            continue

        stored = _find_stored_blocks(rows, queued, holders)
        compared = select_overlapping(queued, stored)
        for window in rows.read_windows([*compared, *stored], delete=compared):
            occupied = _find_occupied_places(window, corrected.get((label.device, label.stream)))
            block = window.get(label, {}).values()
            fresh = []
            for series in block:
                for key in series.iterate_keys():
                    if holder := occupied.get(key[:2]):
                        preferred.add(holder)
                    else:
                        fresh.append(key)
            rows.add(label, group_keys(fresh))
            dropped += count_rows(block) - len(fresh)

    store.record_preferred_holders(import_id, preferred)
    return dropped


def _find_stored_blocks(rows: RowStore, queued: list[Block], holders: Collection[int]) -> list[Block]:
    """Return the numbers and texts that `holders` have sent near `queued`, and those of them that the file has too."""
    label = queued[0].label
    span = min(block.first for block in queued), max(block.last for block in queued)
    blocks = []
    for stream in (READINGS, READINGS_TEXT):
        blocks += rows.find("sent", within=span, device=label.device, stream=stream)
        blocks += rows.find("shared", within=span, device=label.device, stream=stream, import_id=label.import_id)
    return select_overlapping((block for block in blocks if block.label.holder in holders), queued)


def _find_occupied_places(window: Window, corrections: CorrectedImports | None) -> dict[Place, int]:
    """Return the holder for each name and time of a sent row that the file does not share."""
    unshared: dict[int, Counter[RowKey]] = {}
    for label, named in window.items():
        keys = unshared.setdefault(label.holder, Counter())
        if label.role == "sent":
            keys.update(count_keys(named.values()))
        elif label.role == "shared":
            keys.subtract(count_keys(named.values()))

    occupied = {}
    for holder, keys in unshared.items():
        for key in +keys:
            occupied[key[:2]] = holder
        if corrections is not None:
            for forms in corrections.find_forms(+keys).values():
                occupied |= {form[:2]: holder for form in forms}
    return occupied
