"""What `edgewater mapping learn` learns from: messages of a broker, or of a file that was recorded.

**Bounds**: MESSAGES_A_TOPIC of each of TOPICS_MAX topics, the newest; a file of FILE_BYTES_MAX.
"""

from __future__ import annotations

import json
import select
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path

from edgewater.errors import SettingsError, StopError
from stream_jobs.mqtt_client.connection import MqttConnection

from .inference import PAYLOAD_BYTES_MAX, Heard

__all__ = ["listen", "recorded"]

MESSAGES_A_TOPIC = 10
TOPICS_MAX = 5000
FILE_BYTES_MAX = 64 << 20
_OWN = "edgewater/"
_MESSAGES_A_TURN = 1000


class _Kept:
    """The newest messages of each topic, in the order in which the topics came."""

    def __init__(self) -> None:
        self._topics: dict[str, deque[bytes]] = {}

    def add(self, topic: str, payload: bytes) -> bool:
        """Keep it, unless it is Edgewater's own or there are too many topics."""
        known = topic in self._topics or len(self._topics) < TOPICS_MAX
        if known and not topic.startswith(_OWN) and len(payload) <= PAYLOAD_BYTES_MAX:
            self._topics.setdefault(topic, deque(maxlen=MESSAGES_A_TOPIC)).append(payload)
        return True

    def all(self) -> list[Heard]:
        """All of them."""
        return [Heard(topic, payload) for topic, payloads in self._topics.items() for payload in payloads]


def listen(url: str, topic: str, seconds: float, stopped: Callable[[], bool]) -> list[Heard]:
    """What comes within `seconds` of the subscription, retained messages too; StopError where the broker gives none."""
    kept = _Kept()
    connection = MqttConnection(url, "", [topic], kept.add)
    until_s = time.monotonic() + seconds
    try:
        while not stopped() and (now_s := time.monotonic()) < until_s:
            connected = connection.connected
            connection.tick(now_s)
            poll = select.poll()
            connection.register(poll, reading=True)
            wait_s = 0.0 if connection.unread else min(0.1, until_s - now_s)
            connection.exchange(dict(poll.poll(wait_s * 1000)), _MESSAGES_A_TURN, lambda: True)
            if connection.connected and not connected and connection.connects == 1:
                until_s = time.monotonic() + seconds
        if not connection.connects:
            raise StopError(f"MQTT broker {connection.name}: {connection.state}; check --mqtt, and that it runs")
    finally:
        connection.close()
    return kept.all()


def recorded(file: Path) -> list[Heard]:
    """Messages of a file, one a line: `topic payload`, as `mosquitto_sub -v` writes them, or an object with both."""
    try:
        with file.open("rb") as opened:
            lines = opened.read(FILE_BYTES_MAX).splitlines()
    except OSError as error:
        raise SettingsError(f"{file} cannot be read: {error.strerror}") from None
    kept = _Kept()
    for number, line in enumerate(lines, 1):
        if not line.strip():
            continue
        if line.startswith(b"{"):
            try:
                found = json.loads(line)
                topic, payload = found["topic"], found["payload"]
            except (ValueError, KeyError, RecursionError):
                raise SettingsError(f'{file}:{number}: this is no object with "topic" and "payload"') from None
            kept.add(str(topic), (payload if isinstance(payload, str) else json.dumps(payload)).encode())
        else:
            name, _, rest = line.partition(b" ")
            kept.add(name.decode("utf-8", "backslashreplace"), rest)
    return kept.all()
