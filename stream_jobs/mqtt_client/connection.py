"""An MQTT connection driven by its owner's loop: nothing is read from the socket unless asked for.

MQTT 3.1.1 or 5, clean session, QoS 1. There is no network thread: `read` hands each message to the receiver at once
and stops when the receiver is full, so a slow log slows the broker down instead of filling memory. Only the socket is
made in a thread of its own, since a host that is away takes seconds, and other brokers are not to wait for it.

**Delivery**: a message is acknowledged to the broker when it was handed over; what is lost here the device still
has, until it is told an acknowledgement. **Bounds**: one packet of PACKET_BYTES_MAX in memory,
PUBLISHES_MAX answers not yet acknowledged by the broker, STUCK_S until a broker that acknowledges none of them is given
up; with MQTT 5 RECEIVE_MAX messages not yet acknowledged here; connecting again waits 0.1 to 5 s.
"""

from __future__ import annotations

import contextlib
import logging
import select
import socket
import ssl
import time
from collections.abc import Callable
from typing import Any

from edgewater.errors import DecodeError
from edgewater.protocol.mqtt_reason_codes import advice, advice_on_connect, closed_unanswered
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.system.backoff import Backoff
from edgewater.tls.handshake_errors import explained
from edgewater.tls.service_context import context_of

from .packets import Publish
from .paho_client import ConnectAttempt, PahoClient

__all__ = ["MqttConnection", "Receiver"]

_log = logging.getLogger(__name__)

STUCK_S = 10.0
_ANSWER_TIMEOUT_S = 10.0
_RETRY_S = (0.1, 5.0)
_FAILED = 0x80

_SAID = frozenset(range(0x81, 0x100))
"""Reasons that only a broker gives; paho itself uses 0x80."""

Receiver = Callable[[str, bytes], bool]
"""Takes (topic, payload) and says whether there is room for more."""


