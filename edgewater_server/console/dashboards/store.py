"""Store dashboards in the lake's table `edgewater_dashboards`, which has one row for each.

Guarantees: a change is one transaction, and is visible when it returns. It names the revision that it replaces. Of two
changes to one revision only the first is committed, also across machines, because both remove the same file.
A repeated save stores nothing, and returns what the first one stored.

Limits: there are at most DASHBOARDS_MAX dashboards. A change retries conflicts with other writers for TIMEOUT_S.
"""

import secrets
import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass
from datetime import datetime

import msgspec
import pyarrow as pa

from edgewater.errors import LimitError, RejectError, quote_value
from lake.commits import Commits
from lake.query.engine import read_small_table
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.user_transactions.transaction import Transaction, transact

from .document import Dashboard, decode_dashboard
from .errors import StaleRevisionError, UnknownDashboardError

DASHBOARDS = "edgewater_dashboards"
DASHBOARDS_MAX = 200
TIMEOUT_S = 30.0
SCHEMA = pa.schema(
    [
        ("id", pa.string()),
        ("revision", pa.int64()),
        ("changed_at", pa.string()),  # A timestamp would let retention delete the rows.
        ("changed_by", pa.string()),
        ("name", pa.string()),
        ("document", pa.string()),
    ]
)

_creating = threading.Lock()
"""Appends never conflict, and a repeated save can arrive while the first one is still being committed."""


@dataclass(frozen=True, slots=True)
class StoredDashboard:
    """A row of the table. `name` repeats that of the JSON `document`, which a newer release may have written."""

    id: str
    revision: int
    changed_at: datetime
    changed_by: str
    name: str
    document: str


class DashboardCache:
    """Reads the table again only when its files have changed. It is thread-safe."""

    def __init__(self) -> None:
        self._cached: tuple[list[str], Mapping[str, StoredDashboard]] = [], {}

    def read(self, snapshot: InternalSnapshot) -> Mapping[str, StoredDashboard]:
        """Return the snapshot's dashboards by id."""
        files = snapshot.files(DASHBOARDS) if DASHBOARDS in snapshot.tables else []
        cached_files, dashboards = self._cached
        if files != cached_files:
            dashboards = _index_rows(read_small_table(snapshot.relation_with_files(DASHBOARDS, files))) if files else {}
            self._cached = files, dashboards
        return dashboards


def get_dashboard(
    dashboards: Mapping[str, StoredDashboard], dashboard_id: str, *, is_limited: bool = False
) -> StoredDashboard:
    """Return one of `dashboards`, or raise UnknownDashboardError. A limited viewer is not told whether it exists."""
    if dashboard_id in dashboards:
        return dashboards[dashboard_id]
    if is_limited:
        raise UnknownDashboardError("no dashboard with this address is shared with your account; ask the operator")
    raise UnknownDashboardError(f"there is no dashboard {quote_value(dashboard_id)}; it may have been deleted")


def create_dashboard(
    lake: Commits, dashboard: Dashboard, user: str, now: datetime, new_id: str | None = None
) -> StoredDashboard:
    """Store a dashboard under `new_id`, or under a random id.

    A caller that got no answer repeats the call with the same `new_id`. That replaces what its first call stored.

    Raises:
        LimitError: There are too many dashboards.
        StaleRevisionError: A dashboard with that id exists, and another user has saved it or it has been edited.
    """
    row = build_row(new_id or secrets.token_hex(6), 1, dashboard, user, now)
    with _creating:
        dashboards = DashboardCache().read(lake.snapshot())
        if row.id in dashboards:
            if dashboards[row.id].changed_by != user:
                raise _build_stale_error(dashboards[row.id])
            if dashboards[row.id].document == row.document:
                return dashboards[row.id]
            return replace_dashboard(lake, row.id, 1, dashboard, user, now)

        if len(dashboards) >= DASHBOARDS_MAX:
            raise LimitError("the number of dashboards", len(dashboards) + 1, DASHBOARDS_MAX, "delete one first")
        transact(lake, lambda transaction: transaction.append(DASHBOARDS, _to_table(row)), TIMEOUT_S)
    return row


