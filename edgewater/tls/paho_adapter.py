"""The paho clients of devices and servers. This is the only module that uses paho's private names.

tests/repository/test_private_names.py fails if one of them moves.
"""

from __future__ import annotations

import contextlib
import socket
import ssl
import struct
import sys
import time
from collections.abc import Callable, Sequence
from itertools import repeat
from typing import Any

import paho.mqtt.client as paho
from paho.mqtt.enums import CallbackAPIVersion

from edgewater.limits import KIB
from edgewater.system.operating_system import set_keepalive_idle
from edgewater.tls.handshake_errors import explain_tls_error, is_unexplained_refusal
from edgewater.tls.http_proxy import HttpProxy, open_connection
from edgewater.tls.sockets import start_tls

_READ_BYTES = 64 * KIB
_RUN_READ_BYTES = 256 * KIB
"""A server reads this much at once, because long runs cost less for each message."""
_PUBACK = struct.Struct("!BBH")
_TCPI_SACKED = struct.Struct("28xI")
"""The field `tcpi_sacked` of Linux's `struct tcp_info`."""
_PROBE_RETRY_S = 5
_PROBES_MAX = 9


def _set_tcp_nodelay(_client: paho.Client, _userdata: Any, sock: Any) -> None:
    # Without this, Nagle's algorithm and delayed ACKs make each QoS 1 exchange take 44 ms.
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


def _read_tcp_queue(sock: Any) -> tuple[int, int]:
    """Return the bytes that the peer's TCP has not acknowledged, and the segments that it holds behind a lost one.

    Both are 0 if the system does not tell.
    """
    if sys.platform == "linux" and sock is not None:
        import fcntl
        import termios

        with contextlib.suppress(OSError, struct.error):
            undelivered = int.from_bytes(fcntl.ioctl(sock, termios.TIOCOUTQ, bytes(4)), sys.byteorder)
            (sacked,) = _TCPI_SACKED.unpack(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCPI_SACKED.size))
            return undelivered, sacked
    return 0, 0


class BasePahoClient(paho.Client):
    """A paho client that sends without delay, explains TLS errors and closes the socket of a failed handshake.

    It uses TLS if `tls` is given. `connect_timeout_s` applies to the TCP connect and to each step of the handshake.
    The other options are paho's.
    """

    def __init__(self, client_id: str, *, tls: ssl.SSLContext | None, connect_timeout_s: float, **options: Any) -> None:
        super().__init__(CallbackAPIVersion.VERSION2, client_id, **options)
        self.connect_timeout = connect_timeout_s
        self.on_socket_open = _set_tcp_nodelay
        self._tls_context = tls
        if tls is not None:
            self.tls_set_context(tls)
        self.proxy: HttpProxy | None = None
        """Set this before connecting."""
        self.tls_error = ""
        """The last TLS error while reading. With TLS 1.3, a rejected certificate is reported after the handshake."""
        self.tls_refused = False
        """Whether that error is a refusal whose cause only the broker's log has."""

    def limit_in_flight(self, messages_max: int) -> None:
        """Set how many messages may be in flight. Call this before the first message of a connection is published."""
        # The public setter refuses once the client is connected, and the broker's limit arrives only in CONNACK.
        self._max_inflight_messages = messages_max

    def drop_callbacks(self) -> None:
        """Stop referring to the client's owner. Call this when its only connection has ended.

        paho closes the two sockets that wake its loop only when the client is freed. In a cycle with its owner, that
        would wait for the garbage collector, which rarely runs in a quiet process.
        """
        self.on_connect = self.on_disconnect = self.on_socket_close = None
        self.on_publish = self.on_subscribe = self.on_message = None

    def _create_socket_connection(self) -> socket.socket:
        # paho's own support for proxies needs PySocks, and does not say why a proxy has refused.
        return open_connection(self.host, self.port, self.proxy, self.connect_timeout)

    def _ssl_wrap_socket(self, tcp_sock: socket.socket) -> ssl.SSLSocket:
        # paho leaves the socket of a failed handshake to the garbage collector.
        assert self._tls_context is not None, "called for TLS only"
        return start_tls(tcp_sock, self._tls_context, self.host, self.connect_timeout)

    def _sock_recv(self, bufsize: int) -> bytes:
        # paho reports every read error to its callbacks as a lost connection.
        try:
            return super()._sock_recv(bufsize)
        except ssl.SSLError as error:
            self.tls_error = explain_tls_error(error)
            self.tls_refused = is_unexplained_refusal(error)
            raise

    def ping(self) -> None:
        """Send a PINGREQ."""
        # paho pings only at the keep-alive of CONNECT, and a short one would let the broker cut slow messages.
        self._send_pingreq()

    def is_awaiting_pingresp(self) -> bool:
        """Return True if the last ping has no response yet. paho has no callback for that."""
        return bool(self._ping_t)


