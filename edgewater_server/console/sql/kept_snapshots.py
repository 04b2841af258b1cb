"""Keep the snapshots of remote lakes, so that several requests can read the same one.

The caller passes the time, in seconds of any monotonic clock.

Guarantees: an id gives the same snapshot or an error, never a newer snapshot.

Limits: SNAPSHOTS_MAX snapshots are kept. To make room, the user who has most loses the one that would expire first.
"""

import secrets
import threading
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from edgewater.errors import RejectError

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

SNAPSHOTS_MAX = 64


@dataclass(frozen=True, slots=True)
class _Entry:
    snapshot: InternalSnapshot
    user: str
    expires_s: float


class KeptSnapshots:
    """Snapshots by their random ids. It is thread-safe."""

    def __init__(self) -> None:
        self._entries: dict[str, _Entry] = {}
        self._lock = threading.Lock()

    def keep(self, snapshot: InternalSnapshot, user: str, now_s: float, keep_s: float) -> str:
        """Keep `snapshot` for `keep_s`, and return its id."""
        snapshot_id = secrets.token_hex(16)
        with self._lock:
            entries = self._entries = {key: entry for key, entry in self._entries.items() if entry.expires_s > now_s}
            if len(entries) >= SNAPSHOTS_MAX:
                counts = Counter(entry.user for entry in entries.values())
                del entries[min(entries, key=lambda key: (-counts[entries[key].user], entries[key].expires_s))]
            entries[snapshot_id] = _Entry(snapshot, user, now_s + keep_s)
        return snapshot_id

    def get(self, snapshot_id: str, now_s: float) -> InternalSnapshot:
        """Return a snapshot. Raise RejectError if it is no longer kept."""
        with self._lock:
            entry = self._entries.get(snapshot_id)
        if entry is None or entry.expires_s <= now_s:
            raise RejectError(
                f"the snapshot has expired: the console keeps up to {SNAPSHOTS_MAX} snapshots for an hour, and none "
                "across a restart; call snapshot() or table() again"
            )
        return entry.snapshot

    def has_any(self, now_s: float) -> bool:
        """Return True if a snapshot has neither expired nor been released."""
        with self._lock:
            return any(entry.expires_s > now_s for entry in self._entries.values())

    def release(self, snapshot_ids: Iterable[str]) -> None:
        """Drop snapshots that their client no longer needs."""
        with self._lock:
            for snapshot_id in snapshot_ids:
                self._entries.pop(snapshot_id, None)
