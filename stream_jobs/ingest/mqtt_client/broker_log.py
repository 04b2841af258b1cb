"""Log what happens to the connections to one MQTT broker, without repeating it for each connection or attempt."""

import logging

_log = logging.getLogger(__name__)

_WARNINGS_MAX = 100


class BrokerLog:
    """Logs each warning once, until all `connection_count` connections to the broker work again."""

    def __init__(self, connection_count: int = 1) -> None:
        self._connection_count = connection_count
        self._working: set[object] = set()
        self._warnings: set[str] = set()

    def warn(self, text: str) -> None:
        if text not in self._warnings:
            if len(self._warnings) >= _WARNINGS_MAX:
                self._warnings.clear()
            self._warnings.add(text)
            _log.warning("%s", text)

    def record_connect(self, connection: object, text: str) -> None:
        """Note that `connection` works, and log `text` if all others do too."""
        self._working.add(connection)
        if len(self._working) >= self._connection_count:
            self._warnings.clear()
            _log.info("%s", text)

    def record_disconnect(self, connection: object) -> None:
        self._working.discard(connection)


class DebugBrokerLog(BrokerLog):
    """The log of a short connection that only asks the broker something, beside others that report its state."""

    def warn(self, text: str) -> None:
        _log.debug("%s", text)

    def record_connect(self, _connection: object, text: str) -> None:
        _log.debug("%s", text)
