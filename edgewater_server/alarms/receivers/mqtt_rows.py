"""Publish with QoS 1. Exported rows go as many at once as the broker and its throttle allow.

paho only connects. It makes several system calls and objects for each packet, which would cost four times as much.
"""

import socket
import sys
from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any, cast

from edgewater.errors import StopError
from edgewater.limits import KIB
from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.definition.message_fields import format_topic
from stream_jobs.ingest.mqtt_client.packets import PacketBuffer, encode_qos1_publish
from stream_jobs.ingest.mqtt_client.paho_client import parse_puback_reason

from .failures import TIMEOUT_S, UnconfirmedError
from .mqtt import Connection, connect
from .mqtt_throttle import count_step_rows, get_throttle
from .notification import SENT, Notification, Outcome
from .payloads import build_payload

if TYPE_CHECKING:  # A command that only sends a test message does not need pyarrow.
    from .row_batch import RowBatch

_IN_FLIGHT_MAX = 500
_IN_FLIGHT_WITHOUT_VERSION_5 = 20
"""Such a broker cannot tell its limit. This is the default of Mosquitto and of paho."""
_TOPIC_BYTES_MAX = 65_535
_READ_BYTES = 64 * KIB
_PUBACK = 0x40
_PACKET_ID_MAX = 65_535
_FIRST_FAILURE = 0x80
_PACKET_TOO_LARGE = 0x95
_PAYLOAD_INVALID = 0x99
_CONTENT_REFUSALS = (_PACKET_TOO_LARGE, _PAYLOAD_INVALID)
"""The reason codes with which a broker refuses one exported row, and not the export."""
_NO_ANSWER = "the broker did not acknowledge the message"


def send(receiver: Receiver, messages: Sequence[Notification]) -> Iterator[Outcome]:
    """Publish each message after the broker has acknowledged the one before."""
    with connect(receiver) as connection:
        publisher = _Publisher(connection)
        for message in _throttle_rows(receiver, connection, messages):
            topic = message.topic or format_topic(receiver.places[0], message.fields)
            # States are retained for later subscribers. Events are not.
            is_state = bool(message.topic or receiver.over)
            packet = publisher.encode(topic, build_payload(receiver, message), retain=is_state)
            try:
                ((_, reason),) = publisher.publish([packet])
            except OSError:
                raise UnconfirmedError(_NO_ANSWER) from None

            if reason < _FIRST_FAILURE:
                yield SENT
            elif message.through is None or reason in _CONTENT_REFUSALS:
                yield Outcome(_describe_refusal(reason), is_refusal=True)
            else:
                raise StopError(_describe_refusal(reason))


def _throttle_rows(
    receiver: Receiver, connection: Connection, messages: Sequence[Notification]
) -> Iterator[Notification]:
    """Yield each message when it may be sent. Only exported rows wait, and they come after the alarms."""
    throttle = get_throttle(receiver, connection.address.host, connection.address.port)
    rows_per_s = throttle.choose_rate(receiver, None)
    allowed = 0
    for position, message in enumerate(messages):
        if message.through is not None and not message.topic:
            if not allowed:  # With a turn for each row, it would wait for a whole step of every other export.
                allowed = min(count_step_rows(rows_per_s), len(messages) - position)
                throttle.wait(allowed, rows_per_s)
            allowed -= 1
        yield message


def check_connection(receiver: Receiver) -> None:
    """Log in, and publish nothing. Raise if that fails."""
    with connect(receiver):
        pass


def send_rows(receiver: Receiver, batch: RowBatch, made_at: datetime) -> None:
    """Publish pending rows, and record their answers. Raise if the broker fails, or refuses more than a content."""
    with connect(receiver) as connection:
        publisher = _Publisher(connection)
        throttle = get_throttle(receiver, connection.address.host, connection.address.port)
        rows_per_s = throttle.choose_rate(receiver, batch.recent_rate)
        window = min(publisher.window, count_step_rows(rows_per_s))

        for chunk in batch.iter_chunks(made_at):
            topics = chunk.format_topics(receiver.places[0], format_topic)
            payloads = chunk.encode_payloads(receiver)
            answers: list[str | None] = []
            try:
                for start in range(0, len(topics), window):
                    end = min(start + window, len(topics))
                    throttle.wait(end - start, rows_per_s)
                    _publish_window(publisher, topics[start:end], payloads[start:end], answers)
                    if batch.is_late():
                        break
            finally:
                batch.record_answers(answers, topics)


