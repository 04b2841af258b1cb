"""Takes a device's calls, hands each to its function when that is free, and says how it ended.

**Delivery**: a call is handed over at most once, and only in the session that it was made for. One that waits here
beyond its deadline is not run; one whose process ends is `unknown`. **Bounds**: WAITING_MAX calls and WAITING_BYTES_MAX
wait; an id is kept until its deadline.
"""

from __future__ import annotations

import heapq
import logging
import secrets
from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from edgewater.errors import DecodeError
from edgewater.limits import MIB
from edgewater.protocol import call_messages
from edgewater.protocol.call_messages import Call, Offer, Probe, Reply

__all__ = ["Desk", "Served"]

WAITING_MAX = 128
WAITING_BYTES_MAX = 8 * MIB
_UNREAD_MAX = 2048

log = logging.getLogger("edgewater.calls")


class Served(NamedTuple):
    """A function as it runs: `process` is another one after each start; it takes so many calls `at_once`."""

    process: int
    at_once: int
    give: Callable[[Call], None]


class Desk:
    """`take` from any thread, all else from one."""

    def __init__(self, device: str, weight: float, publish: Callable[[str, bytes], object]) -> None:
        self._device = device
        self._weight = weight
        self._publish = publish
        self._session = secrets.token_hex(8)
        self._unread: deque[bytes] = deque(maxlen=_UNREAD_MAX)
        self._waiting: list[Call] = []
        self._given: dict[str, tuple[Call, int]] = {}
        self._seen: set[str] = set()
        self._forget: list[tuple[float, str]] = []

    def filters(self, functions: Iterable[str]) -> tuple[str, ...]:
        """The topics to listen at."""
        return (call_messages.CALL + self._device, *(call_messages.WANTED + name for name in sorted(functions)))

    def take(self, topic: str, payload: bytes) -> bool:
        """Whether a message is ours; `turn` reads it."""
        ours = topic == call_messages.CALL + self._device or topic.startswith(call_messages.WANTED)
        if ours:
            self._unread.append(payload)
        return ours

    @property
    def busy(self) -> bool:
        """Whether `turn` may have something to do."""
        return bool(self._unread or self._waiting or self._given)

    @property
    def pause_s(self) -> float:
        """Until the time of a call that waits is over."""
        return min((call.deadline_s for call in self._waiting), default=float("inf")) - call_messages.device_clock_s()

    def turn(self, served: Mapping[str, Served]) -> None:
        """Answer and hand over what can be."""
        while self._unread:
            self._read(self._unread.popleft(), served)
        for call, process in list(self._given.values()):
            if call.function not in served or served[call.function].process != process:
                self.replied(
                    call_messages.failure(call.id, "unknown", 502, "the function's process ended during the call")
                )
        running = Counter(call.function for call, _ in self._given.values())
        waiting, self._waiting = self._waiting, []
        for call in waiting:
            function = served.get(call.function)
            if late := call_messages.too_late(call):
                self._say(call.gateway, late)
            elif function is None or not function.at_once:
                self._refuse(call, 503, f"{call.function} does not run on {self._device} now")
            elif running[call.function] < function.at_once:
                running[call.function] += 1
                self._given[call.id] = call, function.process
                function.give(call)
            else:
                self._waiting.append(call)

    def replied(self, reply: Reply) -> None:
        """A function has answered."""
        if given := self._given.pop(reply.id, None):
            self._say(given[0].gateway, call_messages.within_bounds(reply))

    def _read(self, payload: bytes, served: Mapping[str, Served]) -> None:
        try:
            message = call_messages.decode(payload)
        except DecodeError as error:
            log.warning("%s", error)
            return
        now_s = call_messages.device_clock_s()
        while self._forget and self._forget[0][0] < now_s:
            self._seen.discard(heapq.heappop(self._forget)[1])
        if isinstance(message, Probe):
            names = [name for name, function in served.items() if function.at_once]
            self._say(message.gateway, Offer(message.asked_s, self._session, now_s, self._weight, names))
        # Of another session nothing is known: that may be a clone of this device, which runs it.
        elif isinstance(message, Call) and message.session == self._session and message.id not in self._seen:
            self._seen.add(message.id)
            # Its gateway waits a little longer, and must not hear `not run` of a copy.
            heapq.heappush(self._forget, (min(now_s + call_messages.TIMEOUT_MAX_S, message.deadline_s) + 5, message.id))
            if len(self._waiting) >= WAITING_MAX or sum(len(one.body) for one in self._waiting) >= WAITING_BYTES_MAX:
                self._refuse(message, 429, f"{WAITING_MAX} calls or {WAITING_BYTES_MAX} bytes wait on {self._device}")
            else:
                self._waiting.append(message)

    def _refuse(self, call: Call, status: int, why: str) -> None:
        self._say(call.gateway, call_messages.failure(call.id, "refused", status, why))

    def _say(self, gateway: str, message: Offer | Reply) -> None:
        self._publish(f"{call_messages.ANSWER}{gateway}/{self._device}", call_messages.encode(message))
