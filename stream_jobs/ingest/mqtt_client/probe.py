"""Try once what a service does at an MQTT broker, with the service's own client and in its words.

The session is clean and its client id is random, so a probe takes nothing away from a service that is running.
"""

import contextlib
import select
import time
from collections.abc import Callable
from typing import Any

from .broker_log import BrokerLog
from .connection import MqttConnection

_PUBLISH_TIMEOUT_S = 5.0
_CONNECT_TIMEOUT_S = 20.0
"""Only resolving a host name can take this long, because the connection has shorter timeouts for the other steps."""
_MESSAGES_PER_READ = 128
_POLL_MS = 20


class _SilentLog(BrokerLog):
    def warn(self, text: str) -> None:
        """Log nothing, because the caller reports the problem."""

    def record_connect(self, connection: object, text: str) -> None:
        """Log nothing."""


class MqttProbe(MqttConnection):
    """A connection that discards what it receives. `options` are those of `MqttConnection`."""

    def __init__(self, url: str, client_id: str, filters: list[str], **options: Any) -> None:
        super().__init__(url, client_id, filters, lambda _topic, _payload: True, log=_SilentLog(), **options)
        self._publish_code: Any = None

    def run(self, publish_topic: str = "") -> str:
        """Connect, subscribe, publish an empty message if a topic is given, and disconnect.

        Return the first problem, as a phrase that follows the broker's name, or "". `connects` then tells whether the
        subscriptions were confirmed.
        """
        with contextlib.closing(self):
            self._run_until(lambda: bool(self.connects or self.problem), _CONNECT_TIMEOUT_S)
            if not self.connects:
                return self.problem or "cannot be reached in time; check the host name in the setting mqtt"
            return self._try_publishing(publish_topic) if publish_topic else ""

    def _try_publishing(self, topic: str) -> str:
        self.publish(topic, b"")
        self._run_until(lambda: self._publish_code is not None or not self.connected, _PUBLISH_TIMEOUT_S)
        code = self._publish_code
        if code is not None and not code.is_failure:
            return ""
        reason = code or ("no answer" if self.connected else "it closed the connection")
        return (
            f"refuses a message to {topic} ({reason}); allow {topic.rpartition('/')[0]}/+ to the user in the setting "
            "mqtt or the certificate in identity"
        )

    def _on_publish(self, _client: Any, _userdata: Any, _mid: int, code: Any, _properties: Any) -> None:
        self._publish_code = code

    def _run_until(self, is_done: Callable[[], bool], timeout_s: float) -> None:
        deadline_s = time.monotonic() + timeout_s
        while not is_done() and (now_s := time.monotonic()) < deadline_s:
            self.tick(now_s)
            poll = select.poll()
            self.register(poll, reading=True)
            self.exchange(dict(poll.poll(0 if self.unread else _POLL_MS)), _MESSAGES_PER_READ, lambda: True)
