"""Queue the gateway calls for a device, pass each to its function when that is free, and publish the outcome.

Guarantees: a call is passed to a function at most once, and only in the session that it was addressed to. A call whose
deadline passes in the queue is not run. If the function's process ends during a call, the outcome is `unknown`.

Limits: the queue holds WAITING_MAX calls and WAITING_BYTES_MAX bytes. A call's id is remembered until shortly after its
deadline.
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

WAITING_MAX = 128
WAITING_BYTES_MAX = 8 * MIB
_UNREAD_MAX = 2048

log = logging.getLogger("edgewater.calls")


class CallTarget(NamedTuple):
    """A running function.

    `process` changes with each restart, `at_once` is its concurrency, and `give` sends a call.
    """

    process: int
    at_once: int
    give: Callable[[Call], None]


class CallDispatcher:
    """Dispatches one device's calls. `enqueue_message()` is thread-safe; call everything else from one thread."""

    def __init__(self, device: str, weight: float, publish: Callable[[str, bytes], object]) -> None:
        self._device = device
        self._weight = weight
        self._publish = publish
        self._session = secrets.token_hex(8)
        self._inbox: deque[bytes] = deque(maxlen=_UNREAD_MAX)
        self._queued_calls: list[Call] = []
        self._running_calls: dict[str, tuple[Call, int]] = {}
        self._seen_ids: set[str] = set()
        self._id_expiry_heap: list[tuple[float, str]] = []

    def get_topic_filters(self, functions: Iterable[str]) -> tuple[str, ...]:
        """Return the topics on which this device's calls and the probes for `functions` arrive."""
        return (
            call_messages.CALL_TOPIC_PREFIX + self._device,
            *(call_messages.DISCOVERY_TOPIC_PREFIX + name for name in sorted(functions)),
        )

    def enqueue_message(self, topic: str, payload: bytes) -> bool:
        """Queue the message for `dispatch()` if it is a call or a probe, and return whether it was."""
        is_call_topic = topic == call_messages.CALL_TOPIC_PREFIX + self._device or topic.startswith(
            call_messages.DISCOVERY_TOPIC_PREFIX
        )
        if is_call_topic:
            self._inbox.append(payload)
        return is_call_topic

    @property
    def busy(self) -> bool:
        """Whether `dispatch()` may have work to do."""
        return bool(self._inbox or self._queued_calls or self._running_calls)

    @property
    def time_to_next_deadline_s(self) -> float:
        """The time until the first queued call expires."""
        return (
            min((call.deadline_s for call in self._queued_calls), default=float("inf")) - call_messages.device_clock_s()
        )

    def dispatch(self, targets: Mapping[str, CallTarget]) -> None:
        """Read new messages, fail the calls that expired or lost their process, and start those that can run."""
        while self._inbox:
            self._handle_message(self._inbox.popleft(), targets)
        for call, process in list(self._running_calls.values()):
            if call.function not in targets or targets[call.function].process != process:
                self.on_reply(
                    call_messages.error_reply(call.id, "unknown", 502, "the function's process ended during the call")
                )
        running = Counter(call.function for call, _ in self._running_calls.values())
        queued, self._queued_calls = self._queued_calls, []
        for call in queued:
            function = targets.get(call.function)
            if expired_reply := call_messages.reply_if_expired(call):
                self._send_to_gateway(call.gateway, expired_reply)
            elif function is None or not function.at_once:
                self._reject(call, 503, f"{call.function} does not run on {self._device} now")
            elif running[call.function] < function.at_once:
                running[call.function] += 1
                self._running_calls[call.id] = call, function.process
                function.give(call)
            else:
                self._queued_calls.append(call)

    def on_reply(self, reply: Reply) -> None:
        """Publish a function's reply, unless the call has already been given up."""
        if running_call := self._running_calls.pop(reply.id, None):
            self._send_to_gateway(running_call[0].gateway, call_messages.enforce_reply_limits(reply))

    def _handle_message(self, payload: bytes, targets: Mapping[str, CallTarget]) -> None:
        try:
            message = call_messages.decode(payload)
        except DecodeError as error:
            log.warning("%s", error)
            return
        now_s = call_messages.device_clock_s()
        while self._id_expiry_heap and self._id_expiry_heap[0][0] < now_s:
            self._seen_ids.discard(heapq.heappop(self._id_expiry_heap)[1])
        if isinstance(message, Probe):
            names = [name for name, function in targets.items() if function.at_once]
            runs = [targets[name].process for name in names]
            offer = Offer(message.asked_s, self._session, now_s, self._weight, names, runs)
            self._send_to_gateway(message.gateway, offer)
        # Calls for another session are ignored without a reply, because a clone of this device may be running them.
        elif isinstance(message, Call) and message.session == self._session and message.id not in self._seen_ids:
            self._seen_ids.add(message.id)
            # The gateway waits a little past the deadline, and must not be told "not run" because of a duplicate.
            heapq.heappush(
                self._id_expiry_heap, (min(now_s + call_messages.TIMEOUT_MAX_S, message.deadline_s) + 5, message.id)
            )
            if (
                len(self._queued_calls) >= WAITING_MAX
                or sum(len(queued_call.body) for queued_call in self._queued_calls) >= WAITING_BYTES_MAX
            ):
                self._reject(message, 429, f"{WAITING_MAX} calls or {WAITING_BYTES_MAX} bytes wait on {self._device}")
            else:
                self._queued_calls.append(message)

    def _reject(self, call: Call, status: int, reason: str) -> None:
        self._send_to_gateway(call.gateway, call_messages.error_reply(call.id, "refused", status, reason))

    def _send_to_gateway(self, gateway: str, message: Offer | Reply) -> None:
        self._publish(f"{call_messages.REPLY_TOPIC_PREFIX}{gateway}/{self._device}", call_messages.encode(message))
