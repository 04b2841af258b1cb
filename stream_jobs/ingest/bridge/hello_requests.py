"""Ask devices to send a hello, so that they need not wait for their stall timers.

A bridge asks when it is assigned their shard, and whenever it connects to a broker. A device that misses the request
sends a hello by itself later.

Limits: PER_TICK requests are sent at a time, so that the bridge can keep up with the resulting hellos. The device names
of only one shard are in memory at a time.
"""

from collections import deque
from collections.abc import Callable, Iterable

REQUESTS_PER_TICK = 200


class HelloRequests:
    """The shards whose devices have yet to be asked for a hello."""

    def __init__(self) -> None:
        self._shards: deque[int] = deque()
        self._devices: deque[str] = deque()
        self._shard = -1

    def __bool__(self) -> bool:
        """Return True if requests remain to be sent."""
        return bool(self._shards or self._devices)

    def add_shards(self, shards: Iterable[int]) -> None:
        """Queue these shards. A shard that is already queued is not added again."""
        self._shards.extend(sorted(set(shards).difference(self._shards)))

    def remove_shards(self, shards: Iterable[int]) -> None:
        """Drop shards that this bridge no longer serves."""
        removed = set(shards)
        self._shards = deque(shard for shard in self._shards if shard not in removed)
        if self._shard in removed:
            self._devices.clear()

    def send(self, devices_of: Callable[[int], Iterable[str]], send: Callable[[str], bool]) -> int:
        """Send up to REQUESTS_PER_TICK requests, stopping early if `send` returns False. Return the number sent."""
        sent = 0
        while sent < REQUESTS_PER_TICK:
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