class TruncatingPahoClient(BasePahoClient):
    """A client that truncates packets at about `packet_bytes_max`. paho would read up to 256 MiB into memory."""

    def __init__(self, client_id: str, *, packet_bytes_max: int, **options: Any) -> None:
        super().__init__(client_id, **options)
        self._packet_bytes_max = packet_bytes_max
        self._written_bytes = 0
        self._previous_check = (0, 0, 0, 0)
        self._has_written = self._has_read = False
        self._probe_s = 0

    def check_activity(self) -> tuple[bool, bool]:
        """Return whether the client has been sending since the last call, and whether it has received anything.

        A message that waits for its PUBACK counts as being sent. Call this from the thread that runs the loop.
        """
        activity = self._has_written or bool(self._out_messages), self._has_read
        self._has_written = self._has_read = False
        return activity

    def set_tcp_probes(self, probe_s: int) -> None:
        """Make the kernel send a TCP keep-alive probe after each `probe_s` of silence, or none if that is 0."""
        sock: Any = self.socket()
        if sock is None or probe_s == self._probe_s:
            return

        self._probe_s = probe_s
        if probe_s:
            set_keepalive_idle(sock, probe_s)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, _PROBE_RETRY_S)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, _PROBES_MAX)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, bool(probe_s))

    def check_transfer(self) -> bool:
        """Return True if a transfer in either direction has advanced since the last call, but is still incomplete.

        A ping waits behind such a transfer, so it does not time out in that case. Call this about once a second, from
        the thread that runs the loop.
        """
        written_before, delivered_before, sacked_before, missing_before = self._previous_check
        undelivered, sacked = _read_tcp_queue(self.socket())
        delivered = self._written_bytes - undelivered
        missing = self._in_packet["to_process"]
        self._previous_check = self._written_bytes, delivered, sacked, missing
        # Bytes that are delivered at once prove nothing, because the kernel of a hung broker accepts them too.
        is_sending = delivered_before < delivered < written_before or sacked > sacked_before
        is_receiving = 0 < missing < missing_before
        if is_sending or is_receiving:
            self._ping_t = 0.0  # paho has no way to extend a ping's timeout. This makes it send another ping instead.
        return is_sending or is_receiving

    def _sock_send(self, buf: Any) -> int:
        # paho does not report how much it has written.
        count = super()._sock_send(buf)
        self._written_bytes += count
        self._has_written = True
        # paho means to note each write, but returns before it does. It would ping a busy connection too.
        self._last_msg_out = time.monotonic()
        return count

    def is_awaiting_puback(self, message_id: int) -> bool:
        """Return True if the message was published with QoS 1. This is valid only inside `on_publish`."""
        # paho calls `on_publish` alike for QoS 0 and 1, possibly before `publish` has returned the message's id.
        return message_id in self._out_messages

    def _sock_recv(self, bufsize: int) -> bytes:
        """Read from the socket. For a packet's body, paho passes the number of all missing bytes as `bufsize`."""
        packet = self._in_packet  # paho has no limit on the size of a packet, and no callback while it reads one.
        if bufsize <= _READ_BYTES or len(packet["packet"]) < self._packet_bytes_max:
            data = super()._sock_recv(min(bufsize, _READ_BYTES))
            self._has_read |= bool(data)
            return data
        # More than _READ_BYTES remain, so this never discards the end of the packet, which paho has to see.
        discarded = len(super()._sock_recv(_READ_BYTES))
        if not discarded:
            return b""
        packet["to_process"] -= discarded
        raise BlockingIOError