def _publish_window(
    publisher: _Publisher, topics: Sequence[str], payloads: Sequence[bytes], answers: list[str | None]
) -> None:
    """Publish rows at once. Append their answers to `answers`, with None for those that have failed."""
    first = len(answers)
    answers += [None] * len(topics)
    packets = []
    numbers = {}
    for number, (topic, payload) in enumerate(zip(topics, payloads, strict=True), first):
        try:
            packet_id, data = packet = publisher.encode(topic, payload)
        except ValueError:
            answers[number] = "the row makes the topic empty or too long"
            continue

        if len(data) > publisher.packet_bytes_max:  # The broker would close the connection.
            answers[number] = _describe_refusal(_PACKET_TOO_LARGE)
        else:
            packets.append(packet)
            numbers[packet_id] = number

    failure = ""
    try:
        for packet_id, reason in publisher.publish(packets):
            if reason < _FIRST_FAILURE:
                answers[numbers[packet_id]] = SENT.answer
            elif reason in _CONTENT_REFUSALS:
                answers[numbers[packet_id]] = _describe_refusal(reason)
            else:
                failure = failure or _describe_refusal(reason)
    except UnconfirmedError:
        raise UnconfirmedError(failure or _NO_ANSWER) from None  # A broker may disconnect after a refusal.
    if failure:
        raise StopError(failure)


class _Publisher:
    """Takes over the socket of a connection that has no packet in flight."""

    def __init__(self, connection: Connection) -> None:
        self._is_version_5 = connection.is_version_5
        self.packet_bytes_max = getattr(connection.properties, "MaximumPacketSize", sys.maxsize)
        self.window = _IN_FLIGHT_WITHOUT_VERSION_5
        if connection.is_version_5:
            self.window = min(_IN_FLIGHT_MAX, getattr(connection.properties, "ReceiveMaximum", _IN_FLIGHT_MAX))

        self._socket = cast("Any", connection.client.socket())
        self._socket.settimeout(TIMEOUT_S)
        self._received = PacketBuffer(connection.is_version_5)
        self._last_id = 0

    def encode(self, topic: str, payload: bytes, *, retain: bool = False) -> tuple[int, bytes]:
        """Return the next packet id and its packet. Raise ValueError if the topic is empty or too long."""
        name = topic.encode()
        if not 0 < len(name) <= _TOPIC_BYTES_MAX:
            raise ValueError(f"a topic of {len(name)} bytes")

        self._last_id = packet_id = self._last_id % _PACKET_ID_MAX + 1
        return packet_id, encode_qos1_publish(name, payload, packet_id, version_5=self._is_version_5, retain=retain)

    def publish(self, packets: Sequence[tuple[int, bytes]]) -> Iterator[tuple[int, int]]:
        """Send up to `window` results of `encode()`, and yield the packet id and the reason code of each PUBACK."""
        self._send(b"".join(data for _, data in packets))

        unanswered = {packet_id for packet_id, _ in packets}
        while unanswered:
            packet = self._received.next_packet()
            if packet is None:
                self._receive()
            elif isinstance(packet, bytes) and packet[0] == _PUBACK:
                packet_id, reason = _parse_puback(packet)
                if packet_id not in unanswered:
                    raise StopError("the broker has acknowledged a message that was not sent")
                unanswered.remove(packet_id)
                yield packet_id, reason
            else:
                raise UnconfirmedError(_NO_ANSWER)  # Without a subscription, this is a DISCONNECT.

    def _send(self, data: bytes) -> None:
        # The timeout of `sendall()` is for all of the data, which a slow link may not carry in that time.
        for start in range(0, len(data), _READ_BYTES):
            self._socket.sendall(data[start : start + _READ_BYTES])

    def _receive(self) -> None:
        if sys.platform == "linux":
            # A broker with Nagle's algorithm, such as Mosquitto, holds its further answers until the first has its ACK.
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
        try:
            data = self._socket.recv(_READ_BYTES)
        except TimeoutError:
            raise UnconfirmedError(_NO_ANSWER) from None
        if not data:
            raise UnconfirmedError(_NO_ANSWER)
        self._received.add(data)


def _parse_puback(packet: bytes) -> tuple[int, int]:
    """Return the packet id and the reason code, which a broker may leave out if it is 0."""
    start = 2
    while packet[start - 1] & 0x80:  # The length has a further byte.
        start += 1
    reason = packet[start + 2] if len(packet) > start + 2 else 0
    return packet[start] << 8 | packet[start + 1], reason


def _describe_refusal(code: int) -> str:
    return f"the broker refuses the message: {parse_puback_reason(code)}"
