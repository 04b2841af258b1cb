"""Remove the keys and names of erased devices from `edgewater_sent`, once no deletion needs them.

The records themselves stay, because their ids say which rows are finished.
"""

# ruff: noqa: S608 - only constants are inserted

from collections.abc import Sequence
from dataclasses import replace

import msgspec

from edgewater_server.alarms.definition.config_types import ResultExport
from edgewater_server.alarms.receivers.notification import SENT
from lake.commits import Commits
from lake.devices.tombstones import TOMBSTONES_POSITION, decode_tombstones
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.staging.predicates import parse_predicate
from lake.staging.row_deletion import plan_deletion

from .refusals import DISCARDED
from .sent_records import DELETION_PREFIX, DUPLICATE_KEY, SENT_ROWS, Mark

_KEY_COLUMNS = ("row_key", "row_device", "row_fields")


def list_erased_devices(snapshot: InternalSnapshot) -> list[str]:
    return sorted(decode_tombstones(snapshot.progress.read_state(*TOMBSTONES_POSITION) or b""))


def list_receivers(snapshot: InternalSnapshot, device: str) -> list[str]:
    """Return the receivers that may have rows of `device`."""
    if SENT_ROWS not in snapshot.tables:
        return []
    sql = f"SELECT DISTINCT receiver FROM {SENT_ROWS} WHERE row_device = ? ORDER BY 1"
    return [record["receiver"] for record in snapshot.query(sql, [device]).dicts()]


def purge_erased_keys(lake: Commits, devices: Sequence[str], exports: Sequence[ResultExport]) -> None:
    """Purge the keys of `devices` that no deletion needs. Raise FencedError if a compaction interferes."""
    snapshot = lake.snapshot()
    sql = f"SELECT DISTINCT row_device FROM {SENT_ROWS} WHERE row_device IN (SELECT unnest(?::JSON::VARCHAR[]))"
    recorded = snapshot.query(sql, [_encode(devices)]).arrow()["row_device"].to_pylist()
    deleting = _encode([f"{export.receiver} {export.table}" for export in exports if export.deletions])
    for device in recorded:
        _purge_device(lake, device, deleting)


def _purge_device(lake: Commits, device: str, deleting: str) -> None:
    snapshot = lake.snapshot()
    deleted = f"""SELECT receiver || ' ' || id FROM {SENT_ROWS}
        WHERE starts_with(id, '{DELETION_PREFIX}')
            AND (answer IN ('{SENT.answer}', '{Mark.COVERED}') OR starts_with(answer, '{DISCARDED}'))
        GROUP BY receiver, id HAVING bool_or(destination IS NULL) OR count(DISTINCT destination) >= min(destinations)"""
    is_done = f"""receiver || ' {DELETION_PREFIX}' || id IN ({deleted})
        OR (row_key IS NULL AND id IN (SELECT id FROM {SENT_ROWS} WHERE answer = '{Mark.ENDED}'))
        OR receiver || ' ' || table_name NOT IN (SELECT unnest(?::JSON::VARCHAR[]))"""
    purged = [f"if(is_done, NULL, {name}) AS {name}" for name in _KEY_COLUMNS]
    purged.append(f"if(is_done, regexp_replace(answer, '({DUPLICATE_KEY}) .*', '\\1'), answer) AS answer")
    sql = f"""SELECT * REPLACE ({", ".join(purged)})
        FROM (SELECT *, {is_done} AS is_done FROM {SENT_ROWS} WHERE row_device = ?)"""
    records = snapshot.query(sql, [deleting, device]).arrow()
    if not any(records["is_done"].to_pylist()):
        return

    predicate = parse_predicate(SENT_ROWS, "row_device = ?", [device], snapshot.columns(SENT_ROWS))
    deletion = plan_deletion(snapshot, SENT_ROWS, [predicate])
    assert deletion is not None, "the snapshot has such records"
    # No row becomes unsent, so the journal need not make the exports read their tables again.
    removal = replace(deletion.removal, deleted=())
    lake.commit(lake.prepare({SENT_ROWS: records.drop_columns(["is_done"])}, removals={SENT_ROWS: removal}))
    lake.publish()


def _encode(texts: Sequence[str]) -> str:
    return msgspec.json.encode(texts).decode()
