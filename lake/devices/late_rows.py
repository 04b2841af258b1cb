"""Count the rows that have arrived in a corrected period, and decide whether a repeat may correct them.

Compaction mixes corrected and late rows, and a row does not say which it is. But a row is certainly uncorrected if it
was received after all rows that the correction changed, or if it still has the name that the correction replaced.
Replayed dead letters keep their old `received_at`, and users' rows may have none. Only the count of rows reveals those.

Limits: rows that were deleted from the period hide as many of the latter from that count.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING

from edgewater.protocol.streams import READINGS, READINGS_TEXT
from edgewater.protocol.time_units import datetime_to_us
from edgewater.text.plurals import count_of
from lake.devices.corrections import CorrectionRecord

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

_PARTS_SQL = """SELECT unnest(from_json(?, '[{"id": "BIGINT", "device": "VARCHAR", "name": "VARCHAR",
    "start_us": "BIGINT", "end_us": "BIGINT", "mark_us": "BIGINT", "renames": "BOOLEAN"}]'), recursive := true)"""


@dataclass(frozen=True, slots=True)
class LateRows:
    """The rows in the period of `record`, without the parts that were corrected again later.

    Attributes:
        newer: The number of rows that are certainly uncorrected.
        last_received_at: The highest `received_at` of those.
        older: The number of the other rows.
        other_correction: A later correction of the period, or an earlier one that the newer rows have missed too.
    """

    record: CorrectionRecord
    newer: int
    last_received_at: datetime | None
    older: int
    other_correction: CorrectionRecord | None

    @property
    def unidentified(self) -> int:
        """The number of late rows that look like corrected ones."""
        return max(0, self.older - (self.record.row_count or 0))

    def describe_obstacle(self) -> str:
        """Return why a repeat cannot complete the correction, or "" if it can."""
        if self.unidentified:
            return f"{count_of(self.unidentified, 'late row')} cannot be told from the corrected ones by received_at"
        if self.other_correction is not None:
            return f"rows of this period were also {self.other_correction.correction.describe()}"
        return ""


def count_late_rows(
    snapshot: InternalSnapshot, records: Sequence[CorrectionRecord], history: Mapping[str, Sequence[CorrectionRecord]]
) -> list[LateRows]:
    """Count the rows of those `records` whose periods have any. `history` is the result of `read_records()`."""
    parts = [
        (index, record, period_us)
        for index, record in enumerate(records)
        if record.row_count is not None
        for period_us in _subtract_periods(record, _list_later(record, history[record.device]))
    ]
    if not parts:
        return []

    devices = [record.device for _, record, _ in parts]
    start_us = min(start_us for _, _, (start_us, _) in parts)
    end_us = max(end_us for _, _, (_, end_us) in parts)
    where = f"device BETWEEN ? AND ? AND ts >= make_timestamptz({start_us}) AND ts < make_timestamptz({end_us})"
    sql = f"""SELECT id, count(*) FILTER (is_newer) AS newer, count(*) FILTER (NOT is_newer) AS older,
            min(ts_us) FILTER (is_newer) AS first_us, max(ts_us) FILTER (is_newer) AS last_us,
            max(received_at) FILTER (is_newer) AS last_received_at
        FROM (SELECT id, epoch_us(ts) AS ts_us, received_at,
                renames OR coalesce(epoch_us(received_at) > mark_us, false) AS is_newer
            FROM (SELECT device, name, ts, received_at, true AS is_number FROM {READINGS} WHERE {where}
                UNION ALL SELECT device, name, ts, received_at, false FROM {READINGS_TEXT} WHERE {where})
            JOIN ({_PARTS_SQL}) USING (device, name)
            WHERE epoch_us(ts) >= start_us AND epoch_us(ts) < end_us AND (is_number OR renames))
        GROUP BY id ORDER BY id"""  # noqa: S608 - numbers and constants
    parameters = [*[min(devices), max(devices)] * 2, json.dumps([_encode_part(*part) for part in parts])]

    counts = []
    for row in snapshot.query(sql, parameters, timezone="UTC").dicts():
        record = records[row["id"]]
        others = _list_later(record, history[record.device])
        if row["newer"]:
            others += _list_missed(record, history[record.device], (row["first_us"], row["last_us"] + 1))
        counts.append(LateRows(record, row["newer"], row["last_received_at"], row["older"], next(iter(others), None)))
    return counts


def _encode_part(index: int, record: CorrectionRecord, period_us: tuple[int, int]) -> dict[str, object]:
    return {
        "id": index,
        "device": record.device,
        "name": record.name,
        "start_us": period_us[0],
        "end_us": period_us[1],
        "mark_us": None if record.last_received_at is None else datetime_to_us(record.last_received_at),
        "renames": record.correction.new_name is not None,
    }


def _list_later(record: CorrectionRecord, history: Sequence[CorrectionRecord]) -> list[CorrectionRecord]:
    later = history[history.index(record) + 1 :]
    return [other for other in later if other.concerns(record.name, record.period_us)]


def _list_missed(
    record: CorrectionRecord, history: Sequence[CorrectionRecord], period_us: tuple[int, int]
) -> list[CorrectionRecord]:
    """Return the earlier changes of values. If `record` has undone one, applying it alone would falsify late rows."""
    earlier = history[: history.index(record)]
    return [other for other in earlier if other.correction.changes_values and other.concerns(record.name, period_us)]


def _subtract_periods(record: CorrectionRecord, overlapping: Sequence[CorrectionRecord]) -> list[tuple[int, int]]:
    start_us, end_us = record.period_us
    parts = []
    for other_start_us, other_end_us in sorted(other.period_us for other in overlapping):
        if start_us < other_start_us:
            parts.append((start_us, other_start_us))
        start_us = max(start_us, other_end_us)

    if start_us < end_us:
        parts.append((start_us, end_us))
    return parts
