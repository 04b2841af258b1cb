"""Report how far the lake is complete for each device, and which data is missing.

Deduplication accepts a device's batches in sequence and without gaps. So within one producer session (an `epoch`: one
opening of the spool, per priority), every batch up to the acknowledged seq is in the lake: as rows, as a dead letter,
or as a gap with its reason in the table `skipped`. `complete_until` is the time of the device's newest reading in the
lake. All rows that the device accepted before it in the same session are in the lake, except for those gaps. The
backlog on the device is not known here; `edgewater status` shows it.

A child's rows travel in its gateway's batches, so it has the gateway's epochs and gaps. A gap may have held rows of any
of the gateway's children.

This module reads one snapshot and the default job's state, and changes nothing.

Limits: the newest reading comes from the partial rows of `readings_1m`, so all readings are scanned only while that is
a view. The receive time comes from the newest `FILES_READ_MAX` files of `readings`; for a device that is not in them,
only an upper bound is known. For devices without readings, both times come from as many files in each of
`TABLES_READ_MAX` other tables. The newest `GAPS_MAX` gaps are listed.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import datetime
from operator import attrgetter
from typing import Any

from edgewater.limits import TIME_US_MAX, TIME_US_MIN
from edgewater.protocol.dedup import EpochState, PartitionDedup
from edgewater.protocol.names import epoch_created_s, get_gateway
from lake.commits import Commits
from lake.devices.last_seen import find_start_of_future, query_seen_times
from lake.query.engine import run_query
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.future_rows import SEEN_AT_SQL
from lake.tables.schema import BUILTIN_TABLES

DEFAULT_JOB = "readings"
FILES_READ_MAX = 64
GAPS_MAX = 100
TABLES_READ_MAX = 20
_RAW_STREAM_COLUMNS = {
    "ts": "timestamp",
    "device": "string",
    "received_at": "timestamp",
    "unset_clock": "string",
}.items()
"""The columns of every table that stores a stream as devices sent it."""


@dataclass(frozen=True, slots=True)
class EpochStatus:
    """One producer session: its creation time by the device's clock, its last seq without a gap, and whether it is
    closed.
    """

    epoch: int
    created_s: int
    acknowledged: int
    closed: bool


@dataclass(slots=True)
class DeviceStatus:
    """The lake's information about one device. Times are in UTC, or None if unknown."""

    device: str
    complete_until: datetime | None = None
    received_at: datetime | None = None
    received_before: datetime | None = None
    """An upper bound for `received_at`, if that is unknown."""
    epochs: list[EpochStatus] = field(default_factory=list)
    batches: int = 0
    missing_rows: dict[str, int] = field(default_factory=dict)
    """The number of missing rows by reason. Gaps of unknown size count as 0."""
    dead_letters: int = 0


@dataclass(frozen=True, slots=True)
class LakeStatus:
    """The status of a lake. `transaction` is the last commit, and `waiting` is the number of unpublished commits."""

    location: str
    transaction: int
    transaction_at_us: int | None
    published: int
    waiting: int
    devices: list[DeviceStatus]
    gaps: list[dict[str, Any]]
    gaps_total: int
    has_unknown_gaps: bool = False
    """Whether a gap may have held rows of any device (see `unknown_gaps.py`)."""


def read_lake_status(commits: Commits) -> LakeStatus:
    """Return the lake's status. Raise StopError or DecodeError if the default job's state cannot be read."""
    progress = commits.progress()
    snapshot = commits.snapshot()
    states = (commits.read_position(job, partition).state for job, partition in progress.chains if job == DEFAULT_JOB)

    devices = _DeviceStatuses()
    _add_epochs(states, devices)
    _add_newest_times(snapshot, devices)
    _add_receive_times(snapshot, devices)
    _add_losses(snapshot, devices)
    _copy_sessions_to_children(devices)

    gaps = f"SELECT * FROM skipped ORDER BY received_at DESC, device, epoch, seq_first DESC LIMIT {GAPS_MAX}"  # noqa: S608
    (total,) = _query_rows(snapshot, "SELECT count(*) AS gaps, count(device) AS of_devices FROM skipped")
    return LakeStatus(
        commits.location,
        progress.transaction,
        progress.transaction_at_us,
        progress.published,
        progress.waiting,
        [device for name, device in sorted(devices.items()) if name],
        _query_rows(snapshot, gaps),
        total["gaps"],
        has_unknown_gaps=total["gaps"] > total["of_devices"],
    )


class _DeviceStatuses(dict[str, DeviceStatus]):
    """Statuses by device name, created on first access. Rows without a device are counted under an empty name."""

    def __missing__(self, name: str) -> DeviceStatus:
        self[name] = DeviceStatus(name or "")
        return self[name]


def _build_newest_time_sql(column: str) -> str:
    """Return SQL for the latest valid time in `column`. Nanoseconds sent as microseconds would give the year 50,000."""
    return f"max({column}) FILTER (epoch_us({column}) BETWEEN {TIME_US_MIN} AND {TIME_US_MAX}) AS newest"


