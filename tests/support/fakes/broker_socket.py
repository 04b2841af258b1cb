"""A client's socket at the embedded broker, without a network."""

import asyncio

from edgewater_server.brokers.mqtt_broker.connection import ClientConnection, Credentials
from edgewater_server.brokers.mqtt_broker.wire.fields import encode_varint
from stream_jobs.ingest.mqtt_client.packets import PacketBuffer, Publish


def encode_string(text):
    return len(text.encode()).to_bytes(2) + text.encode()


def encode_packet(first_byte, body):
    return bytes([first_byte]) + encode_varint(len(body)) + body


def encode_connect(client_id, login=(), will=(), is_clean=True, receive_maximum=0):
    """Return a CONNECT of MQTT 5. `will` is a topic and a payload."""
    flags = (0x02 if is_clean else 0) | (0xC0 if login else 0) | (0x24 if will else 0)
    properties = b"\x03\x21" + receive_maximum.to_bytes(2) if receive_maximum else b"\x00"
    header = encode_string("MQTT") + bytes([5, flags, 0, 0]) + properties
    will_properties = b"\x00" if will else b""
    texts = b"".join(map(encode_string, (*will, *login)))
    return encode_packet(0x10, header + encode_string(client_id) + will_properties + texts)


def encode_subscribe(topic_filter):
    return encode_packet(0x82, b"\x00\x01\x00" + encode_string(topic_filter) + b"\x01")


def encode_publish(topic, payload, retain=False):
    """Return a PUBLISH of MQTT 5 with QoS 1."""
    return encode_packet(0x32 | retain, encode_string(topic) + b"\x00\x01\x00" + payload)


class FakeSocket(asyncio.Transport):
    def __init__(self, broker, credentials=None):
        super().__init__()
        self.received = b""
        self._is_closed = False
        self._broker = broker
        self._connection = ClientConnection(broker, credentials or Credentials(is_open_port=True))
        self._connection.connection_made(self)

    def feed(self, data, chunk_bytes=65536):
        """Pass bytes to the broker."""
        for start in range(0, len(data), chunk_bytes):
            chunk = data[start : start + chunk_bytes]
            if not self._is_closed:
                self._connection.get_buffer(-1)[: len(chunk)] = chunk
                self._connection.buffer_updated(len(chunk))

    async def send(self, data, chunk_bytes=65536):
        """Pass bytes to the broker, and let it answer. No message waits, however slow the test has been so far."""
        self.feed(data, chunk_bytes)
        self._broker.shared_wait.end()
        for _ in range(3):
            await asyncio.sleep(0)

    @property
    def has_session(self):
        return bool(self.received[2])

    @property
    def messages(self):
        """The messages that a client of MQTT 5 has received."""
        buffer = PacketBuffer(version_5=True)
        buffer.add(self.received)
        return [packet for packet in iter(buffer.next_packet, None) if isinstance(packet, Publish)]

    def write(self, data):
        self.received += data

    def close(self):
        self._is_closed = True

    def is_closing(self):
        return self._is_closed

    def get_write_buffer_size(self):
        return 0

    def set_write_buffer_limits(self, high=None, low=None):
        pass

    def pause_reading(self):
        pass

    def resume_reading(self):
        pass
