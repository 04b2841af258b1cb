"""How large messages may be: brokers that speak MQTT 5 say so when they take a connection.

It is kept in the spool, so that what is accepted before the next connection fits too.
"""

from __future__ import annotations

from contextlib import suppress

from edge_agent.spool.spool import Spool
from edgewater.errors import RetryError

from .mqtt_connection import Connection

__all__ = ["MessageSize"]

_PREFIX = "broker:bytes_max:"


class MessageSize:
    """Of one spool; `several`: whether the device has more than one broker, so that batches must fit all of them."""

    def __init__(self, spool: Spool, topic: str, *, several: bool) -> None:
        self._spool = spool
        self._topic = topic
        self._several = several
        self._known = spool.properties(_PREFIX)
        self._use()

    def told(self, connection: Connection) -> None:
        """A broker has taken the connection, and has named its limit or none."""
        before, name = self._known, _PREFIX + connection.name
        self._known = {key: value for key, value in before.items() if self._several and key != name}
        if (found := connection.payload_bytes_max(self._topic)) is not None:
            self._known[name] = str(found)
        if self._known != before:
            with suppress(RetryError):  # a full disk: it is told again with the next connection
                self._spool.write_properties({**dict.fromkeys(before), **self._known})
        self._use()

    def _use(self) -> None:
        # A damaged row holds what nobody has written.
        sizes = [int(value) for value in self._known.values() if str(value).isdecimal()]
        self._spool.message_bytes_max = min(sizes, default=None)