def _query_rows(snapshot: InternalSnapshot, sql: str) -> list[dict[str, Any]]:
    # Replace null device names with empty strings, so that they can be sorted.
    return [
        {key: value if key != "device" else value or "" for key, value in row.items()}
        for row in snapshot.query(sql).dicts()
    ]


def _add_epochs(states: Iterable[bytes], devices: _DeviceStatuses) -> None:
    # After a move to a log with other partitions, a session is also in the state of its former partition.
    sessions: dict[tuple[str, int], EpochState] = {}
    for state in filter(None, states):
        for key, session in PartitionDedup.from_bytes(state).epochs().items():
            sessions[key] = max(session, sessions.get(key, session), key=attrgetter("acknowledged", "closed_at_ms"))

    for (name, epoch), session in sorted(sessions.items()):
        closed = session.closed_at_ms > 0
        devices[name].epochs.append(EpochStatus(epoch, epoch_created_s(epoch), session.acknowledged, closed))
        devices[name].batches += session.acknowledged


def _add_newest_times(snapshot: InternalSnapshot, devices: _DeviceStatuses) -> None:
    newest = f"SELECT device, {_build_newest_time_sql('last_ts')} FROM readings_1m_partials GROUP BY device"  # noqa: S608 - constants
    for row in _query_rows(snapshot, newest):
        devices[row["device"]].complete_until = row["newest"]

    # A row that is dated in the future counts at its arrival.
    if (future := find_start_of_future(snapshot, "readings")) is not None:
        early = [name for name, device in devices.items() if device.complete_until and device.complete_until > future]
        for name, seen_at in query_seen_times(snapshot, early).items():
            devices[name].complete_until = seen_at


def _add_losses(snapshot: InternalSnapshot, devices: _DeviceStatuses) -> None:
    sums = "SELECT device, coalesce(reason, '') AS reason, sum(rows) AS rows FROM skipped GROUP BY ALL ORDER BY ALL"
    for row in _query_rows(snapshot, sums):
        devices[row["device"]].missing_rows[row["reason"]] = int(row["rows"] or 0)

    for row in _query_rows(snapshot, "SELECT device, count(*) AS letters FROM dead_letters GROUP BY device"):
        devices[row["device"]].dead_letters = row["letters"]


def _copy_sessions_to_children(devices: _DeviceStatuses) -> None:
    """Give each child the sessions and gaps of its gateway, in whose batches its rows travel."""
    for name, child in devices.items():
        if (gateway_name := get_gateway(name)) and (gateway := devices.get(gateway_name)):
            child.epochs = gateway.epochs
            child.batches = gateway.batches
            child.missing_rows = gateway.missing_rows


def _add_receive_times(snapshot: InternalSnapshot, devices: _DeviceStatuses) -> None:
    """Set when each device's newest rows were received, from the most recently received files."""
    relation, before = snapshot.relation_of_newest_files("readings", "received_at", FILES_READ_MAX)
    sql = "SELECT device, max(received_at) AS received FROM readings GROUP BY device"
    for row in run_query([relation], sql).dicts():
        devices[row["device"] or ""].received_at = row["received"]
    _add_times_from_other_streams(snapshot, devices)
    for device in devices.values():
        if device.received_at is None:
            device.received_before = before


def _add_times_from_other_streams(snapshot: InternalSnapshot, devices: _DeviceStatuses) -> None:
    """Set both times for devices that send no readings, from the newest files of their other streams' tables."""
    senders = {name for name, device in devices.items() if device.batches}
    with_readings = {name for name, device in devices.items() if device.complete_until is not None}
    tables = [name for name in snapshot.tables if name not in BUILTIN_TABLES or name == "readings_text"]

    # A child that has no readings is unknown so far, and any sender may have one.
    for table in tables[:TABLES_READ_MAX]:
        types = {column.name: column.type for column in snapshot.columns(table)}
        if not senders or not types.items() >= _RAW_STREAM_COLUMNS:
            continue

        relation, _ = snapshot.relation_of_newest_files(table, "received_at", FILES_READ_MAX)
        times = f"max(received_at) AS received, {_build_newest_time_sql(SEEN_AT_SQL)}"
        sql = f'SELECT device, {times} FROM "{table}" WHERE unset_clock IS NULL GROUP BY device'  # noqa: S608 - checked
        for row in run_query([relation], sql).dicts():
            name = row["device"] or ""
            if name not in with_readings and (get_gateway(name) or name) in senders:
                device = devices[name]
                device.received_at = _latest_of(device.received_at, row["received"])
                device.complete_until = _latest_of(device.complete_until, row["newest"])


def _latest_of(first: datetime | None, second: datetime | None) -> datetime | None:
    return max(filter(None, (first, second)), default=None)
