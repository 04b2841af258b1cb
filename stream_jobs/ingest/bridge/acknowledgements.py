"""Collect acknowledgements for devices and send them together at each flush.

A bridge only acknowledges to devices whose hello it has received. The acknowledgement carries the nonce of the last
hello and goes through the broker that delivered that hello.

Guarantees: if an acknowledgement is lost, the device asks again when its stall timer expires.

Limits: nonces are stored for `devices_max` devices. Beyond that, the device with the oldest hello is evicted and has to
send a hello again. One message covers at most HELLO_EPOCHS_MAX producer sessions; the others follow in the next flush.
"""

from collections import OrderedDict
from collections.abc import Callable

from edgewater import limits
from edgewater.protocol.acknowledgements import Acknowledgement, make_acknowledgement


class AcknowledgementQueue:
    """The acknowledgements that are due to each device."""

    def __init__(self, devices_max: int, repeat_interval_s: float) -> None:
        self._devices_max = devices_max
        self._repeat_interval_s = repeat_interval_s
        self._nonces: OrderedDict[str, tuple[bytes, int]] = OrderedDict()
        self._pending: dict[str, dict[int, None]] = {}
        self._repeated_at_s: dict[str, float] = {}

    @property
    def device_count(self) -> int:
        """The number of devices whose nonce is stored."""
        return len(self._nonces)

    @property
    def pending_count(self) -> int:
        """The number of devices that have an acknowledgement pending."""
        return len(self._pending)

    def record_hello(self, device: str, nonce: bytes, source: int = 0) -> bool:
        """Store the nonce of the device's connection, and `source`, the index of the broker that it is connected to.

        Return True if another device was evicted for it.
        """
        self._nonces[device] = nonce, source
        self._nonces.move_to_end(device)
        if len(self._nonces) <= self._devices_max:
            return False

        evicted, _ = self._nonces.popitem(last=False)
        self._pending.pop(evicted, None)
        self._repeated_at_s.pop(evicted, None)
        return True

    def schedule_empty(self, device: str) -> None:
        """Schedule a reply to a hello that lists no session, so that the device knows a bridge is listening."""
        if device in self._nonces:
            self._pending.setdefault(device, {})

    def schedule(self, device: str, epoch: int) -> None:
        """Include the session's acknowledged seq in the next flush, provided that the device has sent a hello."""
        if device in self._nonces:
            self._pending.setdefault(device, {})[epoch] = None

    def schedule_repeat(self, device: str, epoch: int, now_s: float) -> None:
        """Call `schedule()`, but at most once per `repeat_interval_s` for each device."""
        last_s = self._repeated_at_s.get(device)
        if device in self._nonces and (last_s is None or now_s - last_s >= self._repeat_interval_s):
            self._repeated_at_s[device] = now_s
            self.schedule(device, epoch)

    def flush(
        self,
        acknowledged: Callable[[str, int], int | None],
        time_us: int,
        send: Callable[[str, int, Acknowledgement], bool],
    ) -> int:
        """Send the pending acknowledgements and return the number of messages sent.

        `acknowledged(device, epoch)` returns the current acknowledged seq, or None to leave the session out. Once
        `send` returns False for a broker, the remaining devices of that broker wait for the next flush.
        """
        sent = 0
        full_brokers: set[int] = set()
        for device in list(self._pending):
            nonce, source = self._nonces[device]
            if source in full_brokers:
                continue

            epochs = list(self._pending[device])[: limits.HELLO_EPOCHS_MAX]
            seqs = tuple((epoch, seq) for epoch in epochs if (seq := acknowledged(device, epoch)) is not None)
            should_send = bool(seqs) or not epochs  # See `schedule_empty()` for a reply without sessions.
            if should_send and not send(device, source, make_acknowledgement(nonce, seqs, time_us)):
                full_brokers.add(source)
                continue
            sent += should_send

            remaining = self._pending[device]
            for epoch in epochs:
                del remaining[epoch]
            if not remaining:
                del self._pending[device]
        return sent
