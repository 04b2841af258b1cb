"""A minimal fake bridge that deduplicates MQTT batches in memory and acknowledges them.

Use it as a context manager in a test, or run `python -m tests.support.fakes.acknowledger PORT`. It stores nothing on
disk, so a new instance behaves like a wiped Kafka log. `keep` chooses between retaining messages and, for load tests,
only counting them.
"""

import ssl
import sys
import threading
import time
from types import TracebackType
from typing import Any, Self

import paho.mqtt.client as paho
from paho.mqtt.enums import CallbackAPIVersion

from edgewater import limits
from edgewater.protocol import acknowledgements, health_reports, topics
from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.wire import Kind, decode_header
from tests.support.wait import DEADLINE_S

FLUSH_INTERVAL_S = 0.02


class Acknowledger:
    """A fake bridge with one partition, whose log is a list. If `answering` is False, it acknowledges nothing."""

    def __init__(self, port: int, *, keep: bool = True, tls: ssl.SSLContext | None = None) -> None:
        self.accepted: list[bytes] = []
        self.closed: list[tuple[str, int]] = []
        self.hellos = 0
        self.reports: list[health_reports.HealthReport] = []
        self.messages = 0
        self.rows = 0
        self.answering = True
        self.rows_max = sys.maxsize
        """Batches that arrive after this many rows are dropped, as if the network had lost them."""
        self.dedup = PartitionDedup(0, [0] * limits.SHARDS)
        self._keep = keep
        self._port = port
        self._nonces: dict[str, bytes] = {}
        self._changed: set[str] = set()
        self._marks: dict[str, dict[int, int]] = {}
        self._lock = threading.Lock()
        self._ended = threading.Event()
        self._client = paho.Client(CallbackAPIVersion.VERSION2, client_id="responder")
        if tls is not None:
            self._client.tls_set_context(tls)
        self._client.on_connect = self._on_connect
        self._client.on_message = self._on_message
        self._flusher = threading.Thread(target=self._flush, daemon=True)
        self._subscribed = threading.Event()
        self._client.on_subscribe = lambda *_: self._subscribed.set()

    def __enter__(self) -> Self:
        self._client.connect("127.0.0.1", self._port)
        self._client.loop_start()
        self._flusher.start()
        assert self._subscribed.wait(DEADLINE_S), "the broker takes no subscription"
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._ended.set()
        self._flusher.join()
        self._client.disconnect()
        self._client.loop_stop()
        # Break the reference cycle, so that paho closes its socket pair as soon as this object is dropped.
        self._client.on_connect = self._client.on_message = self._client.on_subscribe = None

    def _on_connect(self, client: paho.Client, *_: Any) -> None:
        client.subscribe([(topic_filter, 1) for topic_filter in topics.shard_filters()])

    def _on_message(self, _client: paho.Client, _userdata: Any, message: paho.MQTTMessage) -> None:
        kind, device = topics.split_device_topic(message.topic)
        payload = bytes(message.payload)
        if kind == "report":
            self.reports.append(health_reports.decode_report(payload))
            return
        with self._lock:
            self._changed.add(device)
            if kind == "hello":
                hello = acknowledgements.decode_hello(payload)
                self.hellos += 1
                self._nonces[device] = hello.nonce
                for session in hello.epochs:
                    self._marks.setdefault(device, {})[session.epoch] = self.dedup.acknowledged(device, session.epoch)
                return
            if self.rows >= self.rows_max:
                return
            header, _ = decode_header(payload)
            self.messages += 1
            verdict = self.dedup.apply(self.messages, time.time_ns() // 1_000_000, header)
            if header.kind is Kind.CLOSE:
                self.closed.append((device, header.epoch))
                return
            if verdict.outcome is Outcome.ACCEPTED:
                self.rows += header.rows
                if self._keep:
                    self.accepted.append(payload)
            self._marks.setdefault(device, {})[header.epoch] = self.dedup.acknowledged(device, header.epoch)

    def _flush(self) -> None:
        while not self._ended.wait(FLUSH_INTERVAL_S):
            with self._lock:
                changed, self._changed = self._changed, set()
                answers = [
                    (
                        device,
                        acknowledgements.make_acknowledgement(
                            self._nonces[device], tuple(self._marks.get(device, {}).items()), 0
                        ),
                    )
                    for device in changed
                    if device in self._nonces and self.answering
                ]
            for device, answer in answers:
                self._client.publish(topics.ack_topic(device), acknowledgements.encode(answer), qos=1)


if __name__ == "__main__":
    with Acknowledger(int(sys.argv[1]), keep=False) as responder:
        while True:
            time.sleep(1)
            print(responder.messages, responder.rows, flush=True)
