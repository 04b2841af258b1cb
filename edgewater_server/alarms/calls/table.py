"""The table `edgewater_calls`, which has one row for each call that an alarm has asked for."""

from collections.abc import Iterable
from datetime import datetime, timedelta

import msgspec
import pyarrow as pa

from edgewater.protocol.decoding_types import prepare_type
from edgewater_server.alarms.tracking.table import CALLS
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.alarm_tables import ALARM_TABLES
from lake.tables.schema import arrow_schema

CallTarget = tuple[str, str]
"""A device and a function. Calls for one target are made one at a time, and a newer one supersedes an older one."""

STALE = "the latest reading is too old"
"""The `detail` of a call that waits for a newer reading."""
REMOVED = "the receiver has been removed, or has another target"

_SCHEMA = arrow_schema(ALARM_TABLES[CALLS])
_ADDED_COLUMNS = ("run", "restarted", "repeating", "repeats", "held", "owed", "outdated")
"""These are null in the rows of earlier releases."""
_RELEVANT_SQL = f"""SELECT *, count(*) OVER (PARTITION BY alarm, receiver) = 1 AS has_no_end FROM {CALLS}
    QUALIFY has_no_end OR finished_at IS NULL OR repeating OR held OR finished_at > ? OR call = max(call) OVER ()
    OR call = max(call) FILTER (outcome = 'done' OR (event = 'start' AND outcome IN ('failed', 'unknown')))
        OVER (PARTITION BY device, function)
    ORDER BY call"""  # noqa: S608 - constants


class CallRecord(msgspec.Struct, kw_only=True, eq=False):
    """A row of the table. `call` and `alarm` are numbers, `event` is "start" or "end", and `arguments` is JSON.

    `status` and `trace` belong to the last attempt; `status` is 0 without a response. For a threshold alarm,
    `measured_at` is the time of the latest known value of `reading` on `alarm_device`. For an alarm that only rows
    which were late by design have raised, it is the time of the last of those.

    `run` identifies the function's last known process, and `restarted` is true from a restart until a start call
    succeeds. A repeat reuses the row, because a second row means that the alarm has ended. It renews `made_at` and
    `expires_at`, and sets `repeating` until it has finished, because a merged `finished_at` cannot become null again.

    An end call is `held` while another alarm of its target is open, and is released as a repeat is queued. It is `owed`
    if it follows another end call, whose success does not undo its start. A start call is `outdated` from the end of a
    newer alarm with other arguments until it succeeds again.
    """

    call: int
    alarm: int
    rule: str
    receiver: str
    event: str
    device: str
    function: str
    arguments: str | None
    outcome: str = "waiting"
    detail: str = ""
    status: int = 0
    attempts: int = 0
    trace: str = ""
    alarm_device: str
    reading: str
    measured_at: datetime | None
    made_at: datetime
    expires_at: datetime
    finished_at: datetime | None = None
    run: str = ""
    restarted: bool = False
    repeating: bool = False
    repeats: int = 0
    held: bool = False
    owed: bool = False
    outdated: bool = False

    @property
    def is_finished(self) -> bool:
        """True if no attempt is running or waiting."""
        return self.finished_at is not None and not self.repeating

    @property
    def target(self) -> CallTarget:
        """The device and the function."""
        return self.device, self.function

    @property
    def lifetime(self) -> timedelta:
        """The receiver's `expires` at the time when the call was made."""
        return self.expires_at - self.made_at

    @property
    def may_have_run(self) -> bool:
        """True unless it is certain that the function has not run for this call."""
        return self.outcome in ("done", "failed", "unknown")


def load_relevant_calls(
    snapshot: InternalSnapshot, finished_after: datetime
) -> tuple[list[CallRecord], list[CallRecord]]:
    """Return the calls that affect later decisions, in order, and the start calls that have no end call yet.

    The former are the unfinished, held and recent ones, the last one, and each target's last that changed its state.
    """
    if CALLS not in snapshot.tables:
        return [], []

    rows = snapshot.query(_RELEVANT_SQL, [finished_after]).dicts()
    for row in rows:
        for name in _ADDED_COLUMNS:
            if row[name] is None:
                del row[name]

    records = msgspec.convert(rows, prepare_type(list[CallRecord]))
    return records, [record for record, row in zip(records, rows, strict=True) if row["has_no_end"]]


def build_call_rows(records: Iterable[CallRecord], changed_at: datetime) -> pa.Table:
    """Return the partial rows that store `records`."""
    rows = [{**msgspec.structs.asdict(record), "changed_at": changed_at} for record in records]
    return pa.Table.from_pylist(rows, _SCHEMA)
