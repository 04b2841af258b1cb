"""Devices of shards just taken up are invited to say hello, so that they need not wait for their stall timers.

**Delivery**: a hint. A device that misses it asks by itself. **Bounds**: PER_TICK at a time, so that the hellos that
follow come at a rate that is answered; the devices of one shard are held.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable

__all__ = ["PER_TICK", "Invitations"]

PER_TICK = 200


class Invitations:
    """Shards whose devices are still to be invited."""

    def __init__(self) -> None:
        self._shards: deque[int] = deque()
        self._devices: deque[str] = deque()
        self._shard = -1

    def add(self, shards: Iterable[int]) -> None:
        """Invite the devices of these shards, each once for each call."""
        self._shards.extend(sorted(set(shards).difference(self._shards)))

    def remove(self, shards: Iterable[int]) -> None:
        """They are not ours any more."""
        gone = set(shards)
        self._shards = deque(shard for shard in self._shards if shard not in gone)
        if self._shard in gone:
            self._devices.clear()

    def send(self, devices_of: Callable[[int], Iterable[str]], send: Callable[[str], bool]) -> int:
        """Invite the next ones, until `send` takes no more; how many."""
        sent = 0
        while sent < PER_TICK:
            while not self._devices:
                if not self._shards:
                    return sent
                self._shard = self._shards.popleft()
                self._devices.extend(devices_of(self._shard))
            if not send(self._devices[0]):
                return sent
            self._devices.popleft()
            sent += 1
        return sent
