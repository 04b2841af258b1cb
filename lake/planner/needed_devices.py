"""Follow a statement's conditions on `device` through views and stored tables.

For a reader in another time zone, the pending results of a stored table are computed before the statement starts. With
only the devices that the statement needs, an impossible value of another device does not make it fail.

Guarantees: the answer does not change. A table that is read in several places gets the devices of all of them.
"""

from collections import defaultdict
from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

from edgewater.errors import RejectError
from lake.derived.planner import plan_in_snapshot
from lake.query.engine import QueryParameters
from lake.query.syntax.device_conditions import ALL_DEVICES, find_device_reads
from lake.query.syntax.syntax_tree import name_parameters
from lake.snapshots.merged_table import MergedTable

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot


def find_needed_devices(
    snapshot: InternalSnapshot, sql: str, parameters: QueryParameters | None, merged: Sequence[MergedTable]
) -> dict[str, str]:
    """Return a condition on `device` for each table of which `sql` needs only some devices.

    In `merged`, each table comes after those that it reads.
    """
    conditions = defaultdict[str, set[str]](set)

    def require_inputs(inputs: Collection[str], device_inputs: Collection[str], needed: set[str]) -> None:
        for name in inputs:
            conditions[name] |= needed if name in device_inputs else {ALL_DEVICES}

    try:
        reads = find_device_reads(sql, name_parameters(parameters))
        if reads is None:
            return {}
        for read in reads:
            conditions[read.table].add(read.condition)
            if view := snapshot.saved_queries.get(read.table):
                plan = plan_in_snapshot(snapshot, view.name, view.query)
                require_inputs(plan.reads, plan.device_inputs, {read.condition})
    except RejectError, RecursionError:
        return {}  # The statement runs on all devices, and reports its own error.

    restricted = {}
    for table in reversed(merged):
        name = table.entry.name
        has_device = any(column.name == "device" and column.type == "string" for column in table.columns)
        needed = conditions[name] if has_device and conditions[name] else {ALL_DEVICES}
        require_inputs(table.reads, table.device_inputs, needed)
        if ALL_DEVICES not in needed:
            restricted[name] = " OR ".join(f"({condition})" for condition in sorted(needed))
    return restricted
