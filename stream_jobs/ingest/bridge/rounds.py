"""Decide whether a bridge works in rounds, instead of handling each message as it arrives. No I/O.

A wake-up and a request to the log cost far more than a small message. So while many devices are sending, the bridge
pauses between reads, and appends ten times a second. Rounds would slow down a device that waits for acknowledgements
to send more, so they are suspended while any device has a backlog. Only a short pause remains then, in a flood.

Limits: the pause and the longer linger together delay a message by at most 0.1 s more than the default `linger_s`.
"""

from edgewater.limits import KIB

READ_PAUSE_S = 0.03
"""Three reads fit into the longer linger of the producer, and the append follows soon after the last."""
FLOOD_PAUSE_S = 0.008
"""The pause between reads in a flood that has suspended the rounds. A longer read costs less for each message."""
FLOOD_SESSIONS = 200
"""A flood has appends of this many producer sessions in flight. They linger for much longer than the pause anyway."""
PERIOD_S = 1.0
FLEET_DEVICES = 32
"""Rounds start when this many devices are acknowledged in one period."""
BACKLOG_BATCHES = 32
"""A producer session has a backlog if it advances by this many batches in one period."""
BACKLOG_BYTES = 512 * KIB
"""This many bytes in flight also count as a backlog, because a few large batches fill a device's send window."""


class RoundSchedule:
    """Watches the traffic. A fleet or a backlog counts for the rest of its period, and for the next one."""

    def __init__(self) -> None:
        self._period_end_s = 0.0
        self._devices: set[str] = set()
        self._first_seqs: dict[tuple[str, int], int] = {}
        self._fleet_until_s = 0.0
        self._backlog_until_s = 0.0

    def record_acknowledgement(self, device: str, epoch: int, seq: int) -> None:
        self._devices.add(device)
        if len(self._devices) >= FLEET_DEVICES:
            self._fleet_until_s = self._period_end_s + PERIOD_S

        first_seq = self._first_seqs.setdefault((device, epoch), seq)
        if seq - first_seq >= BACKLOG_BATCHES:
            self._backlog_until_s = self._period_end_s + PERIOD_S

    def update(self, now_s: float, in_flight_bytes: int) -> bool:
        """Advance the time, and return True if the bridge should work in rounds."""
        if now_s >= self._period_end_s:
            self._period_end_s = now_s + PERIOD_S
            self._devices.clear()
            self._first_seqs.clear()

        if in_flight_bytes >= BACKLOG_BYTES:
            self._backlog_until_s = self._period_end_s + PERIOD_S
        return self._backlog_until_s <= now_s < self._fleet_until_s
