"""Notice when retention deletes rows that an export has not read. Retention does not wait for exports. No I/O.

Limits: the watch compares times, so it cannot tell whether there were such rows. It misses a row that arrives late
and expires while the export has read all that had arrived by that row's time.
"""

import logging

import msgspec

from edgewater.protocol.decoding_types import prepare_type
from edgewater.status.notices import Notice
from edgewater_server.alarms.definition.config_types import ResultExport
from lake.planner.expired_rows import find_complete_from_s, format_local_time
from lake.planner.expiry_notes import list_inputs
from lake.snapshots.internal_snapshot import InternalSnapshot
from stream_jobs.jobs.state_store import StateEntries

_log = logging.getLogger("edgewater.alarms")

_NOTICE_S = 7 * 86_400


class _State(msgspec.Struct):
    """What outlasts a restart, in Unix seconds. A time of 0 is before all rows."""

    unsent_from_s: float = 0.0
    cutoff_s: int | None = None
    lost_from_s: float = 0.0
    lost_until_s: float = 0.0
    lost_at_s: float = 0.0
    """When the last loss was noticed."""


class ExpiryWatch:
    """Watches one export. `stored` has the entries that `encode_state()` returned before a restart."""

    def __init__(self, result: ResultExport, stored: StateEntries) -> None:
        self._result = result
        self._key = "export " + msgspec.json.encode([result.table, result.receiver, result.where]).decode()
        self._state = _State()
        if self._key in stored:
            self._state = msgspec.msgpack.decode(stored[self._key], type=prepare_type(_State))
        self.notices: list[Notice] = []

    @property
    def unsent_from_s(self) -> float:
        """The time before which all rows are sent. A restart has to read the later ones again."""
        return self._state.unsent_from_s

    @unsent_from_s.setter
    def unsent_from_s(self, at_s: float) -> None:
        self._state.unsent_from_s = at_s

    def check(self, snapshot: InternalSnapshot, unread_from_s: float, now_s: float) -> None:
        """Record a loss if retention has advanced beyond `unread_from_s` since the last check, and update `notices`."""
        state = self._state
        cutoff_s = max(find_complete_from_s(snapshot, table) for table in list_inputs(snapshot, self._result.table))
        has_advanced = state.cutoff_s is not None and cutoff_s > state.cutoff_s
        state.cutoff_s = cutoff_s

        if has_advanced and cutoff_s > unread_from_s:
            is_continued = now_s - state.lost_at_s < _NOTICE_S
            state.lost_from_s = min(state.lost_from_s, unread_from_s) if is_continued else unread_from_s
            state.lost_until_s = cutoff_s
            state.lost_at_s = now_s
            _log.warning("%s", self._describe_loss(snapshot))

        self.notices = []
        if now_s - state.lost_at_s < _NOTICE_S:
            name = f"{self._result.table} for {self._result.receiver}"
            self.notices = [Notice(level="warning", kind="retention", name=name, text=self._describe_loss(snapshot))]

    def _describe_loss(self, snapshot: InternalSnapshot) -> str:
        state = self._state
        until = format_local_time(snapshot, state.lost_until_s)
        period = f"before {until}"
        if state.lost_from_s > 0:
            period = f"from {format_local_time(snapshot, state.lost_from_s)} to {until}"
        return (
            f"[to.{self._result.receiver}] may lack rows of {self._result.table} {period}, because retention deleted "
            "them before they were exported; a longer retention period covers a longer outage"
        )

    def encode_state(self) -> tuple[str, bytes]:
        """Return the name and the value of the entry to store."""
        return self._key, msgspec.msgpack.encode(self._state)
