"""A connection that passes on whole reads and notices within seconds that the link drops all packets.

MQTT's own keep-alive takes up to two minutes. A shorter one would let the broker end the connection of a bridge that is
restoring a partition.
"""

import select
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from operator import length_hint
from typing import Any

from stream_jobs.ingest.mqtt_client.connection import STUCK_S, MqttConnection
from stream_jobs.ingest.mqtt_client.packets import PublishRun

PING_AFTER_S = 2.0

ReadReceiver = Callable[[Iterable[tuple[str, bytes]]], bool]
"""Takes the (topic, payload) pairs of one read until they end or it is full, and returns whether it has capacity."""


class PingingConnection(MqttConnection):
    """Pings a broker that has sent nothing for PING_AFTER_S, and reconnects if it then sends nothing for STUCK_S."""

    is_pinging = True
    quiet_s = 0.0
    """For how long the broker had sent nothing on an open connection, as of the last tick."""
    failed_for_s: float | None = 0.0
    """For how long the link had failed as of the last tick, or None if it worked."""
    _has_read = False
    _heard_at_s = 0.0
    _waiting_since_s: float | None = None

    def __init__(self, url: str, client_id: str, receiver: ReadReceiver, **options: Any) -> None:
        """`options` are those of `MqttConnection`. There are no topic filters until `subscribe()` is called."""
        super().__init__(url, client_id, [], lambda _topic, _payload: True, **options)
        self._read_receiver = receiver

    def set_other_host(self, host: str) -> None:
        """Note that this is the broker of another host of the cluster, which no setting names."""
        self.unreachable_advice = f"check that `edgewater up` runs on host {host}, and the network in between"

    def _deliver(self, runs: Iterator[PublishRun]) -> None:
        run: PublishRun | None = None
        unread_topics: Iterator[str] = iter(())

        def pair_up(next_run: PublishRun) -> Iterator[tuple[str, bytes]]:
            nonlocal run, unread_topics
            run, unread_topics = next_run, iter(next_run.topics)
            return zip(unread_topics, next_run.payloads, strict=True)

        self._has_capacity = self._read_receiver(chain.from_iterable(map(pair_up, runs)))
        if run is not None:
            self._put_back(run, len(run) - length_hint(unread_topics))

    def read(self, messages_max: int) -> int:
        self._has_read = True
        return super().read(messages_max)

    def pause(self) -> None:
        super().pause()
        self._waiting_since_s = None
        self.failed_for_s = self.quiet_s = 0.0

    def tick(self, now_s: float) -> None:
        super().tick(now_s)
        if self.connected:
            self._check_answers(now_s)
        elif self._waiting_since_s is None:
            self._waiting_since_s = now_s

        waited_s = 0.0 if self._waiting_since_s is None else now_s - self._waiting_since_s
        self.failed_for_s = None if self.connected and waited_s < PING_AFTER_S else waited_s
        self.quiet_s = now_s - self._heard_at_s if self.connected else 0.0

    def _check_answers(self, now_s: float) -> None:
        if not self.is_pinging or self._has_read or self._has_unread_data():
            self._has_read = False
            self._heard_at_s = now_s
            self._waiting_since_s = None
        elif self._waiting_since_s is None:
            if now_s - self._heard_at_s >= PING_AFTER_S:
                self._waiting_since_s = now_s
                self._client.ping()
        elif now_s - self._waiting_since_s > STUCK_S:
            self._log_problem(f"has not answered for {STUCK_S:g} s; check that it works, and the network in between")
            self._drop("disconnected")

    def _has_unread_data(self) -> bool:
        """Return True if it is the owner that does not read, as under backpressure."""
        poll = select.poll()
        poll.register(self.fileno(), select.POLLIN)
        return self.unread or bool(poll.poll(0))
