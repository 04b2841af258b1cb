"""Delete the stored positions of forgotten sessions. Tombstones would keep a row for each, which every start loads."""

import logging
from collections.abc import Mapping
from dataclasses import replace

import msgspec

from edgewater.errors import RejectError
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.staging.predicates import parse_predicate
from lake.staging.row_deletion import plan_deletion
from lake.tables.schema import ALARMS_JOB, JOB_MEMORY
from lake.tables.staging import Removal

_log = logging.getLogger("edgewater.alarms")


def plan_position_removal(kept: Mapping[str, list[str]], snapshot: InternalSnapshot) -> dict[str, Removal]:
    """Plan the deletion of all positions of the steps in `kept`, except for the entries that it names."""
    conditions = []
    for step, names in kept.items():
        of_step = parse_predicate(JOB_MEMORY, "job = ? AND step = ?", [ALARMS_JOB, step], snapshot.columns(JOB_MEMORY))
        # The parser is for users' conditions and takes no subquery, but list_contains() would take quadratic time.
        sql = f"{of_step.sql} AND starts_with(entry, 'seq ') AND entry NOT IN (SELECT unnest(?::JSON::VARCHAR[]))"
        parameters = (*of_step.parameters, msgspec.json.encode(names).decode())
        conditions.append(replace(of_step, sql=sql, parameters=parameters))

    try:
        deletion = plan_deletion(snapshot, JOB_MEMORY, conditions)
    except RejectError as error:
        # A damaged file must not stop the alarms. The next removal includes these entries.
        _log.warning("the positions of old sessions stay in %s for now: %s", JOB_MEMORY, error)
        return {}
    return {} if deletion is None else {JOB_MEMORY: deletion.removal}
