"""Count the dead letters in the lake for the default worker's status, from which readers derive the warnings.

Guarantees: the table is read only after it has changed, and for at most a tenth of the time.

Limits: ages are rounded down to whole hours. Only the NOTICES_MAX jobs and mappings with the newest letters are listed.
"""

import logging
from dataclasses import dataclass

from edgewater.protocol.streams import DEAD_LETTERS
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.status.dead_letters import RECENT_DAYS, DeadLetterCounts, DeadLetterGroup
from edgewater.status.notices import NOTICES_MAX
from edgewater.status.periodic import PeriodicCheck
from edgewater.system.pacing import compute_period_s
from lake.commits import Commits
from lake.dead_letters.search import MAPPING_SQL, summarize_reason
from lake.snapshots.internal_snapshot import InternalSnapshot

_log = logging.getLogger("edgewater.worker")

_FOLDER_INTERVAL_S = 2.0
_STORE_INTERVAL_S = 5.0
_HOUR_US = 3_600_000_000
_RECENT_HOURS = 24 * RECENT_DAYS
_REASON_CHARACTERS_MAX = 200

# All old letters share one hour, and so do those without a time, which `greatest` skips.
_COUNT_SQL = f"""
    WITH letters AS (
        SELECT *, CASE WHEN job IS NULL THEN {MAPPING_SQL} END AS mapping,
            least(greatest(epoch_us(received_at) // {_HOUR_US}, $old_hour), $this_hour) AS hour
        FROM {DEAD_LETTERS}
    )
    SELECT job, mapping, histogram(hour) AS counts_by_hour,
        count(*) FILTER (topic = $log_topic AND "offset" IS NOT NULL) > 0 AS has_batches,
        count(device) > 0 AS has_devices,
        arg_max(reason, received_at) AS reason
    FROM letters
    GROUP BY job, mapping
    ORDER BY max(received_at) DESC NULLS LAST, job, mapping
    LIMIT {NOTICES_MAX}
"""  # noqa: S608 - constants


@dataclass(frozen=True, slots=True)
class _Tally:
    """The letters of one job, of one mapping, or of neither. Counts by the hour let them age without a new query."""

    job_id: str | None
    mapping: str | None
    counts_by_hour: dict[int, int]
    has_batches: bool
    has_devices: bool
    reason: str

    def describe(self, job_names: dict[str, str], this_hour: int) -> DeadLetterGroup:
        recent = sum(count for hour, count in self.counts_by_hour.items() if hour >= this_hour - _RECENT_HOURS)
        return DeadLetterGroup(
            job=job_names.get(self.job_id, self.job_id) if self.job_id else "",
            mapping=self.mapping or "",
            recent=recent,
            older=sum(self.counts_by_hour.values()) - recent,
            has_batches=self.has_batches,
            has_devices=self.has_devices,
            reason=self.reason,
        )


class DeadLetterCounter(PeriodicCheck):
    """A thread that updates `counts`, which is None until the lake has been read."""

    def __init__(self, lake: Commits) -> None:
        self.counts: DeadLetterCounts | None = None
        self._lake = lake
        self._is_folder = "://" not in lake.location
        self._tallies: list[_Tally] = []
        self._counted_state: object = None
        self._counted_transaction = 0
        self._due_s = 0.0
        super().__init__("count the dead letters", _FOLDER_INTERVAL_S if self._is_folder else _STORE_INTERVAL_S, _log)

    def _check_once(self) -> None:
        # In an object store, reading the uncommitted rows would cost requests.
        snapshot = self._lake.snapshot(held=self._is_folder, merged=False)
        this_hour = self._lake.clock.time_us() // _HOUR_US
        self._count_if_due(snapshot, this_hour)

        job_names = {entry.job: entry.job_name for entry in snapshot.catalog}
        groups = [tally.describe(job_names, this_hour) for tally in self._tallies]
        self.counts = DeadLetterCounts(transaction=self._counted_transaction, groups=groups)

    def _count_if_due(self, snapshot: InternalSnapshot, this_hour: int) -> None:
        state = snapshot.versions.get(DEAD_LETTERS), snapshot.list_uncommitted_files(DEAD_LETTERS)
        started_s = self._lake.clock.monotonic_s()
        if state == self._counted_state or started_s < self._due_s:
            return

        try:
            self._tallies = _read_tallies(snapshot, this_hour)
        finally:
            self._due_s = started_s + compute_period_s(self._lake.clock.monotonic_s() - started_s)
        self._counted_state = state
        self._counted_transaction = snapshot.transaction


def _read_tallies(snapshot: InternalSnapshot, this_hour: int) -> list[_Tally]:
    if DEAD_LETTERS not in snapshot.tables or not snapshot.rows(DEAD_LETTERS):
        return []

    parameters = {"old_hour": this_hour - _RECENT_HOURS - 1, "this_hour": this_hour, "log_topic": LOG_BATCHES}
    return [
        _Tally(
            job_id=row["job"],
            mapping=row["mapping"],
            counts_by_hour=dict(row["counts_by_hour"]),
            has_batches=row["has_batches"],
            has_devices=row["has_devices"],
            reason=summarize_reason(row["reason"])[:_REASON_CHARACTERS_MAX],
        )
        for row in snapshot.query(_COUNT_SQL, parameters).arrow().to_pylist()
    ]
