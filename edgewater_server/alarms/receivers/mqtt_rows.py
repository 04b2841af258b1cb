"""Publish a batch of exported rows with QoS 1, as many at once as the broker's Receive Maximum allows.

paho only connects. It makes several system calls and objects for each packet, which would cost four times as much.
"""

import socket
import sys
from collections.abc import Sequence
from datetime import datetime
from typing import Any, cast

from edgewater.errors import StopError
from edgewater.limits import KIB
from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.definition.message_fields import format_topic
from stream_jobs.ingest.mqtt_client.packets import PacketBuffer, encode_qos1_publish
from stream_jobs.ingest.mqtt_client.paho_client import parse_puback_reason

from .failures import TIMEOUT_S, UnconfirmedError
from .mqtt import CONTENT_REFUSALS, PACKET_TOO_LARGE, Connection, connect, describe_refusal
from .notification import SENT
from .row_batch import RowBatch

_IN_FLIGHT_MAX = 500
_IN_FLIGHT_WITHOUT_VERSION_5 = 20
"""Such a broker cannot tell its limit. This is the default of Mosquitto and of paho."""
_TOPIC_BYTES_MAX = 65_535
_READ_BYTES = 64 * KIB
_PUBACK = 0x40
_FIRST_FAILURE = 0x80
_NO_ANSWER = "the broker did not acknowledge the message"


def send_rows(receiver: Receiver, batch: RowBatch, made_at: datetime) -> None:
    """Publish pending rows, and record their answers. Raise if the broker fails, or refuses more than a content."""
    with connect(receiver) as connection:
        publisher = _Publisher(connection)
        for chunk in batch.iter_chunks(made_at):
            topics = chunk.format_topics(receiver.places[0], format_topic)
            payloads = chunk.encode_payloads(receiver)
            answers: list[str | None] = []
            try:
                for start in range(0, len(topics), publisher.window):
                    end = start + publisher.window
                    publisher.publish(topics[start:end], payloads[start:end], answers)
                    if batch.is_late():
                        break
            finally:
                batch.record_answers(answers, topics)


class _Publisher:
    """Takes over the socket of a connection that has no packet in flight."""

    def __init__(self, connection: Connection) -> None:
        self._is_version_5 = connection.is_version_5
        self._packet_bytes_max = getattr(connection.properties, "MaximumPacketSize", sys.maxsize)
        self.window = _IN_FLIGHT_WITHOUT_VERSION_5
        if connection.is_version_5:
            self.window = min(_IN_FLIGHT_MAX, getattr(connection.properties, "ReceiveMaximum", _IN_FLIGHT_MAX))

        self._socket = cast("Any", connection.client.socket())
        self._socket.settimeout(TIMEOUT_S)
        self._received = PacketBuffer(connection.is_version_5)

    def publish(self, topics: Sequence[str], payloads: Sequence[bytes], answers: list[str | None]) -> None:
        """Publish up to `window` rows. Append their answers to `answers`, with None for those that have failed."""
        # A packet's id is the place of its answer in the chunk, plus one.
        first_id = len(answers) + 1
        answers += [None] * len(topics)
        packets = {}
        for packet_id, (topic, payload) in enumerate(zip(topics, payloads, strict=True), first_id):
            name = topic.encode()
            if not 0 < len(name) <= _TOPIC_BYTES_MAX:
                answers[packet_id - 1] = "the row makes the topic empty or too long"
                continue

            packet = encode_qos1_publish(name, payload, packet_id, version_5=self._is_version_5)
            if len(packet) > self._packet_bytes_max:  # The broker would close the connection.
                answers[packet_id - 1] = _describe_reason(PACKET_TOO_LARGE)
            else:
                packets[packet_id] = packet

        self._send(b"".join(packets.values()))
        self._read_answers(set(packets), answers)

    def _send(self, data: bytes) -> None:
        # The timeout of `sendall()` is for all of the data, which a slow link may not carry in that time.
        for start in range(0, len(data), _READ_BYTES):
            self._socket.sendall(data[start : start + _READ_BYTES])

    def _read_answers(self, unanswered: set[int], answers: list[str | None]) -> None:
        failure = ""
        while unanswered:
            packet = self._received.next_packet()
            if packet is None:
                self._receive()
            elif isinstance(packet, bytes) and packet[0] == _PUBACK:
                packet_id, reason = _parse_puback(packet)
                if packet_id not in unanswered:
                    raise StopError("the broker has acknowledged a message that was not sent")
                unanswered.remove(packet_id)

                if reason < _FIRST_FAILURE:
                    answers[packet_id - 1] = SENT.answer
                elif reason in CONTENT_REFUSALS:
                    answers[packet_id - 1] = _describe_reason(reason)
                else:
                    failure = failure or _describe_reason(reason)
            else:
                raise UnconfirmedError(failure or _NO_ANSWER)  # Without a subscription, this is a DISCONNECT.
        if failure:
            raise StopError(failure)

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


def _describe_reason(code: int) -> str:
    return describe_refusal(parse_puback_reason(code))
