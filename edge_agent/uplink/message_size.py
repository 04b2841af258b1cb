"""Track the maximum message size that MQTT 5 brokers announce when they accept a connection.

The limit is stored in the spool, so that batches accepted before the next connection fit too.
"""

from __future__ import annotations

from contextlib import suppress

from edge_agent.spool.spool import Spool
from edgewater.errors import RetryError

from .mqtt_connection import UplinkConnection

__all__ = ["MessageSizeLimit"]

_PREFIX = "broker:bytes_max:"


class MessageSizeLimit:
    """Sets a spool's maximum message size. If the device has `several` brokers, batches must fit all of them."""

    def __init__(self, spool: Spool, topic: str, *, several: bool) -> None:
        self._spool = spool
        self._topic = topic
        self._several = several
        self._limits = spool.properties(_PREFIX)
        self._apply_smallest_limit()

    def on_connected(self, connection: UplinkConnection) -> None:
        """Record the limit that the broker announced for this connection, or that it announced none."""
        previous = self._limits
        name = _PREFIX + connection.name
        self._limits = {key: value for key, value in previous.items() if self._several and key != name}
        if (bytes_max := connection.payload_bytes_max(self._topic)) is not None:
            self._limits[name] = str(bytes_max)
        if self._limits != previous:
            with suppress(RetryError):  # If the disk is full, the limit is only kept in memory.
                self._spool.write_properties({**dict.fromkeys(previous), **self._limits})
        self._apply_smallest_limit()

    def _apply_smallest_limit(self) -> None:
        # A corrupt row may not hold a number.
        sizes = [int(value) for value in self._limits.values() if str(value).isdecimal()]
        self._spool.message_bytes_max = min(sizes, default=None)
