"""Split one client's bytes into packets, collect what is sent to it, and apply backpressure in both directions.

Guarantees: packets are handled in order. All that one iteration of the event loop sends to a client is written
together.

Limits: an idle connection has no buffer of its own. A packet may take any time, as long as it keeps arriving at
_PACKET_BYTES_PER_S_MIN.
"""

import asyncio
import math
from abc import ABC, abstractmethod
from typing import cast

from .wire.fields import PacketError
from .wire.incoming import find_body

READ_BYTES = 256 * 1024
_WRITE_BUFFER_BYTES = 256 * 1024
_UNREAD_REPLIES_BYTES_MAX = 256 * 1024
"""A client that reads nothing is no longer read from once this much has been added to its full write buffer."""
_CLOSE_FLUSH_S = 2.0
_PACKET_TIMEOUT_S = 60.0
"""How far a packet may fall behind the minimum rate. It also applies to clients without a keep-alive."""
_PACKET_BYTES_PER_S_MIN = 100


class PacketStream(asyncio.BufferedProtocol, ABC):
    """The bytes of one connection. All connections share `read_buffer`."""

    transport: asyncio.Transport

    def __init__(self, read_buffer: memoryview, packet_bytes_max: int) -> None:
        self.loop = asyncio.get_running_loop()
        self.now = self.loop.time
        self.packet_bytes_max = packet_bytes_max
        self.read_at_s = self.now()
        self.packet_deadline_s = math.inf
        self.is_closed = False
        self.is_waiting = False
        """Whether the client waits for the broker, which then reads nothing from it."""
        self._read_buffer = read_buffer
        self._input = bytearray()
        self._input_bytes_min = 0
        """The size of the packet that is arriving, if known. A large one would otherwise be copied for each read."""
        self._output: list[bytes] = []
        self._output_bytes = 0
        self._is_socket_full = False
        self._unread_replies_bytes = 0

    @abstractmethod
    def handle_run(self, data: bytes, position: int) -> int:
        """Handle the run of packets at `position`, and return its end. That is `position` if no run starts there."""

    @abstractmethod
    def handle_packet(self, first_byte: int, body: bytes) -> None:
        """Handle a packet that is not part of a run."""

    @abstractmethod
    def on_resumed(self) -> None:
        """Finish the packets during which `wait()` was called."""

    @abstractmethod
    def on_packet_error(self, error: PacketError) -> None:
        """Report the error, and close the connection."""

    @abstractmethod
    def before_write(self) -> None:
        """Do what has to precede the bytes that are about to leave."""

    @abstractmethod
    def on_writable(self) -> None:
        """Send what has been waiting for `is_writable`."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self.transport.set_write_buffer_limits(high=_WRITE_BUFFER_BYTES)

    # Reading

    def get_buffer(self, sizehint: int) -> memoryview:  # noqa: ARG002 - given by asyncio
        return self._read_buffer

    def buffer_updated(self, nbytes: int) -> None:
        # Any bytes count as a sign of life, because a client cannot ping within a packet.
        self.read_at_s = self.now()
        self.packet_deadline_s += nbytes / _PACKET_BYTES_PER_S_MIN
        if not self._input:
            self._read_packets(bytes(self._read_buffer[:nbytes]))
            return

        self._input += self._read_buffer[:nbytes]
        if len(self._input) >= self._input_bytes_min:
            self._read_packets(bytes(self._input))

    def _read_packets(self, data: bytes) -> None:
        """Handle the complete packets in `data`, and keep the rest."""
        position = self._input_bytes_min = 0
        try:
            while position < len(data) and not (self.is_waiting or self.is_closed):
                if (end := self.handle_run(data, position)) > position:
                    position = end
                    continue

                body = find_body(data, position, self.packet_bytes_max)
                if body is None:
                    break
                start, end = body
                if end > len(data):
                    self._input_bytes_min = end - position
                    break
                self.handle_packet(data[position], data[start:end])
                position = end
        except PacketError as error:
            self.on_packet_error(error)

        if position or not self._input:
            self._input = bytearray(data[position:])
            self.packet_deadline_s = math.inf
        if self._input:
            self.packet_deadline_s = min(self.packet_deadline_s, self.read_at_s + _PACKET_TIMEOUT_S)

    def wait(self) -> None:
        """Handle no further packet until `resume()`."""
        self.is_waiting = True
        self.transport.pause_reading()

    def resume(self) -> None:
        self.is_waiting = False
        self.read_at_s = self.now()
        self.packet_deadline_s = math.inf
        self.on_resumed()
        self._read_packets(bytes(self._input))
        self._resume_reading()

    def _resume_reading(self) -> None:
        if not (self.is_waiting or self.is_closed) and self._unread_replies_bytes < _UNREAD_REPLIES_BYTES_MAX:
            self.transport.resume_reading()

    # Writing

    @property
    def is_writable(self) -> bool:
        return not self._is_socket_full and self._output_bytes < _WRITE_BUFFER_BYTES

    def send(self, packet: bytes) -> None:
        if not self._output:
            self.loop.call_soon(self._write_and_refill)
        self._output.append(packet)
        self._output_bytes += len(packet)

    def send_last(self, packet: bytes) -> None:
        """Like `send()`, for the last packet of this iteration. It saves a callback if no write is scheduled yet."""
        if self._output:
            self.send(packet)
        else:
            self._output.append(packet)
            self._write()

    def _write_and_refill(self) -> None:
        was_writable = self.is_writable
        self._write()
        if not was_writable:
            self.on_writable()

    def _write(self) -> None:
        self.before_write()
        data = b"".join(self._output)
        self._output.clear()
        self._output_bytes = 0
        if self.transport.is_closing():
            return

        if self._is_socket_full:
            self._unread_replies_bytes += len(data)
            if self._unread_replies_bytes >= _UNREAD_REPLIES_BYTES_MAX:
                self.transport.pause_reading()
        self.transport.write(data)

    def pause_writing(self) -> None:
        self._is_socket_full = True

    def resume_writing(self) -> None:
        self._is_socket_full = False
        self._unread_replies_bytes = 0
        self._resume_reading()
        self.on_writable()

    def close_transport(self) -> None:
        """Send what is pending and close the socket, without waiting long for a client that reads nothing."""
        self.is_closed = True
        self._write()
        self.transport.close()
        if self.transport.get_write_buffer_size():
            self.loop.call_later(_CLOSE_FLUSH_S, self._abort_if_stuck)

    def _abort_if_stuck(self) -> None:
        if self.transport.get_write_buffer_size():
            self.transport.abort()
