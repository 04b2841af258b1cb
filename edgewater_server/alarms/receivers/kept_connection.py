"""Keep a connection open between the attempts for one destination, which run in different threads."""

import threading
import time
from collections.abc import Callable
from typing import Any, NamedTuple

_IDLE_MAX_S = 300.0
"""After a long pause, a firewall may have dropped the connection, and Kafka may have forgotten the producer."""


class _Idle(NamedTuple):
    client: Any
    settings: object
    close: Callable[[Any], None]
    since_s: float


class KeptConnection:
    """Holds a client while no attempt uses it. The owner must call `close()`. It is thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._idle: _Idle | None = None
        self._is_closed = False

    def take(self, settings: object) -> Any:
        """Remove and return the client, or None if there is no recent one with these settings."""
        with self._lock:
            idle, self._idle = self._idle, None
        if idle is None:
            return None

        if idle.settings == settings and time.monotonic() - idle.since_s < _IDLE_MAX_S:
            return idle.client
        idle.close(idle.client)
        return None

    def keep(self, client: Any, settings: object, close: Callable[[Any], None]) -> None:
        """Hold a client that works, until it is taken or passed to `close`."""
        with self._lock:
            if not self._is_closed:
                self._idle = _Idle(client, settings, close, time.monotonic())
                return
        close(client)

    def close(self) -> None:
        """Close the client, now or when its attempt ends."""
        with self._lock:
            self._is_closed = True
            idle, self._idle = self._idle, None
        if idle is not None:
            idle.close(idle.client)