class PacketFedPahoClient(BasePahoClient):
    """A client for an external event loop. Its socket is opened in advance, and it is fed one packet at a time.

    `on_data` receives the bytes that `fill_buffer` reads. The caller splits them into packets.
    """

    def __init__(self, client_id: str, *, on_data: Callable[[bytes], None], **options: Any) -> None:
        super().__init__(client_id, **options)
        self._on_data = on_data
        self.prepared: Any = None
        """The socket that `prepare` has opened and the next `reconnect()` will use."""
        self._packet = b""
        self._ended = False

    def prepare(self) -> None:
        """Open the TCP connection and do the TLS handshake. Raise OSError or ValueError on failure."""
        sock = self._create_socket_connection()
        self.prepared = sock if self._tls_context is None else self._ssl_wrap_socket(sock)

    def _create_socket(self) -> Any:
        # paho accepts no existing socket, and would block the event loop while it opens one.
        prepared, self.prepared = self.prepared, None
        self._packet = b""
        self._ended = False
        return prepared

    def fill_buffer(self) -> bool:
        """Read from the socket into `on_data`. Return False if no data is available; raise OSError if it is closed."""
        chunks: list[bytes] = []
        missing = _RUN_READ_BYTES
        try:
            while missing and (data := super()._sock_recv(min(missing, _READ_BYTES))):
                chunks.append(data)
                missing -= len(data)
                if len(data) < _READ_BYTES and self._tls_context is None:
                    break  # Only TLS returns less than has arrived: one record, which may hold a single message.
        except BlockingIOError:
            if not chunks:
                return False
        except OSError:
            if not chunks:
                raise  # Otherwise the messages before the error come first, and the next call finds the socket closed.
        if not chunks:
            raise ConnectionError("the broker has closed the connection")
        self._on_data(b"".join(chunks))
        return True

    def feed_packet(self, packet: bytes) -> None:
        """Make paho process exactly this packet."""
        self._packet = packet
        self.loop_read()

    def feed_eof(self) -> None:
        """Make paho see the end of the stream, so that it closes the connection."""
        self._packet = b""
        self._ended = True
        self.loop_read()

    def _sock_recv(self, bufsize: int) -> bytes:
        # paho parses only what it reads itself, so the packet takes the place of the socket.
        data = self._packet[:bufsize]
        self._packet = self._packet[bufsize:]
        if not data and not self._ended:
            raise BlockingIOError
        return data

    def _sock_send(self, buf: Any) -> int:
        # After a failed write, paho closes the socket without reading the TLS alert that would explain the failure.
        try:
            return super()._sock_send(buf)
        except BlockingIOError:
            raise
        except OSError:
            with contextlib.suppress(OSError):
                self.fill_buffer()
            raise

    def acknowledge(self, packet_ids: Sequence[int]) -> None:
        """Send a PUBACK for each packet id, in order."""
        acknowledgements = b"".join(map(_PUBACK.pack, repeat(0x40), repeat(2), packet_ids))
        if acknowledgements:
            # paho's `ack()` makes one system call per PUBACK, which is a quarter of the cost of a message.
            self.send_packets(acknowledgements)

    def send_packets(self, packets: bytes) -> None:
        """Send encoded packets that get no answer, in one write. paho's public methods write each packet separately."""
        self._packet_queue(paho.PUBACK, packets, 0, 0)  # paho does nothing more after writing this type of packet.
