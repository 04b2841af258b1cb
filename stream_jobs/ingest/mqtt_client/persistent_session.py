"""A persistent MQTT session, which the broker keeps while the process is down. Mappings read their topics through it.

Guarantees: a message that was passed to the handler is acknowledged only when its packet id is passed to
`acknowledge()`; otherwise the broker redelivers it. Retained messages that are skipped are acknowledged automatically.
"""

from collections.abc import Callable, Sequence
from typing import Any

from stream_jobs.ingest.mqtt_client.connection import MqttConnection
from stream_jobs.ingest.mqtt_client.packets import PublishRun


class PersistentConnection(MqttConnection):
    """An MQTT connection with a stable client id and manual acknowledgements.

    `handler` is called with each run of messages, takes all of it, and returns whether it has capacity for more. False
    ends the current `read()`. After each connect, `on_session` is called with whether the broker still had the session.
    `identity` is the folder with the client certificate for an mqtts broker, or empty for none.

    Retained messages are passed on only if the broker had no session. If it had one, they are skipped, because they
    were already received, either when they were published or when the session started. The same holds after
    `subscribe()`. The exceptions are the topics for which `is_new_topic` returns True.

    `stale_filters` are those that the session may still have from an earlier process. They are unsubscribed from, and
    the attribute of that name is empty once the broker has confirmed it.
    """

    persistent = True

    def __init__(
        self,
        url: str,
        client_id: str,
        filters: list[str],
        handler: Callable[[PublishRun], bool],
        on_session: Callable[[bool], None],
        *,
        version: str = "3.1.1",
        identity: str = "",
        stale_filters: Sequence[str] = (),
        is_new_topic: Callable[[str], bool] = lambda _topic: False,
    ) -> None:
        super().__init__(url, client_id, filters, lambda _topic, _payload: True, version=version, identity=identity)
        self._handler = handler
        self._on_session = on_session
        self._was_subscribed = False
        self._uses_journal = False
        self._session_present = False
        self._has_changed_filters = False
        self._unsubscribe_id: int | None = None
        self._is_new_topic = is_new_topic
        self.stale_filters = list(stale_filters)
        self._client.on_unsubscribe = self._on_unsubscribe

    def use_journal(self, user: str, password: str) -> None:
        """Sign in to a session of the embedded broker, which itself leaves out repeated retained messages."""
        self._uses_journal = True
        self._client.username_pw_set(user, password)

    def _on_connect(self, client: Any, userdata: Any, flags: Any, code: Any, properties: Any) -> None:
        if code.is_failure:
            super()._on_connect(client, userdata, flags, code, properties)
            return
        self._session_present = bool(flags.session_present)
        self._has_changed_filters = False
        if not self._session_present:
            self.stale_filters = []
        self._on_session(self._session_present)

        if self._session_present and self._was_subscribed and not self._uses_journal:
            # A second SUBSCRIBE would bring every retained message again.
            self._subscribed.update(self._filters)
            self._mark_connected()
        else:
            # If this connection ends before the SUBACK, the next one finds a session without the subscription.
            self._was_subscribed = False
            super()._on_connect(client, userdata, flags, code, properties)
        self._unsubscribe_from_stale_filters()

    def subscribe(self, filters: list[str]) -> None:
        """Replace the topic filters. The earlier ones are in `stale_filters` until the broker has removed them."""
        earlier_filters = dict.fromkeys((*self._filters, *self.stale_filters))
        self.stale_filters = [name for name in earlier_filters if name not in filters]
        self._subscribed.difference_update(self.stale_filters)
        if self._uses_journal:
            self._subscribed.clear()  # There a SUBSCRIBE replaces all filters, so it must have the unchanged ones too.
        self._pending_subscribes.clear()
        self._was_subscribed = False
        self._has_changed_filters = True

        super().subscribe(filters)
        if self.state in ("connected", "subscribing"):
            self._unsubscribe_from_stale_filters()

    def _unsubscribe_from_stale_filters(self) -> None:
        """Call this after the SUBSCRIBE, so that no message falls between the two."""
        if self.stale_filters:
            _, self._unsubscribe_id = self._client.unsubscribe(self.stale_filters)

    def _on_unsubscribe(self, _client: Any, _userdata: Any, mid: int, codes: list[Any], _properties: Any) -> None:
        if mid != self._unsubscribe_id:
            return  # The filters have changed again since that request.

        # MQTT 3.1.1 has no codes, and cannot refuse.
        refused = [name for name, code in zip(self.stale_filters, codes, strict=False) if code.is_failure]
        if refused:
            self._log.warn(
                f"MQTT broker {self.name} refuses to unsubscribe from {refused[0]}; messages may arrive twice"
            )
        self.stale_filters = refused

    def _on_subscribe(self, client: Any, userdata: Any, mid: int, codes: list[Any], properties: Any) -> None:
        super()._on_subscribe(client, userdata, mid, codes, properties)
        self._was_subscribed = self.connected and not self._pending_subscribes

    def _on_run_received(self, run: PublishRun) -> None:
        may_be_repeated = run.retained and (self._session_present or self._has_changed_filters)
        if may_be_repeated and not self._uses_journal:
            run = self._skip_repeated(run)
        if run:
            self._has_capacity = self._handler(run)

    def _skip_repeated(self, run: PublishRun) -> PublishRun:
        """Return the retained messages of new topics, and acknowledge the others."""
        is_new = [self._is_new_topic(topic) for topic in run.topics]
        skipped_ids = [packet_id for packet_id, new in zip(run.packet_ids, is_new, strict=True) if not new]
        self.acknowledge(list(filter(None, skipped_ids)))
        return run.select(is_new)

    def acknowledge(self, packet_ids: Sequence[int]) -> None:
        """Send a PUBACK for each packet id, in order, so that the broker can delete the messages."""
        self._client.acknowledge(packet_ids)
