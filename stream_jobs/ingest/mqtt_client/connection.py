"""An MQTT connection that is driven by its owner's event loop, and reads from the socket only when asked to.

It uses MQTT 3.1.1 or 5 and a clean session. There is no network thread. `read()` passes each message straight to
the receiver and stops when the receiver is full, so a slow log applies backpressure to the broker instead of filling
memory. Only the socket is opened in a separate thread, because an unreachable host takes seconds and must not delay
other brokers.

Guarantees: a message is acknowledged to the broker once it has been passed to the receiver. If it is lost after that,
the device still has it, until the bridge acknowledges it. A subscription that the broker refuses or does not answer
ends the connection, so `connected` never hides a missing subscription for longer than _RESUBSCRIBE_TIMEOUT_S.

Limits: one packet of up to PACKET_BYTES_MAX is in memory. At most PUBLISHES_MAX outgoing messages are unacknowledged,
and the connection is dropped if the broker then acknowledges none of them for STUCK_S. With MQTT 5, at most RECEIVE_MAX
incoming messages are unacknowledged. Reconnects back off from 0.1 to 5 s.
"""

import re
import select
import ssl
import time
from collections.abc import Callable, Iterator
from typing import Any

from edgewater.errors import DecodeError
from edgewater.protocol.mqtt_reason_codes import advice_for_reason_code, explain_close_before_connack
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.system.backoff import Backoff
from edgewater.system.operating_system import POLL_PEER_CLOSED
from edgewater.tls.certificate_names import MQTT_SERVICE
from edgewater.tls.handshake_errors import explain_tls_error
from edgewater.tls.server_check import create_anonymous_context
from edgewater.tls.service_context import get_service_context

from .broker_log import BrokerLog
from .packets import Publish, PublishRun
from .paho_client import KEEPALIVE_S, ConnectAttempt, PahoClient

STUCK_S = 10.0
_ANSWER_TIMEOUT_S = 10.0
_RESUBSCRIBE_TIMEOUT_S = 30.0
"""The answer to a later SUBSCRIBE may be behind other messages, which are not read while there is backpressure."""
_RETRY_S = (0.1, 5.0)
_FAILED = 0x80
_CLIENT_ID_REFUSED_CODE = 0x85
_LOGIN_REFUSED_CODES = (0x86, 0x87)
_LOGIN_ADVICE = "check user and password in the URL of the setting mqtt, or the certificate in the setting identity"

_BROKER_REASON_CODES = frozenset(range(0x81, 0x100))
"""The failure codes that can only come from a broker. paho itself uses 0x80."""

Receiver = Callable[[str, bytes], bool]
"""Takes (topic, payload) and returns whether there is capacity for more messages."""


