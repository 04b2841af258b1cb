"""Read the stack's status about once a second, and work out from it how far the workers have written."""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta

from edgewater.system.clock import Clock
from edgewater.system.pacing import compute_period_s
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import RuleKind
from edgewater_server.alarms.silence.ingest_status import IngestStatus, StatusSource, list_disconnected_services

INTERVAL_S = 1.0


class StatusPoller:
    """Paces the reads of the stack's status, and with them the rules that depend on it."""

    def __init__(self, read_status: StatusSource, clock: Clock) -> None:
        self._read_status = read_status
        self._clock = clock
        self._due_s = 0.0
        self._catch_up_target: tuple[datetime, dict[int, float]] | None = None

    def read_if_due(self, rules: AlarmConfig) -> IngestStatus | None:
        """Return the status, or None if it is not due. It lists the devices only if `rules` need them."""
        if self._clock.monotonic_s() < self._due_s:
            return None

        needs_devices = any(
            rule.kind in (RuleKind.NO_DATA, RuleKind.PROBLEM) or rule.change or rule.table
            for rule in rules.alarms.values()
        )
        needs_devices |= bool(rules.probe_rules)
        needs_devices |= any(control.has_pattern for control in rules.controls.values())
        return self._read_status(needs_devices or rules.home_assistant is not None)

    @contextmanager
    def pace(self) -> Iterator[None]:
        """Time the evaluation of a status, and schedule the next read. A slow evaluation gets a longer pause."""
        started_s = self._clock.monotonic_s()
        yield
        period_s = compute_period_s(self._clock.monotonic_s() - started_s)
        self._due_s = started_s + INTERVAL_S * max(0.9, period_s)

    def note_clock_step(self) -> None:
        """Forget the sample of the log's end offsets, whose time no longer applies."""
        self._catch_up_target = None

    def find_committed_until(self, document: IngestStatus, now: datetime) -> datetime | None:
        """Return the time at which the log's end offsets were sampled, once the workers have reached those offsets.

        Return None while the workers are still behind, or a service is disconnected.
        """
        if list_disconnected_services(document):
            return None

        offsets: dict[int, float] = {}
        ends: dict[int, float] = {}
        for number, partition in document["partitions"].items():
            if partition["offset"] is None or partition["end"] is None:
                return None
            offsets[number] = partition["offset"]
            ends[number] = partition["end"]
        if not ends:
            return None  # No worker runs.

        sampled_at = now - timedelta(seconds=document.get("partitions_age_s", 0.0))
        at, target_ends = self._catch_up_target = self._catch_up_target or (sampled_at, ends)
        if any(offset < min(ends[number], target_ends.get(number, 0)) for number, offset in offsets.items()):
            return None
        self._catch_up_target = None
        return at
