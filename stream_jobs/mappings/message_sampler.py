"""Sample messages from a broker or a recorded file, as input for `edgewater mapping learn`.

Limits: the newest MESSAGES_PER_TOPIC messages of up to TOPICS_MAX topics, and the first FILE_BYTES_MAX of a file.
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

from .inference import PAYLOAD_BYTES_MAX, SampledMessage

__all__ = ["sample_broker", "sample_file"]

MESSAGES_PER_TOPIC = 10
TOPICS_MAX = 5000
FILE_BYTES_MAX = 64 << 20
_OWN_TOPIC_PREFIX = "edgewater/"
_MESSAGES_PER_ITERATION = 1000


class _MessageSample:
    """The newest messages of each topic, with the topics in order of first appearance."""

    def __init__(self) -> None:
        self._topics: dict[str, deque[bytes]] = {}

    def add(self, topic: str, payload: bytes) -> bool:
        """Store the message, unless it is Edgewater's own, is too large, or would exceed TOPICS_MAX. Always return
        True.
        """
        has_capacity = topic in self._topics or len(self._topics) < TOPICS_MAX
        if has_capacity and not topic.startswith(_OWN_TOPIC_PREFIX) and len(payload) <= PAYLOAD_BYTES_MAX:
            self._topics.setdefault(topic, deque(maxlen=MESSAGES_PER_TOPIC)).append(payload)
        return True

    def list_messages(self) -> list[SampledMessage]:
        return [SampledMessage(topic, payload) for topic, payloads in self._topics.items() for payload in payloads]


def sample_broker(url: str, topic: str, seconds: float, stopped: Callable[[], bool]) -> list[SampledMessage]:
    """Return the messages, including retained ones, that arrive within `seconds` after subscribing.

    Raise StopError if the subscription never succeeds.
    """
    sample = _MessageSample()
    connection = MqttConnection(url, "", [topic], sample.add)
    deadline_s = time.monotonic() + seconds
    try:
        while not stopped() and (now_s := time.monotonic()) < deadline_s:
            was_connected = connection.connected
            connection.tick(now_s)
            poll = select.poll()
            connection.register(poll, reading=True)
            wait_s = 0.0 if connection.unread else min(0.1, deadline_s - now_s)
            connection.exchange(dict(poll.poll(wait_s * 1000)), _MESSAGES_PER_ITERATION, lambda: True)
            if connection.connected and not was_connected and connection.connects == 1:
                deadline_s = time.monotonic() + seconds
        if not connection.connects:
            raise StopError(f"MQTT broker {connection.name}: {connection.state}; check --mqtt, and that it runs")
    finally:
        connection.close()
    return sample.list_messages()


def sample_file(file: Path) -> list[SampledMessage]:
    """Return the messages in a file that has one per line.

    A line is either `topic payload`, as `mosquitto_sub -v` prints it, or a JSON object with those two keys.
    """
    try:
        with file.open("rb") as opened:
            lines = opened.read(FILE_BYTES_MAX).splitlines()
    except OSError as error:
        raise SettingsError(f"{file} cannot be read: {error.strerror}") from None
    sample = _MessageSample()
    for number, line in enumerate(lines, 1):
        if not line.strip():
            continue
        if line.startswith(b"{"):
            try:
                entry = json.loads(line)
                topic, payload = entry["topic"], entry["payload"]
            except (ValueError, KeyError, RecursionError):
                raise SettingsError(f'{file}:{number}: expected an object with "topic" and "payload"') from None
            sample.add(str(topic), (payload if isinstance(payload, str) else json.dumps(payload)).encode())
        else:
            name, _, raw_payload = line.partition(b" ")
            sample.add(name.decode("utf-8", "backslashreplace"), raw_payload)
    return sample.list_messages()
