"""Sample messages from a broker or a recorded file, as input for `edgewater mapping learn`.

Limits: up to MESSAGES_PER_TOPIC_MAX messages of up to TOPICS_MAX topics, and the first FILE_BYTES_MAX of a file.
"""

import select
import time
from collections import Counter, deque
from collections.abc import Callable
from pathlib import Path

from edgewater.errors import SettingsError, StopError
from stream_jobs.ingest.mappings.decoding.payloads import PAYLOAD_BYTES_MAX
from stream_jobs.ingest.mqtt_client.connection import MqttConnection
from stream_jobs.ingest.mqtt_client.packets import Publish

from .recorded_messages import parse_recording
from .samples import SampledMessage

MESSAGES_PER_TOPIC_MIN = 10
MESSAGES_PER_TOPIC_MAX = 100
TOPICS_MAX = 5000
FILE_BYTES_MAX = 64 << 20
_SPARE_MESSAGES = 5000
_SPARE_BYTES = 4 << 20
"""Once this much has arrived, a topic no longer grows beyond MESSAGES_PER_TOPIC_MIN."""
_OWN_TOPIC_PREFIX = "edgewater/"
_MESSAGES_PER_ITERATION = 1000


class MessageSample:
    """The newest messages of each topic, and counts of those that did not fit."""

    def __init__(self) -> None:
        self._topics: dict[str, deque[tuple[int, bytes, int | None]]] = {}
        self._count = 0
        self._bytes = 0
        self.omissions: Counter[str] = Counter()
        """Maps a reason to the number of messages that were not kept for it."""

    def add(self, topic: str, payload: bytes, arrival_us: int | None = None) -> bool:
        """Store the message or count it in `omissions`. Only a live one has `arrival_us`. Always return True."""
        if topic.startswith(_OWN_TOPIC_PREFIX):
            self.omissions["on Edgewater's own topics"] += 1
            return True
        if topic not in self._topics and len(self._topics) >= TOPICS_MAX:
            self.omissions[f"on more than {TOPICS_MAX} topics"] += 1
            return True

        messages = self._topics.setdefault(topic, deque())
        has_room = self._count < _SPARE_MESSAGES and self._bytes < _SPARE_BYTES
        if topic.startswith("spBv1.0/"):
            # Sparkplug's aliases are valid only while no message is missing, so keep the first ones.
            if not has_room and messages:
                self.omissions["after the first ones of a Sparkplug topic"] += 1
                return True
        elif len(messages) >= (MESSAGES_PER_TOPIC_MAX if has_room else MESSAGES_PER_TOPIC_MIN):
            messages.popleft()
            self.omissions["before the newest ones of their topic"] += 1

        # One byte too many is enough for the message to be reported as too large.
        messages.append((self._count, payload[: PAYLOAD_BYTES_MAX + 1], arrival_us))
        self._count += 1
        self._bytes += len(payload)
        return True

    def list_messages(self) -> list[SampledMessage]:
        """Return the messages in the order of their arrival."""
        by_arrival = {}
        for topic, messages in self._topics.items():
            for number, payload, _ in messages:
                by_arrival[number] = SampledMessage(topic, payload)
        return [by_arrival[number] for number in sorted(by_arrival)]

    def collect_arrivals_us(self) -> dict[SampledMessage, int]:
        """Map each live message to the time when it first arrived."""
        arrivals_us: dict[SampledMessage, int] = {}
        for topic, messages in self._topics.items():
            for _, payload, arrival_us in messages:
                if arrival_us is not None:
                    arrivals_us.setdefault(SampledMessage(topic, payload), arrival_us)
        return arrivals_us


class _SamplingConnection(MqttConnection):
    """Adds messages to a sample, with their time of arrival unless the broker had retained them."""

    def __init__(self, url: str, topic: str, sample: MessageSample) -> None:
        super().__init__(url, "", [topic], self._add_message)
        self._sample = sample
        self._arrival_us: int | None = None
        self.first_refusal = ""
        """How the broker has refused the first subscription. EMQX refuses `#` by default."""

    def _on_publish_received(self, message: Publish) -> None:
        self._arrival_us = None if message.retained else time.time_ns() // 1000
        super()._on_publish_received(message)

    def _log_subscription_problem(self, problem: str) -> None:
        if self.connects:
            super()._log_subscription_problem(problem)
        else:
            self.first_refusal = problem

    def _add_message(self, topic: str, payload: bytes) -> bool:
        return self._sample.add(topic, payload, self._arrival_us)


def sample_broker(url: str, topic: str, seconds: float, stopped: Callable[[], bool]) -> MessageSample:
    """Return the messages, including retained ones, that arrive within `seconds` after subscribing.

    Raise StopError if the subscription is refused, or never succeeds.
    """
    sample = MessageSample()
    connection = _SamplingConnection(url, topic, sample)
    deadline_s = time.monotonic() + seconds
    try:
        while not stopped() and (now_s := time.monotonic()) < deadline_s:
            was_connected = connection.connected
            connection.tick(now_s)
            poll = select.poll()
            connection.register(poll, reading=True)
            wait_s = 0.0 if connection.unread else min(0.1, deadline_s - now_s)
            connection.exchange(dict(poll.poll(wait_s * 1000)), _MESSAGES_PER_ITERATION, lambda: True)
            if connection.first_refusal:
                raise StopError(
                    f"MQTT broker {connection.name} {connection.first_refusal}; give --topic a narrower filter that "
                    "the user in --mqtt may read, such as --topic 'plant/#'"
                )
            if connection.connected and not was_connected and connection.connects == 1:
                deadline_s = time.monotonic() + seconds
        if not connection.connects:
            raise StopError(f"MQTT broker {connection.name}: {connection.state}; check --mqtt, and that it runs")
    finally:
        connection.close()
    return sample


def sample_file(file: Path, *, is_hex: bool = False) -> MessageSample:
    """Return the messages in a recording; see `recorded_messages.py`."""
    try:
        with file.open("rb") as opened:
            data = opened.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise SettingsError(f"{file} cannot be read: {error.strerror}") from None

    sample = MessageSample()
    if len(data) > FILE_BYTES_MAX:
        data = data.rpartition(b"\n")[0]
        sample.omissions[f"or more after the file's first {FILE_BYTES_MAX >> 20} MiB"] += 1
    for message in parse_recording(data, str(file), is_hex=is_hex):
        sample.add(*message)
    return sample