class MqttConnection:
    """A connection and its subscriptions, restored whenever it breaks. `state` is shown in the status."""

    def __init__(
        self,
        url: str,
        client_id: str,
        filters: list[str],
        receiver: Receiver,
        *,
        version: str = "3.1.1",
        identity: str = "",
        subscribe_filters_max: int = 0,
        limit_advice: str = "",
        log: BrokerLog | None = None,
        keepalive_s: int = KEEPALIVE_S,
    ) -> None:
        """`identity` is the folder with the client certificate for an mqtts broker.

        If it is empty, no certificate is presented and the system's CAs are trusted. A SUBSCRIBE or UNSUBSCRIBE has
        at most `subscribe_filters_max` filters (0: any number). `limit_advice` is added to the message about a failed
        subscription. Several connections to one broker share a `log`.
        """
        address = parse_mqtt_url(url)
        self._host = address.host
        self._port = address.port
        self.name = address.host_and_port
        self._version = version
        self._keepalive_s = keepalive_s
        self._filters = list(filters)
        self._has_identity = bool(identity)
        self._subscribe_filters_max = subscribe_filters_max
        self._limit_advice = f"; {limit_advice}" if limit_advice else ""
        self._log = log or BrokerLog()
        self._resubscribe_deadline_s: float | None = None
        self._pending_subscribes: dict[int, list[str]] = {}
        self._subscribed: set[str] = set()
        self._receiver = receiver
        self._has_capacity = True
        self._read_count = 0
        self._to_acknowledge: list[int] = []
        self._retry_at_s = 0.0
        self._backoff = Backoff(*_RETRY_S)
        self._handshake_deadline_s = 0.0
        self._stuck_since_s: float | None = None
        self._attempt: ConnectAttempt | None = None
        self.problem = ""
        """The last problem since the connection was made, as a phrase that follows the broker's name, or ""."""
        self.subscription_refused = False
        self.client_id_refused = False
        """Whether the last attempt that has ended was refused for its client id."""
        self.client_id_advice = advice_for_reason_code(_CLIENT_ID_REFUSED_CODE)
        self.state = "disconnected"
        self.unread = False
        """Whether `read()` stopped early. Buffered messages may then remain, and they do not wake up `poll`."""
        self.window_may_be_full = False
        """Whether the last read was so large that the broker may have held messages back until its PUBACKs."""
        self._largest_read = 0
        self._is_collecting = False
        self._collected: list[tuple[str, bytes]] = []
        self.connects = 0
        tls = None
        if address.tls:
            tls = get_service_context(identity, MQTT_SERVICE) or create_anonymous_context(MQTT_SERVICE)
        client = PahoClient(client_id, version=version, persistent=self.persistent, tls=tls)
        if address.user is not None:
            client.username_pw_set(address.user, address.password)
        client.on_connect = self._on_connect
        client.on_subscribe = self._on_subscribe
        client.on_publish = self._on_publish
        client.on_disconnect = self._on_disconnect
        self._client = client

    unreachable_advice = "check the setting mqtt, and that the broker runs"
    persistent = False
    """Whether the broker keeps the session between connections.

    If so, the client id is stable and messages are acknowledged manually.
    """

    # paho's callbacks, all called from within `read`, `write`, `tick` or `close`

    def _on_connect(self, _client: Any, _userdata: Any, _flags: Any, code: Any, properties: Any) -> None:
        if code.is_failure:
            self.state = f"refused: {code}"
            self._log_problem(f"refuses the connection: {code}; {self._advise_on_refusal(code.value)}")
            self.client_id_refused = code.value == _CLIENT_ID_REFUSED_CODE
            return
        self.state = "subscribing"
        self._client.limit_in_flight(getattr(properties, "ReceiveMaximum", 65_535))
        self._pending_subscribes.clear()
        self._subscribed.clear()
        self._sync_subscriptions()

    def _advise_on_refusal(self, code: int) -> str:
        if code == _CLIENT_ID_REFUSED_CODE:
            return self.client_id_advice
        return _LOGIN_ADVICE if code in _LOGIN_REFUSED_CODES else advice_for_reason_code(code)

    def _sync_subscriptions(self) -> None:
        """Subscribe to the filters that have not been requested yet, and unsubscribe from those that were removed."""
        pending = {name for names in self._pending_subscribes.values() for name in names}
        new = [name for name in self._filters if name not in self._subscribed and name not in pending]
        removed = sorted(self._subscribed.difference(self._filters))
        for names in self._split_into_packets(new):
            _, message_id = self._client.subscribe([(name, 1) for name in names])
            if message_id is not None:
                self._pending_subscribes[message_id] = names
        for names in self._split_into_packets(removed):
            self._client.unsubscribe(names)
        self._subscribed.difference_update(removed)
        if not self._pending_subscribes:
            self._resubscribe_deadline_s = None
            if self.state == "subscribing":
                self._mark_connected()

    def _split_into_packets(self, names: list[str]) -> list[list[str]]:
        size = self._subscribe_filters_max or len(names) or 1
        return [names[first : first + size] for first in range(0, len(names), size)]

    def _on_subscribe(self, _client: Any, _userdata: Any, mid: int, codes: list[Any], _properties: Any) -> None:
        if self.state == "subscription refused":
            return  # An earlier SUBSCRIBE was refused, and the connection is closing.
        names = self._pending_subscribes.pop(mid, [])
        refused = [(name, code) for name, code in zip(names, codes, strict=False) if code.value >= _FAILED]
        if refused:
            name, code = refused[0]
            reason = f" ({code})" if self._version == "5" else ""
            self._log_subscription_problem(f"refuses the subscription to {_generalize(name)}{reason}")
            self.state = "subscription refused"
            self.subscription_refused = True
            self._client.disconnect()
            return
        self._subscribed.update(names)
        self._sync_subscriptions()

    def _log_subscription_problem(self, problem: str) -> None:
        self._log_problem(
            f"{problem}; allow it to the user in the setting mqtt or the certificate in identity{self._limit_advice}"
        )

    def _log_unanswered_subscription(self, event: str) -> None:
        name = next(iter(self._pending_subscribes.values()))[0]
        self._log_subscription_problem(f"{event} the subscription to {_generalize(name)}")

    def _mark_connected(self) -> None:
        self.state = "connected"
        self.subscription_refused = self.client_id_refused = False
        self.connects += 1
        self.problem = self._client.tls_error = ""
        self._stuck_since_s = None
        self._backoff.reset()
        self._log.record_connect(self, f"connected to MQTT broker {self.name} with MQTT {self._version}")

    def _on_publish(self, _client: Any, _userdata: Any, _mid: int, code: Any, _properties: Any) -> None:
        self._stuck_since_s = None
        if self._version == "5" and code.is_failure:
            self._log_problem(f"refuses a message to a device: {code}; {advice_for_reason_code(code.value)}")

    def _on_disconnect(self, _client: Any, _userdata: Any, _flags: Any, code: Any, _properties: Any) -> None:
        self._log.record_disconnect(self)
        self._largest_read = 0
        self.window_may_be_full = False
        if self.state in ("connected", "subscribing") and self._pending_subscribes:
            # This is how AWS IoT Core refuses a subscription with MQTT 3.1.1.
            self._log_unanswered_subscription("closed the connection instead of confirming")
        elif self.state in ("connected", "subscribing"):
            reason = (
                f"{code}; {advice_for_reason_code(code.value)}"
                if self._version == "5" and code.value in _BROKER_REASON_CODES
                else f"{code}"
            )
            self._log.warn(f"MQTT connection to {self.name} was lost ({reason})")
        elif self.state == "connecting":
            tls_error = self._client.tls_error
            self._log_problem(
                f"closed the connection: {tls_error}" if tls_error else explain_close_before_connack(self._version)
            )
        self._pending_subscribes.clear()
        self._resubscribe_deadline_s = None
        if self.state != "paused" and "refused" not in self.state:
            self.state = "disconnected"

    def _deliver(self, runs: Iterator[PublishRun]) -> None:
        """Pass on the runs of one read while there is capacity. Those that are not taken stay buffered."""
        for run in runs:
            self._on_run_received(run)
            if not self._has_capacity:
                return

    def _on_run_received(self, run: PublishRun) -> None:
        for index in range(len(run)):
            self._on_publish_received(run.get(index))
            if not self._has_capacity:
                self._put_back(run, index + 1)
                return

    def _on_publish_received(self, message: Publish) -> None:
        self._has_capacity = self._receiver(message.topic, message.payload)

    # Interface for the event loop

    @property
    def connected(self) -> bool:
        """Whether the broker has confirmed the subscriptions."""
        return self.state == "connected"

    def subscribe(self, filters: list[str]) -> None:
        """Replace the topic filters for this and all later connections. Only the differences are sent to the broker."""
        self._filters = list(filters)
        if self.state in ("connected", "subscribing"):
            self._sync_subscriptions()

    def fileno(self) -> int:
        """Return the socket's file descriptor, or -1 if there is no socket."""
        sock = self._client.socket()
        return -1 if sock is None else sock.fileno()

    @property
    def wants_write(self) -> bool:
        """Whether outgoing data is queued."""
        return self._client.want_write()

    def register(self, poll: select.poll, *, reading: bool) -> None:
        """Register the socket with `poll`: for incoming data if `reading`, otherwise only for a hang-up."""
        if (fd := self.fileno()) >= 0:
            # Always read until the subscriptions are confirmed, since there are no messages to hold back yet.
            events = select.POLLIN if reading or not self.connected else POLL_PEER_CLOSED
            poll.register(fd, events | (select.POLLOUT if self.wants_write else 0))

    def exchange(self, ready: dict[int, int], messages_max: int, has_capacity: Callable[[], bool]) -> None:
        """Write and read if the socket is ready or messages are buffered. `ready` maps descriptors to `poll` events."""
        events = ready.get(self.fileno(), 0)
        if events & select.POLLOUT:
            self.write()
        if self.unread and has_capacity():
            self.read(messages_max)
        elif events & ~select.POLLOUT:
            if has_capacity() or not self.connected:
                self.read(messages_max)
            elif events & (POLL_PEER_CLOSED | select.POLLHUP | select.POLLERR):
                self.abort()

    def read(self, messages_max: int) -> int:
        """Pass up to `messages_max` messages to the receiver while it has capacity, and return how many were passed."""
        client = self._client
        self._has_capacity = True
        self._read_count = 0
        self.unread = False
        try:
            self._deliver(self._take_runs(messages_max))
            self.unread = client.socket() is not None and (not self._has_capacity or self._read_count >= messages_max)
        except OSError:
            client.feed_eof()
        except DecodeError as error:
            self._log_problem(f"sends data that is not MQTT {self._version} ({error}); check the setting mqtt")
            self._drop("disconnected")

        if client.socket() is not None:
            # MQTT does not tell the size of the broker's window, but no read can exceed it.
            self._largest_read = max(self._largest_read, len(self._to_acknowledge))
            self.window_may_be_full = 2 * len(self._to_acknowledge) > self._largest_read
        if self._to_acknowledge:
            client.acknowledge(self._to_acknowledge)
            self._to_acknowledge.clear()
        return self._read_count

    def _take_runs(self, messages_max: int) -> Iterator[PublishRun]:
        """Yield the messages that have arrived, and handle the other packets between them.

        Unless the session is persistent, each message that was yielded is acknowledged at the end of `read()`.
        """
        client = self._client
        while self._read_count < messages_max and client.socket() is not None:
            packet = client.incoming.next_run(messages_max - self._read_count)
            if isinstance(packet, PublishRun):
                self._read_count += len(packet)
                if not self.persistent:
                    self._to_acknowledge += filter(None, packet.packet_ids)
                yield packet
            elif packet is not None:
                client.feed_packet(packet)
            elif not client.fill_buffer():
                return

    def _put_back(self, run: PublishRun, taken: int) -> None:
        """Leave the messages of the last run, after the first `taken`, unacknowledged and for the next `read()`."""
        if taken == len(run):
            return
        self._client.incoming.put_back(taken)
        self._read_count -= len(run) - taken
        with_qos_1 = sum(map(bool, run.packet_ids[taken:]))
        del self._to_acknowledge[len(self._to_acknowledge) - with_qos_1 :]

    def write(self) -> None:
        """Send as much of the queued data as the socket accepts."""
        self._client.loop_write()

    def tick(self, now_s: float) -> None:
        """Keep the connection alive, and reconnect when due. Call this at least about once a second."""
        if self._attempt is not None:
            if self._attempt.done:
                self._finish_connect_attempt(now_s, self._attempt)
        elif self._client.socket() is not None:
            self._client.loop_misc()
            if self._is_subscription_overdue(now_s):
                self._log_unanswered_subscription("does not answer")
                self._drop("disconnected")
            elif self.state in ("connecting", "subscribing") and now_s > self._handshake_deadline_s:
                self._log_problem("does not answer; check that the setting mqtt names a working MQTT broker")
                self._drop("disconnected")
            elif self._stuck_since_s is not None and now_s - self._stuck_since_s > STUCK_S:
                self._log_problem(f"has acknowledged nothing for {STUCK_S:g} s; check that it works")
                self._drop("disconnected")
        elif now_s >= self._retry_at_s:
            self.state = "connecting"
            self._attempt = self._client.start_connect(self._host, self._port, self._keepalive_s)

    def _is_subscription_overdue(self, now_s: float) -> bool:
        if not self._pending_subscribes:
            return False
        if not self.connected:
            return self.state == "subscribing" and now_s > self._handshake_deadline_s
        if self._resubscribe_deadline_s is None:
            self._resubscribe_deadline_s = now_s + _RESUBSCRIBE_TIMEOUT_S
        return now_s > self._resubscribe_deadline_s

    def _finish_connect_attempt(self, now_s: float, attempt: ConnectAttempt) -> None:
        """Send CONNECT over the attempt's socket, or report why the attempt failed."""
        self._attempt = None
        self._retry_at_s = now_s + self._backoff.next_s()
        self._handshake_deadline_s = now_s + _ANSWER_TIMEOUT_S
        error = attempt.error
        if error is None:
            try:
                self._client.reconnect()
                return
            except (OSError, ValueError) as failure:
                error = failure
        if isinstance(error, ssl.SSLCertVerificationError) and not self._has_identity:
            self._log_problem(
                f"cannot be reached over TLS: its certificate is not accepted ({error.verify_message}); check the host "
                "in the setting mqtt; for a private CA, set identity or the variable SSL_CERT_FILE"
            )
        elif isinstance(error, ssl.SSLError):
            self._log_problem(f"cannot be reached over TLS: {explain_tls_error(error)}")
        else:
            reason = getattr(error, "strerror", None) or error
            self._log_problem(f"cannot be reached: {reason}; {self.unreachable_advice}")
        self.state = "unreachable"

    def _log_problem(self, problem: str) -> None:
        """Log a problem with the broker, unless an earlier attempt had the same."""
        self.problem = problem
        self.client_id_refused = False
        self._log.warn(f"MQTT broker {self.name} {problem}; trying again")

    def pause(self) -> None:
        """Disconnect until `tick()` is called again. The broker queues nothing for a clean session."""
        if self.state != "paused":
            self._drop("paused")

    def abort(self) -> None:
        """Drop a connection that the broker closed while reading was suspended, along with its unread messages."""
        if self.state in ("connected", "subscribing"):
            self._log.warn(f"MQTT connection to {self.name} was lost while reading was suspended")
        self._drop("disconnected")

    def publish(self, topic: str, payload: bytes) -> bool:
        """Publish with QoS 1, not retained. Return False if disconnected or if too many messages are unacknowledged."""
        if not self.connected:
            return False
        sent = self._client.send(topic, payload)
        if not sent and self._stuck_since_s is None:
            self._stuck_since_s = time.monotonic()
        return sent

    def collect(self, topic: str, payload: bytes) -> bool:
        """Publish one of several messages whose loss does no harm. Call `send_collected()` after the last one.

        The first goes through `publish()`, so that a broker that refuses or ignores messages is noticed. So do all of
        them while the socket is full, which bounds the queue. The others get QoS 0. Return False as `publish()` does.
        """
        if self._is_collecting and not self.wants_write:
            self._collected.append((topic, payload))
            return True

        self._is_collecting = self.publish(topic, payload)
        return self._is_collecting

    def send_collected(self) -> None:
        """Send the collected messages in one write."""
        if self._collected and self.connected:
            self._client.send_together(self._collected)
        self._collected.clear()
        self._is_collecting = False

    def publish_qos0(self, topic: str, payload: bytes) -> None:
        """Publish with QoS 0 if connected. Nothing is queued for a later connection."""
        if self.connected:
            self._client.publish(topic, payload)

    def close(self) -> None:
        self._drop("closed")

    def _drop(self, state: str) -> None:
        self.state = state
        self._stuck_since_s = None
        if self._attempt is not None:
            self._attempt.abandon()
            self._attempt = None
        self._client.disconnect()
        self._client.loop_write()  # closes the socket once the packet is out
        if self._client.socket() is not None:  # the broker is not reading, so close the socket from this side
            self._client.feed_eof()
        self.state = state
        self.unread = False


def _generalize(topic_filter: str) -> str:
    """Return the same text for the filters of all shards, because it varies which of them a broker refuses first."""
    return re.sub(r"^edgewater/\w+/\d+/\+$", "edgewater/{batch,hello,report}/SHARD/+", topic_filter)
