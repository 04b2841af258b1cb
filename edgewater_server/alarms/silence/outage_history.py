"""Remember when the server, a mapping or a sender was out, across restarts. All times are steady times.

Limits: each has its last OUTAGES_MAX outages. Everything before the oldest one counts as a part of it, which can delay
an alarm but never raises one. A mapping or a sender is forgotten together with its devices.
"""

import math
from collections.abc import Collection

import msgspec

from edgewater.protocol.decoding_types import prepare_type
from stream_jobs.jobs.state_store import TOMBSTONE, StateEntries

from .deadlines import Outage

OUTAGES_MAX = 32


class OutageHistory:
    """The outages of one `kind` of thing, by name. Those that are at most `join_s` apart are kept as one."""

    def __init__(self, kind: str, stored: StateEntries, join_s: float = 0.0) -> None:
        self._prefix = f"{kind} "
        self._join_s = join_s
        decoder = msgspec.msgpack.Decoder(type=prepare_type(list[Outage]))
        self._outages: dict[str, list[Outage]] = {
            entry.removeprefix(self._prefix): decoder.decode(value) for entry, value in stored.items()
        }
        self._changed: set[str] = set()

    def __contains__(self, name: str) -> bool:
        return name in self._outages

    def get_last_end_s(self, name: str) -> float:
        return self._outages[name][-1].end_s if name in self._outages else -math.inf

    def is_out(self, name: str) -> bool:
        return self.get_last_end_s(name) == math.inf

    def list_after(self, name: str, since_s: float) -> list[Outage]:
        """Return the outages that had not ended at `since_s`."""
        if self.get_last_end_s(name) <= since_s:
            return []
        return [outage for outage in self._outages[name] if outage.end_s > since_s]

    def begin(self, name: str, start_s: float) -> None:
        """Begin an outage, unless one lasts already."""
        if not self.is_out(name):
            self._append(name, start_s, math.inf)

    def cancel(self, name: str) -> float:
        """Remove the current outage, and return its start."""
        self._changed.add(name)
        start_s = self._outages[name].pop().start_s
        if not self._outages[name]:
            del self._outages[name]
        return start_s

    def record(self, name: str, start_s: float, end_s: float) -> None:
        """End the current outage, or else add one that nobody has seen begin. Nothing changes if it is known."""
        if self.is_out(name):
            start_s = self.cancel(name)

        last_end_s = self.get_last_end_s(name)
        if end_s <= last_end_s:
            return
        if name in self._outages and min(start_s, end_s) <= last_end_s + self._join_s:
            start_s = self._outages[name].pop().start_s
        self._append(name, start_s, end_s)

    def _append(self, name: str, start_s: float, end_s: float) -> None:
        outages = self._outages.setdefault(name, [])
        outages.append(Outage(min(start_s, end_s), end_s))
        del outages[:-OUTAGES_MAX]
        outages[0] = Outage(-math.inf, outages[0].end_s)
        self._changed.add(name)

    def keep_only(self, names: Collection[str]) -> None:
        for name in [name for name in self._outages if name not in names]:
            del self._outages[name]
            self._changed.add(name)

    def take_changes(self) -> StateEntries:
        """Return the entries to store."""
        entries = {}
        for name in self._changed:
            outages = self._outages.get(name)
            entries[self._prefix + name] = msgspec.msgpack.encode(outages) if outages else TOMBSTONE
        self._changed.clear()
        return entries
