"""Return memory to the system after a burst. glibc would keep what the packets of all waiting publishers once took."""

import ctypes

from edgewater.limits import MIB

_BURST_BYTES = MIB


class HeapTrimmer:
    def __init__(self) -> None:
        self._malloc_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)  # Only glibc has it.
        self._bytes_at_tick = 0
        self._peak_bytes = 0

    def tick(self, received_bytes: int) -> None:
        """Trim once the traffic has fallen to a tenth of a burst. Call this each second, with the broker's total."""
        recent_bytes = received_bytes - self._bytes_at_tick
        self._bytes_at_tick = received_bytes
        self._peak_bytes = max(self._peak_bytes, recent_bytes)

        if self._peak_bytes >= max(_BURST_BYTES, 10 * recent_bytes) and self._malloc_trim is not None:
            self._peak_bytes = 0
            self._malloc_trim(0)
