"""Notice when Home Assistant or its broker has restarted, after which the sensors must be announced again.

Home Assistant publishes a birth message whenever it has connected. After a restart of the broker, it may do so before
this listener is back, so a new connection counts as a birth too.
"""

import logging
import threading
from typing import Any

from edgewater.errors import EdgewaterError
from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.receivers.failures import describe_delivery_error

_log = logging.getLogger("edgewater.alarms")

_DEFAULT_TOPIC = "homeassistant/status"
"""Home Assistant keeps this topic when its discovery prefix is changed."""
_POLL_S = 0.5
_RETRY_S_MIN = 1.0
_RETRY_S_MAX = 30.0


class BirthListener:
    """Listens at the broker of `receiver`, in a thread of its own, until it is stopped."""

    def __init__(self, receiver: Receiver) -> None:
        self.receiver = receiver
        self._birth = threading.Event()
        self._stopping = threading.Event()
        self._retry_s = _RETRY_S_MIN
        self._last_problem = ""
        threading.Thread(target=self._run, name="home-assistant-births", daemon=True).start()

    def take_birth(self) -> bool:
        """Return True if there has been a birth since the last call."""
        if not self._birth.is_set():
            return False
        self._birth.clear()
        return True

    def stop(self) -> None:
        """Make the thread disconnect and end, without waiting for that."""
        self._stopping.set()

    def _run(self) -> None:
        while not self._stopping.is_set():
            try:
                self._listen()
            except (EdgewaterError, OSError, ValueError) as error:
                self._report(describe_delivery_error(error))
            self._stopping.wait(self._retry_s)
            self._retry_s = min(2 * self._retry_s, _RETRY_S_MAX)

    def _listen(self) -> None:
        # A service without MQTT receivers does not load paho.
        from edgewater_server.alarms.receivers.mqtt import connect

        with connect(self.receiver) as connection:
            connection.client.on_message = self._on_message
            topics = sorted({_DEFAULT_TOPIC, f"{self.receiver.places[0]}/status"})
            if connection.subscribe(topics):
                self._last_problem = ""
            else:
                # The connection is still useful, because its end reveals a restart of the broker.
                self._report(f"the broker refuses the subscription to {' and '.join(topics)}")

            self._retry_s = _RETRY_S_MIN
            self._birth.set()
            while not self._stopping.is_set():
                if connection.client.loop(_POLL_S):
                    return

    def _on_message(self, _client: Any, _userdata: Any, message: Any) -> None:
        if message.payload == b"online":
            self._birth.set()

    def _report(self, problem: str) -> None:
        if problem != self._last_problem:
            self._last_problem = problem
            _log.warning("[home_assistant] cannot notice a restart of Home Assistant: %s", problem)