def replace_dashboard(
    lake: Commits, dashboard_id: str, revision: int, dashboard: Dashboard, user: str, now: datetime
) -> StoredDashboard:
    """Store `dashboard` as the successor of `revision`.

    Raises:
        UnknownDashboardError: The dashboard does not exist.
        StaleRevisionError: Its current revision is another one.
        RejectError: A newer release has written it.
    """
    row = build_row(dashboard_id, revision + 1, dashboard, user, now)

    def replace(transaction: Transaction) -> None:
        decode_dashboard(_check_revision(transaction, dashboard_id, revision).document)
        transaction.overwrite(DASHBOARDS, _to_table(row), "id = ?", [dashboard_id])

    _require_table(lake, dashboard_id)
    try:
        transact(lake, replace, TIMEOUT_S)
    except StaleRevisionError:
        stored = get_dashboard(DashboardCache().read(lake.snapshot()), dashboard_id)
        if (stored.revision, stored.changed_by, stored.document) != (row.revision, user, row.document):
            raise
        return stored  # This save is a repetition.
    return row


def delete_dashboard(lake: Commits, dashboard_id: str, revision: int) -> None:
    """Delete a dashboard. Raise UnknownDashboardError or StaleRevisionError as `replace_dashboard()` does."""

    def delete(transaction: Transaction) -> None:
        _check_revision(transaction, dashboard_id, revision)
        transaction.delete(DASHBOARDS, "id = ?", [dashboard_id])

    _require_table(lake, dashboard_id)
    transact(lake, delete, TIMEOUT_S)


def store_dashboards(lake: Commits, plan: Callable[[Mapping[str, StoredDashboard]], Sequence[StoredDashboard]]) -> None:
    """Create or replace the rows that `plan` returns for the current ones, in one transaction.

    `plan` is called again after a conflict. Raise LimitError if there would be too many dashboards.
    """

    def store(transaction: Transaction) -> None:
        try:
            table = transaction.table(DASHBOARDS)
        except RejectError:  # The first dashboard creates the table.
            dashboards = {}
        else:
            dashboards = _index_rows(table.scan().arrow())

        rows = plan(dashboards)
        count = len({*dashboards, *(row.id for row in rows)})
        if count > max(DASHBOARDS_MAX, len(dashboards)):
            raise LimitError("the number of dashboards", count, DASHBOARDS_MAX, "delete some first")

        if replaced_ids := [row.id for row in rows if row.id in dashboards]:
            transaction.delete(DASHBOARDS, f"id IN ({', '.join('?' * len(replaced_ids))})", replaced_ids)
        if rows:
            transaction.append(DASHBOARDS, pa.concat_tables(map(_to_table, rows)))

    transact(lake, store, TIMEOUT_S)


def _require_table(lake: Commits, dashboard_id: str) -> None:
    if DASHBOARDS not in lake.snapshot(held=False).tables:
        get_dashboard({}, dashboard_id)


def _check_revision(transaction: Transaction, dashboard_id: str, revision: int) -> StoredDashboard:
    stored = get_dashboard(_index_rows(transaction.table(DASHBOARDS).scan().arrow()), dashboard_id)
    if stored.revision != revision:
        raise _build_stale_error(stored)
    return stored


def _build_stale_error(stored: StoredDashboard) -> StaleRevisionError:
    return StaleRevisionError(
        f"{stored.changed_by} has saved this dashboard since you opened it; reload it, or save yours as a copy"
    )


def _index_rows(rows: pa.Table) -> dict[str, StoredDashboard]:
    return {
        row["id"]: StoredDashboard(**row | {"changed_at": datetime.fromisoformat(row["changed_at"])})
        for row in rows.select(SCHEMA.names).to_pylist()
    }


def build_row(dashboard_id: str, revision: int, dashboard: Dashboard, user: str, now: datetime) -> StoredDashboard:
    return StoredDashboard(dashboard_id, revision, now, user, dashboard.name, msgspec.json.encode(dashboard).decode())


def _to_table(row: StoredDashboard) -> pa.Table:
    return pa.Table.from_pylist([asdict(row) | {"changed_at": row.changed_at.isoformat()}], SCHEMA)
