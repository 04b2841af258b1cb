"""Count the values that are stored in sibling columns (odd cells), and warn of them in the worker's status.

The rows are examined as they are stored, so this includes the cells that a device or a mapping has put there.

Limits: a warning ends WARNING_S after the last such value, or when the worker restarts. The NOTICES_MAX most recently
used siblings are remembered, each with DEVICES_MAX devices.
"""

from collections.abc import Iterable
from typing import NamedTuple

import pyarrow.compute as pc

from edgewater.errors import quote_value
from edgewater.protocol.sibling_columns import find_siblings
from edgewater.status.notices import NOTICES_MAX, Notice
from edgewater.system.clock import Clock
from edgewater.text.plurals import count_of
from stream_jobs.jobs.append_buffer import Rows

WARNING_S = 3600.0
DEVICES_MAX = 3


class OddCells(NamedTuple):
    """The values in one sibling column. `devices` has some of their senders, one more than a warning names."""

    table: str
    column: str
    sibling: str
    cells: int
    devices: tuple[str, ...]


def find_odd_cells(table: str, rows: Rows) -> list[OddCells]:
    """Return an entry for each sibling column that has values in `rows`."""
    entries = []
    for sibling, column in find_siblings(rows.column_names).items():
        senders = rows["device"].filter(pc.is_valid(rows[sibling]))
        if len(senders):
            devices = pc.unique(senders)[: DEVICES_MAX + 1].to_pylist()
            entries.append(OddCells(table, column, sibling, len(senders), tuple(devices)))
    return entries


class OddCellMonitor:
    """The recent odd cells of one worker. One thread adds them, and another may list the notices."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._recent: dict[tuple[str, str], tuple[OddCells, float]] = {}
        """The totals, each with the time when its warning ends, oldest first. Replaced, not changed."""

    def add(self, entries: Iterable[OddCells]) -> None:
        """Add the odd cells of a micro-batch that has been written."""
        now_s = self._clock.monotonic_s()
        recent = {key: (total, end_s) for key, (total, end_s) in self._recent.items() if now_s < end_s}
        for entry in entries:
            key = entry.table, entry.sibling
            total = entry
            if key in recent:
                earlier, _ = recent.pop(key)
                devices = tuple(dict.fromkeys(entry.devices + earlier.devices))[: DEVICES_MAX + 1]
                total = entry._replace(cells=earlier.cells + entry.cells, devices=devices)
            recent[key] = total, now_s + WARNING_S
        self._recent = dict([*recent.items()][-NOTICES_MAX:])

    def list_notices(self) -> list[Notice]:
        """Return a warning for each sibling column that has had values lately."""
        now_s = self._clock.monotonic_s()
        return [_build_warning(total) for total, end_s in self._recent.values() if now_s < end_s]


def _build_warning(total: OddCells) -> Notice:
    devices = ", ".join(map(quote_value, total.devices[:DEVICES_MAX]))
    if len(total.devices) > DEVICES_MAX:
        devices += " and others"
    text = (
        f"{count_of(total.cells, 'value')} from {devices} did not fit the type of column {quote_value(total.column)} "
        f"of table {total.table}, and went to its column {quote_value(total.sibling)}; read both with coalesce, and "
        "send one type, or use a new column name if the type has changed for good"
    )
    return {"level": "warning", "kind": "column", "name": f"{total.table}.{total.sibling}", "text": text}
