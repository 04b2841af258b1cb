"""A scripted device for bridge tests. It implements only the acknowledgement protocol and uses a list as its spool.

It trims only on acknowledgements and remembers every accepted batch for later checks. At most WINDOW batches are
unacknowledged.
"""

import secrets
import ssl
import threading
import time
from typing import Any, Self

import paho.mqtt.client as paho
from paho.mqtt.enums import CallbackAPIVersion

from edgewater.errors import DecodeError
from edgewater.protocol.acknowledgements import INVITATION, SpooledEpoch, decode_acknowledgement, encode, make_hello
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.protocol.names import new_epoch
from edgewater.protocol.topics import ack_topic, batch_topic, hello_topic
from edgewater.protocol.wire import encode_batch
from tests.support.wait import DEADLINE_S

WINDOW = 200
STALL_S = 0.5
STALL_MAX_S = 8.0
"""The stall timeout doubles up to this limit, as the agent's does. Otherwise resends would swamp a busy bridge."""


class ScriptedDevice:
    """A device with one epoch. `accept` adds batches, and a thread sends them until they are acknowledged."""

    def __init__(
        self,
        url: str,
        name: str,
        body_bytes: int = 100,
        window: int = WINDOW,
        version: str = "3.1.1",
        tls: ssl.SSLContext | None = None,
    ) -> None:
        address = parse_mqtt_url(url)
        self._address = address.host, address.port
        self.name = name
        self.epoch = new_epoch(time.time_ns() // 1000, secrets.randbits(32), 0)
        self.first_seq = 1
        self.accepted = 0
        self.trimmed = 0
        self.latencies_s: list[float] = []
        self.acknowledgement_messages = 0
        self.invitations = 0
        self.maker = True
        self._body = bytes(body_bytes)
        self._window = window
        self._sent = 0
        self._sent_at: dict[int, float] = {}
        self._nonce = b""
        self._welcome = False
        self._away = False
        self._changed = threading.Condition()
        self._ended = False
        protocol = paho.MQTTv5 if version == "5" else paho.MQTTv311
        client = paho.Client(CallbackAPIVersion.VERSION2, f"{name}-{secrets.token_hex(3)}", protocol=protocol)
        client.reconnect_delay_set(1, 1)
        client.max_inflight_messages_set(window * 2)
        client.on_connect = self._on_connect
        client.on_message = self._on_message
        if tls is not None:
            client.tls_set_context(tls)
        self._client = client
        self._thread = threading.Thread(target=self._send, name=name, daemon=True)

    def message(self, seq: int) -> bytes:
        """Return the batch with this seq. Its body and row count are derived from the seq."""
        return encode_batch(
            seq.to_bytes(8, "little") + self._body,
            device=self.name,
            epoch=self.epoch,
            seq=seq,
            rows=seq % 1000 + 1,
            stream="readings",
            compress=False,
        )

    def accept(self, count: int) -> None:
        """Add `count` batches to the spool."""
        with self._changed:
            self.accepted += count
            self._changed.notify()

    @property
    def drained(self) -> bool:
        """True if every accepted batch has been acknowledged."""
        return self.trimmed >= self.accepted

    @property
    def welcome(self) -> bool:
        """True if a bridge has answered the last hello. The device sends batches only then."""
        return self._welcome

    def _on_connect(self, client: paho.Client, userdata: Any, flags: Any, code: Any, properties: Any) -> None:
        client.subscribe(ack_topic(self.name), 1)
        with self._changed:
            self._welcome = False
            self._nonce = secrets.token_bytes(8)
        self._hello()

    def _hello(self) -> None:
        session = SpooledEpoch(self.epoch, max(self.first_seq, self.trimmed + 1), self.maker)
        self._client.publish(hello_topic(self.name), encode(make_hello(self._nonce, (session,))), qos=1)

    def _on_message(self, client: paho.Client, userdata: Any, message: paho.MQTTMessage) -> None:
        try:
            answer = decode_acknowledgement(bytes(message.payload))
        except DecodeError:
            return
        with self._changed:
            if self._away:
                return
            if answer.nonce == INVITATION:
                self.invitations += 1
                self._welcome = False
        if answer.nonce == INVITATION:
            self._hello()
            return
        with self._changed:
            if answer.nonce != self._nonce:
                return
            self.acknowledgement_messages += 1
            acknowledged = dict(answer.acknowledgements).get(self.epoch)
            if acknowledged is None:
                return
            now = time.monotonic()
            for seq in range(self.trimmed + 1, acknowledged + 1):
                if seq in self._sent_at:
                    self.latencies_s.append(now - self._sent_at.pop(seq))
            self.trimmed = max(self.trimmed, acknowledged)
            if not self._welcome:
                self._welcome, self._sent = True, self.trimmed
            self._changed.notify()

    def _send(self) -> None:
        progress_at, last, stall_s = time.monotonic(), -1, STALL_S
        while not self._ended:
            with self._changed:
                ready = self._welcome and self._sent < min(self.accepted, self.trimmed + self._window)
                if not ready:
                    self._changed.wait(0.05)
                if self.trimmed != last or self.drained:
                    last, progress_at, stall_s = self.trimmed, time.monotonic(), STALL_S
                stalled = time.monotonic() - progress_at > stall_s
                if stalled:
                    self._welcome, progress_at, stall_s = False, time.monotonic(), min(2 * stall_s, STALL_MAX_S)
                upto = min(self.accepted, self.trimmed + self._window) if self._welcome else self._sent
                todo = range(max(self._sent, self.first_seq - 1) + 1, upto + 1)
                self._sent = max(self._sent, upto)
                for seq in todo:
                    self._sent_at.setdefault(seq, time.monotonic())
            if stalled and self._client.is_connected() and not self._away:
                self._hello()
            for seq in todo:
                self._client.publish(batch_topic(self.name), self.message(seq), qos=1)

    def pause(self) -> None:
        """Stop sending and receiving, as if the network were down."""
        with self._changed:
            self._away, self._welcome = True, False

    def resume(self) -> None:
        """Undo `pause` and send a hello."""
        with self._changed:
            self._away = False
        self._hello()

    def __enter__(self) -> Self:
        self._client.connect_async(*self._address, keepalive=30)
        self._client.loop_start()
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended = True
        self._thread.join(DEADLINE_S)
        self._client.disconnect()
        self._client.loop_stop()
