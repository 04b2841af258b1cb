"""The MQTT session of a mapping: one that the broker keeps while this process is away.

**Delivery**: a message is acknowledged when `acknowledge` is told its packet id, and comes again where that did not
happen.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from stream_jobs.mqtt_client.connection import MqttConnection
from stream_jobs.mqtt_client.packets import Publish

__all__ = ["Arrival", "PersistentConnection"]

Arrival = Publish
"""One message of a persistent session."""


class PersistentConnection(MqttConnection):
    """A stable client id, and messages acknowledged by hand.

    Retained messages are passed on only where the broker kept no session: where it kept one, they were taken when they
    were published, or when the session began. `on_session` is told at each connection whether the broker kept it.
    """

    persistent = True

    def __init__(
        self,
        url: str,
        client_id: str,
        filters: list[str],
        taker: Callable[[Arrival], bool],
        on_session: Callable[[bool], None],
        *,
        version: str = "3.1.1",
        identity: str = "",
    ) -> None:
        super().__init__(url, client_id, filters, lambda _topic, _payload: True, version=version, identity=identity)
        self._taker = taker
        self._on_session = on_session
        self._was_subscribed = False
        self._session_present = False
        self.subscription_refused = False

    def _on_connect(self, client: Any, userdata: Any, flags: Any, code: Any, properties: Any) -> None:
        if not code.is_failure:
            self._session_present = bool(flags.session_present)
            self._on_session(self._session_present)
            if self._session_present and self._was_subscribed:
                # A second SUBSCRIBE would bring every retained message again.
                self._subscribed.update(self._wanted)
                self._stands()
                return
        super()._on_connect(client, userdata, flags, code, properties)

    def _on_subscribe(self, client: Any, userdata: Any, mid: int, codes: list[Any], properties: Any) -> None:
        super()._on_subscribe(client, userdata, mid, codes, properties)
        self._was_subscribed = self.connected
        self.subscription_refused = not self.connected

    def _take(self, message: Publish) -> None:
        if message.retained and self._session_present:
            if message.qos:
                self.acknowledge([message.packet_id])
            return
        self._room = self._taker(message)

    def acknowledge(self, packet_ids: Sequence[int]) -> None:
        """Tell the broker that it need not keep these messages any longer (PUBACK, in this order)."""
        self._client.acknowledge(packet_ids)
