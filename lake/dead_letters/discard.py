"""Delete dead letters without processing them."""

from collections.abc import Sequence

from edgewater.protocol.streams import DEAD_LETTERS
from lake.commits import Commits
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.staging.predicates import parse_predicate
from lake.user_transactions.commit import TableEdits, commit

from .search import WITH_IDS_SQL, get_dead_letter

_TIMEOUT_S = 60.0
_DIGEST_SQL = (
    'md5(json_array(md5(payload), reason, topic, "partition", "offset", device, epoch, seq, epoch_us(received_at), job)'
    "::VARCHAR)"
)
"""Identifies a dead letter by its content. An id cannot, because #2 and #3 shift when one is deleted."""


def build_id_condition(snapshot: InternalSnapshot, ids: Sequence[str]) -> tuple[str, list[object]]:
    """Return a SQL condition for the dead letters with these ids. Raise RejectError if one does not exist."""
    exact_ids = [get_dead_letter(snapshot, letter_id)["id"] for letter_id in ids]
    sql = f"SELECT {_DIGEST_SQL} FROM ({WITH_IDS_SQL}) WHERE list_contains(?, id)"  # noqa: S608 - constants
    return f"list_contains(?, {_DIGEST_SQL})", [snapshot.query(sql, [exact_ids]).arrow()[0].to_pylist()]


def discard_dead_letters(lake: Commits, snapshot: InternalSnapshot, where: str, parameters: Sequence[object]) -> int:
    """Delete the dead letters of `snapshot` that meet a condition, in one transaction, and return their number."""
    # After a conflict the deletion moves to a newer snapshot, whose later dead letters nobody has agreed to lose.
    sql = f"SELECT epoch_us(max(received_at)) FROM {DEAD_LETTERS} WHERE {where}"  # noqa: S608 - constants
    newest_us = snapshot.query(sql, parameters).arrow()[0][0].as_py()
    where = f"({where}) AND (received_at IS NULL OR epoch_us(received_at) <= ?)"
    condition = parse_predicate(DEAD_LETTERS, where, [*parameters, newest_us], snapshot.columns(DEAD_LETTERS))
    result = commit(lake, snapshot, {DEAD_LETTERS: TableEdits([condition])}, _TIMEOUT_S, again=True)
    return 0 if result is None else result.removed.get(DEAD_LETTERS, 0)
