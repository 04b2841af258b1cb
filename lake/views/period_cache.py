"""Cache answers about a past period for as long as its rows stay the same, while newer rows keep arriving.

Each answer comes with the *needed* rows on which it depends: some devices and a time range, in some tables. Those rows
can change in three ways. The journal shows commits. Uncommitted rows are compared. Retention is in no journal, so its
cutoff is compared, and the files that still have needed rows from before it.

Guarantees: a cached answer equals a new one, and is a copy that the caller may change. Answers are not shared between
two handles of a lake, because a restored lake uses the numbers of transactions again.

Limits: a process keeps the ANSWERS_MAX answers that were used last, up to BYTES_MAX in total. The journal knows devices
and times, so a late row of any reading ends the answers about its device.
"""

import copy
import hashlib
import math
import sys
from collections.abc import Callable, Hashable
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.protocol.time_units import us_to_datetime
from lake.query.caches.bounded_cache import BoundedCache
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.transaction_log.invalidations import find_time_axis
from lake.transaction_log.regions import Span, intersect_regions

ANSWERS_MAX = 2000
BYTES_MAX = 32_000_000
_HOUR_S = 3600


class NeededRows(NamedTuple):
    """The rows of `devices` in `tables` from the Unix time `start_s` through `end_s`."""

    tables: tuple[str, ...]
    devices: tuple[str, ...]
    start_s: float
    end_s: float

    def to_span(self) -> Span:
        """Return the span in whole hours, because a rollup's row has the time at which its minute or hour starts."""
        start_s = math.floor(self.start_s / _HOUR_S) * _HOUR_S
        end_s = math.floor(self.end_s / _HOUR_S + 1) * _HOUR_S
        return Span(start_s * 1_000_000, end_s * 1_000_000, tuple(sorted(self.devices))).clamp()


class _Entry(NamedTuple):
    """An answer that was right after `transaction`."""

    answer: object
    size_bytes: int
    needed: NeededRows
    transaction: int
    fingerprint: bytes


_entries = BoundedCache[_Entry](ANSWERS_MAX, BYTES_MAX)


def query_if_period_changed[T](
    snapshot: InternalSnapshot, key: Hashable, needed: NeededRows, query: Callable[[], T]
) -> T:
    """Return the result of `query`, which must depend only on `key`, the snapshot's zone and the `needed` rows."""
    answer: T | None = find_answer(snapshot, (key, needed))
    if answer is None:
        answer = query()
        keep_answer(snapshot, (key, needed), needed, answer)
    return answer


def find_answer(snapshot: InternalSnapshot, key: Hashable) -> Any:
    """Return the answer that was kept under `key`, or None unless it is known to be right for `snapshot`."""
    entry = _entries.get(_qualify(snapshot, key))
    if entry is None or entry.transaction > snapshot.transaction:
        return None

    region = (entry.needed.to_span(),)
    for table in _list_sources(snapshot, entry.needed):
        if intersect_regions(region, snapshot.journal.find_changes(table, entry.transaction)):
            return None
    if entry.fingerprint != _take_fingerprint(snapshot, entry.needed):
        return None

    # The journal is precise only for recent transactions.
    _entries.put(_qualify(snapshot, key), entry._replace(transaction=snapshot.transaction), entry.size_bytes)
    return copy.deepcopy(entry.answer)


def keep_answer(snapshot: InternalSnapshot, key: Hashable, needed: NeededRows, answer: object) -> None:
    """Keep an answer from `snapshot`, for a caller that learns only from its query which rows were `needed`."""
    size_bytes = _measure_bytes((key, needed, answer))
    entry = _Entry(copy.deepcopy(answer), size_bytes, needed, snapshot.transaction, _take_fingerprint(snapshot, needed))
    _entries.put(_qualify(snapshot, key), entry, size_bytes)


def _measure_bytes(value: object) -> int:
    """Return the memory of nested containers. Shared items count each time, but not the names of fields."""
    size_bytes = sys.getsizeof(value)
    if isinstance(value, dict):
        size_bytes += sum(_measure_bytes(key) for key in value if not isinstance(key, str))
        size_bytes += sum(map(_measure_bytes, value.values()))
    elif isinstance(value, list | tuple | set | frozenset):
        size_bytes += sum(map(_measure_bytes, value))
    return size_bytes


def _qualify(snapshot: InternalSnapshot, key: Hashable) -> Hashable:
    return snapshot.history_id, snapshot.minutes_are_view, snapshot.timezone, key


def _list_sources(snapshot: InternalSnapshot, needed: NeededRows) -> list[str]:
    return sorted({snapshot.get_source(table) for table in needed.tables})


def _take_fingerprint(snapshot: InternalSnapshot, needed: NeededRows) -> bytes:
    """Return a digest of what the journal does not say about the needed rows."""
    span = needed.to_span()
    digest = hashlib.sha256()
    for table in _list_sources(snapshot, needed):
        time = find_time_axis(snapshot.columns(table)) if table in snapshot.tables else None
        expiry = _describe_expiry(snapshot, table, time, span)
        uncommitted = [] if time is None else _list_uncommitted(snapshot, table, time, span)
        digest.update(repr((table, expiry, uncommitted)).encode())
    return digest.digest()


def _describe_expiry(snapshot: InternalSnapshot, table: str, time: str | None, span: Span) -> object:
    """Return something that changes whenever retention can have deleted rows in `span`."""
    retention = snapshot.progress.read_retention(table)
    expired_until = min(retention.cutoff, span.end)
    if expired_until <= span.start or time is None:
        return retention.age_s

    # Rows from before the cutoff are deleted later, when most of their file has expired.
    conditions = [(time, ">=", us_to_datetime(span.start)), (time, "<", us_to_datetime(expired_until))]
    return retention.age_s, expired_until, snapshot.relation(table, conditions).files


def _list_uncommitted(snapshot: InternalSnapshot, table: str, time: str, span: Span) -> list[list[Any]]:
    """Return the columns of the uncommitted rows in `span`. Usually there are no such rows."""
    rows = snapshot.uncommitted_rows(table)
    if rows is None:
        return []

    times = rows[time].cast(pa.int64())
    is_in_range = pc.and_(pc.greater_equal(times, span.start), pc.less(times, span.end))
    rows = rows.filter(pc.and_(is_in_range, pc.is_in(rows["device"], pa.array(span.devices, pa.string()))))
    if not rows.num_rows:
        return []

    # Python cannot represent every timestamp.
    columns = [column.cast(pa.int64()) if pa.types.is_timestamp(column.type) else column for column in rows.columns]
    return [column.to_pylist() for column in columns]
