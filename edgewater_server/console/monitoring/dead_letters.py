"""Summarize dead letters for the jobs page, and show a single one with its payload.

Limits: all dead letters are counted, but only the newest SOURCES_MAX sources are listed, each with its newest
REASONS_MAX reasons. A payload is shortened as in `edgewater dead-letters show`.
"""

from typing import TypedDict

from lake.dead_letters.details import format_details
from lake.dead_letters.search import MAPPING_SQL, WITH_IDS_SQL, get_dead_letter, summarize_reason
from lake.snapshots.internal_snapshot import InternalSnapshot

SOURCES_MAX = 100
REASONS_MAX = 10

# Reasons that differ only in their numbers, such as a line or a value, belong together.
_GROUPS_SQL = rf"""
    WITH letters AS (
        SELECT id, received_at, device, job, reason,
            CASE WHEN job IS NOT NULL THEN nullif(regexp_extract(reason, '^step (\S+)(?:: | raised\n)', 1), '') END
                AS step,
            CASE WHEN job IS NULL THEN {MAPPING_SQL} END AS mapping,
            md5(regexp_replace(coalesce(reason, ''), '[0-9]+', '0', 'g')) AS reason_key
        FROM ({WITH_IDS_SQL})
    ), reasons AS (
        SELECT job, step, mapping, reason_key, count(*) AS letters, max(received_at) AS last,
            count(DISTINCT device) AS device_count, min(device) AS device,
            arg_max({{'id': id, 'reason': reason}}, (coalesce(epoch_us(received_at), 0), id)) AS newest
        FROM letters
        GROUP BY job, step, mapping, reason_key
    ), ranked AS (
        SELECT *, (sum(letters) OVER ())::BIGINT AS total, (sum(letters) OVER source)::BIGINT AS source_letters,
            max(last) OVER source AS source_last,
            row_number() OVER (source ORDER BY last DESC NULLS LAST, reason_key) AS place
        FROM reasons
        WINDOW source AS (PARTITION BY job, step, mapping)
    )
    SELECT * FROM ranked
    WHERE place <= {REASONS_MAX}
    QUALIFY dense_rank() OVER (ORDER BY source_last DESC NULLS LAST, job, step, mapping) <= {SOURCES_MAX}
    ORDER BY source_last DESC NULLS LAST, job, step, mapping, place
"""  # noqa: S608 - constants


class ReasonGroup(TypedDict):
    """The dead letters of one source that have the same reason. `device` is one of their devices."""

    key: str
    reason: str
    newest: str
    last: float | None
    count: int
    device_count: int
    device: str | None


class DeadLetterSource(TypedDict):
    """The dead letters of a job's step, of the rest of a job, of a mapping, or of none of these."""

    job: str | None
    step: str | None
    mapping: str | None
    count: int
    groups: list[ReasonGroup]


class DeadLetterSummary(TypedDict):
    """The sources, newest first, and the number of all dead letters."""

    sources: list[DeadLetterSource]
    count: int


def summarize_dead_letters(snapshot: InternalSnapshot) -> DeadLetterSummary:
    """Count the dead letters of each source, and of each of its reasons."""
    rows = snapshot.query(_GROUPS_SQL).dicts() if "dead_letters" in snapshot.tables else []
    job_names = {entry.job: entry.job_name for entry in snapshot.catalog}

    sources: list[DeadLetterSource] = []
    for row in rows:
        if row["place"] == 1:
            job = job_names.get(row["job"], row["job"])
            sources.append(
                DeadLetterSource(
                    job=job, step=row["step"], mapping=row["mapping"], count=row["source_letters"], groups=[]
                )
            )
        sources[-1]["groups"].append(
            ReasonGroup(
                key=row["reason_key"],
                reason=summarize_reason(row["newest"]["reason"]),
                newest=row["newest"]["id"],
                last=None if row["last"] is None else row["last"].timestamp(),
                count=row["letters"],
                device_count=row["device_count"],
                device=row["device"],
            )
        )
    return {"sources": sources, "count": rows[0]["total"] if rows else 0}


def format_dead_letter(snapshot: InternalSnapshot, identifier: str) -> str:
    """Return a dead letter's origin, time, reason and payload. Raise RejectError if the id does not exist."""
    return "\n".join(format_details(get_dead_letter(snapshot, identifier)))