class MqttConnection:
    """One connection with its subscriptions, made again whenever it breaks. `state` is for people."""

    def __init__(
        self,
        url: str,
        client_id: str,
        filters: list[str],
        receiver: Receiver,
        *,
        version: str = "3.1.1",
        identity: str = "",
    ) -> None:
        """`identity` names the folder of the certificate that is shown to an mqtts broker; empty: none is, and the
        system's authorities are trusted."""
        address = parse_mqtt_url(url)
        self._host, self._port, self.name = address.host, address.port, address.place
        self._version = version
        self._wanted = list(filters)
        self._asked: dict[int, list[str]] = {}
        self._subscribed: set[str] = set()
        self._receiver = receiver
        self._room = True
        self._to_acknowledge: list[int] = []
        self._retry_at_s = 0.0
        self._backoff = Backoff(*_RETRY_S)
        self._answer_until_s = 0.0
        self._stuck_since_s: float | None = None
        self._attempt: ConnectAttempt | None = None
        self._told = ""
        self.state = "disconnected"
        self.unread = False
        """Whether `read` has stopped before the end of what was there: then the socket may wake no poll."""
        self.connects = 0
        client = PahoClient(client_id, version=version, persistent=self.persistent)
        if address.tls:
            client.tls_set_context(context_of(identity) or ssl.create_default_context())
        if address.user is not None:
            client.username_pw_set(address.user, address.password)
        client.on_socket_open = self._on_socket_open
        client.on_connect = self._on_connect
        client.on_subscribe = self._on_subscribe
        client.on_publish = self._on_publish
        client.on_disconnect = self._on_disconnect
        self._client = client

    persistent = False
    """Whether the broker keeps the session while we are away: then the client id is stable, and messages are
    acknowledged by hand."""

    # paho's callbacks, all called from within `read`, `write`, `tick` or `close`

    def _on_socket_open(self, _client: Any, _userdata: Any, opened: Any) -> None:
        self._client.opened()
        with contextlib.suppress(OSError):
            opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def _on_connect(self, _client: Any, _userdata: Any, _flags: Any, code: Any, properties: Any) -> None:
        if code.is_failure:
            self.state = f"refused: {code}"
            self._tell(f"refuses the connection: {code}; {advice_on_connect(code.value)}")
            return
        self.state = "subscribing"
        self._client.keep_to(getattr(properties, "ReceiveMaximum", 65_535))
        self._asked.clear()
        self._subscribed.clear()
        self._ask()

    def _ask(self) -> None:
        """Ask the broker for the filters that are wanted and not asked for yet, and give up those no longer wanted."""
        under_way = {name for names in self._asked.values() for name in names}
        new = [name for name in self._wanted if name not in self._subscribed and name not in under_way]
        gone = sorted(self._subscribed.difference(self._wanted))
        if new:
            _, message_id = self._client.subscribe([(name, 1) for name in new])
            if message_id is not None:
                self._asked[message_id] = new
        if gone:
            self._client.unsubscribe(gone)
            self._subscribed.difference_update(gone)
        if not self._asked and self.state == "subscribing":
            self._stands()

    def _on_subscribe(self, _client: Any, _userdata: Any, mid: int, codes: list[Any], _properties: Any) -> None:
        names = self._asked.pop(mid, [])
        refused = [(name, code) for name, code in zip(names, codes, strict=False) if code.value >= _FAILED]
        if refused:
            reason = f" ({refused[0][1]}; {advice(refused[0][1].value)})" if self._version == "5" else ""
            listed = ", ".join(name for name, _ in refused[:5])
            self._tell(f"refuses the subscription to {listed}; allow it to this client{reason}")
            self.state = "subscription refused"
            self._client.disconnect()
            return
        self._subscribed.update(names)
        self._ask()

    def _stands(self) -> None:
        self.state = "connected"
        self.connects += 1
        self._told = self._client.refusal = ""
        self._stuck_since_s = None
        self._backoff.reset()
        _log.info("connected to MQTT broker %s with MQTT %s", self.name, self._version)

    def _on_publish(self, _client: Any, _userdata: Any, _mid: int, code: Any, _properties: Any) -> None:
        self._stuck_since_s = None
        if self._version == "5" and code.is_failure:
            self._tell(f"refuses a message to a device: {code}; {advice(code.value)}")

    def _on_disconnect(self, _client: Any, _userdata: Any, _flags: Any, code: Any, _properties: Any) -> None:
        if self.state in ("connected", "subscribing"):
            what = f"{code}; {advice(code.value)}" if self._version == "5" and code.value in _SAID else f"{code}"
            _log.warning("MQTT connection to %s is gone (%s)", self.name, what)
        elif self.state == "connecting":
            self._tell(self._client.refusal or closed_unanswered(self._version))
        if self.state != "paused":
            self.state = "disconnected"

    def _take(self, message: Publish) -> None:
        """Hand it over; what is handed over is acknowledged at the end of `read`."""
        self._room = self._receiver(message.topic, message.payload)
        if message.qos:
            self._to_acknowledge.append(message.packet_id)

    # For the loop

    @property
    def connected(self) -> bool:
        """Whether the broker has confirmed the subscriptions."""
        return self.state == "connected"

    def subscribe(self, filters: list[str]) -> None:
        """From now on these filters, on this connection (only what differs is asked for) and on each later one."""
        self._wanted = list(filters)
        if self.state in ("connected", "subscribing"):
            self._ask()

    def fileno(self) -> int:
        """The socket to wait for, or -1."""
        found = self._client.socket()
        return -1 if found is None else found.fileno()

    @property
    def wants_write(self) -> bool:
        """Whether something waits to be sent."""
        return self._client.want_write()

    def register(self, poll: select.poll, *, reading: bool) -> None:
        """Wait for the socket: for messages where they are read, else only for its end."""
        if (number := self.fileno()) >= 0:
            # Until the subscriptions stand there is nothing to hold back.
            wanted = select.POLLIN if reading or not self.connected else select.POLLRDHUP
            poll.register(number, wanted | (select.POLLOUT if self.wants_write else 0))

    def exchange(self, ready: dict[int, int], messages_max: int, room: Callable[[], bool]) -> None:
        """Write and read where `ready` (descriptor -> events of `poll`) says so, or messages were left unread."""
        events = ready.get(self.fileno(), 0)
        if events & select.POLLOUT:
            self.write()
        if self.unread and room():
            self.read(messages_max)
        elif events & ~select.POLLOUT:
            if room() or not self.connected:
                self.read(messages_max)
            elif events & (select.POLLRDHUP | select.POLLHUP | select.POLLERR):
                self.give_up()

    def read(self, messages_max: int) -> int:
        """Hand over what has arrived, at most about `messages_max` and while the receiver has room."""
        received, client = 0, self._client
        self._room, self.unread = True, False
        try:
            while client.socket() is not None:
                if not self._room or received >= messages_max:
                    self.unread = True
                    break
                found = client.incoming.next()
                if isinstance(found, Publish):
                    received += 1
                    self._take(found)
                elif found is not None:
                    client.give(found)
                elif not client.fill():
                    break
        except OSError:
            client.end()
        except DecodeError as error:
            self._tell(f"sends what is no MQTT {self._version} ({error}); check the setting mqtt")
            self._drop("disconnected")
        if self._to_acknowledge:
            client.acknowledge(self._to_acknowledge)
            self._to_acknowledge.clear()
        return received

    def write(self) -> None:
        """Send what waits, as far as the socket takes it."""
        self._client.loop_write()

    def tick(self, now_s: float) -> None:
        """Keep the connection alive; connect again when it is time to. Call about every second at least."""
        if self._attempt is not None:
            if self._attempt.done:
                self._begin(now_s, self._attempt)
        elif self._client.socket() is not None:
            self._client.loop_misc()
            if self.state in ("connecting", "subscribing") and now_s > self._answer_until_s:
                self._tell("does not answer; check that it is an MQTT broker, and works")
                self._drop("disconnected")
            elif self._stuck_since_s is not None and now_s - self._stuck_since_s > STUCK_S:
                self._tell(f"acknowledges nothing for {STUCK_S:g} s; check that it works")
                self._drop("disconnected")
        elif now_s >= self._retry_at_s:
            self.state = "connecting"
            self._attempt = self._client.begin(self._host, self._port)

    def _begin(self, now_s: float, attempt: ConnectAttempt) -> None:
        """The socket is made, or could not be."""
        self._attempt = None
        self._retry_at_s = now_s + self._backoff.next_s()
        self._answer_until_s = now_s + _ANSWER_TIMEOUT_S
        error = attempt.error
        if error is None:
            try:
                self._client.reconnect()
                return
            except (OSError, ValueError) as failure:
                error = failure
        if isinstance(error, ssl.SSLError):
            self._tell(f"cannot be spoken to with TLS: {explained(error)}")
        else:
            reason = getattr(error, "strerror", None) or error
            self._tell(f"cannot be reached: {reason}; check the setting mqtt, and that the broker runs")
        self.state = "unreachable"

    def _tell(self, problem: str) -> None:
        """Say what is wrong with the broker once, not at each attempt, and again when it changes."""
        if problem != self._told:
            _log.warning("MQTT broker %s %s; trying again", self.name, problem)
        self._told = problem

    def pause(self) -> None:
        """Disconnect, for as long as `tick` is not called: the broker keeps nothing for a clean session."""
        if self.state != "paused":
            self._drop("paused")

    def give_up(self) -> None:
        """The other side has ended the connection while nobody reads: forget it, with what was left to read."""
        if self.state in ("connected", "subscribing"):
            _log.warning("MQTT connection to %s is gone while nothing was read", self.name)
        self._drop("disconnected")

    def publish(self, topic: str, payload: bytes) -> bool:
        """Send with QoS 1, not retained; False: not connected, or too many are unanswered."""
        if not self.connected:
            return False
        sent = self._client.send(topic, payload)
        if not sent and self._stuck_since_s is None:
            self._stuck_since_s = time.monotonic()
        return sent

    def tell(self, topic: str, payload: bytes) -> None:
        """Send with QoS 0, or not at all: nothing is kept for a later connection."""
        if self.connected:
            self._client.publish(topic, payload)

    def close(self) -> None:
        """Disconnect for good."""
        self._drop("closed")

    def _drop(self, state: str) -> None:
        self.state = state
        self._stuck_since_s = None
        if self._attempt is not None:
            self._attempt.abandon()
            self._attempt = None
        self._client.disconnect()
        self._client.loop_write()  # closes the socket once the packet is out
        if self._client.socket() is not None:  # the broker takes nothing: end the connection ourselves
            self._client.end()
        self.state, self.unread = state, False
