"""Remember the calls that have failed for good, and the end calls that were lost with their receiver."""

from datetime import datetime, timedelta

from edgewater.status.notices import Notice
from edgewater_server.alarms.definition.config import AlarmConfig

from .records import build_lost_end_notice, describe_call
from .table import REMOVED, CallRecord, CallTarget

FAILURES = ("failed", "unknown", "refused", "expired")
FAILURE_PERIOD = timedelta(hours=1)
"""A call that has failed for good is reported for this long, unless a later one for its target succeeds."""


class CallFailures:
    """The latest failure of each target."""

    def __init__(self) -> None:
        self._failures: dict[CallTarget, CallRecord] = {}
        self._lost_ends: dict[tuple[CallTarget, str], CallRecord] = {}
        """By target and receiver."""
        self.succeeded: set[str] = set()
        """The receivers whose latest attempt has succeeded."""

    def note(self, record: CallRecord, *, is_started: bool) -> None:
        """Note a call's outcome. `is_started` says whether a start call may have run on its target."""
        if record.outcome == "done":
            self.succeeded.add(record.receiver)
        elif record.outcome in (*FAILURES, "waiting"):
            self.succeeded.discard(record.receiver)

        if record.event == "end" and record.detail.endswith(REMOVED):
            if is_started:
                self._lost_ends[record.target, record.receiver] = record
        elif record.outcome == "done":
            self._lost_ends.pop((record.target, record.receiver), None)
            if not record.owed:  # Of several different ends, one does not make up for another.
                self._failures.pop(record.target, None)
        elif record.outcome in FAILURES and record.is_finished and not record.held:
            self._failures[record.target] = record

    def forget_old(self, rules: AlarmConfig, now: datetime) -> None:
        def is_recent(record: CallRecord) -> bool:
            return now - (record.finished_at or now) < FAILURE_PERIOD

        self._lost_ends = {key: record for key, record in self._lost_ends.items() if is_recent(record)}
        self._failures = {
            target: record
            for target, record in self._failures.items()
            if record.receiver in rules.calls and is_recent(record)
        }

    def describe(self) -> dict[str, str]:
        """Describe the latest failure of each receiver."""
        latest = {record.receiver: record for record in sorted(self._failures.values(), key=lambda item: item.call)}
        return {name: describe_call(record) for name, record in latest.items()}

    def list_notices(self) -> list[Notice]:
        return [build_lost_end_notice(record) for record in self._lost_ends.values()]
