"""The MQTT session of one mapping at one broker: its connection, its subscription and its unacknowledged messages."""

from __future__ import annotations

from collections.abc import Callable

from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.system.crash_points import crash_point
from stream_jobs.mqtt_client.persistent_session import PersistentConnection, SessionMessage

from .flush_schedule import FlushSchedule
from .message_handler import MappingMessageHandler
from .pubacks import PubackQueue
from .settings import MappingSettings
from .subscription_record import SubscriptionFile, SubscriptionRecord
from .topic_patterns import topic_matches

__all__ = ["BrokerSession"]


class BrokerSession:
    """`on_message` takes each message, and returns whether it wants more. `alert` raises a service alert."""

    def __init__(
        self,
        handler: MappingMessageHandler,
        url: str,
        settings: MappingSettings,
        on_message: Callable[[BrokerSession, SessionMessage], bool],
        alert: Callable[[str], None],
    ) -> None:
        self.handler = handler
        self.mapping = mapping = handler.mapping
        self.counts = handler.counts
        self.acknowledgements = PubackQueue()
        self.flush_schedule = FlushSchedule(settings.flush_interval_s)
        self.refused = False
        self._alert = alert

        broker = parse_mqtt_url(url).host_and_port
        self._file = SubscriptionFile(settings.run_dir, mapping.consumer_name, broker, alert)
        self._earlier_filters = self._file.record.filters
        self.connection = PersistentConnection(
            url,
            mapping.consumer_name,
            [mapping.topic],
            lambda message: on_message(self, message),
            self._on_connect,
            version=settings.mqtt_version,
            identity=settings.identity,
            stale_filters=[name for name in self._earlier_filters if name != mapping.topic],
            is_new_topic=self._is_new_topic,
        )

    def _is_new_topic(self, topic: str) -> bool:
        """Return True if the mapping's filter is known not to have covered the topic before this process started."""
        return bool(self._earlier_filters) and not any(topic_matches(name, topic) for name in self._earlier_filters)

    def _on_connect(self, session_present: bool) -> None:
        self.acknowledgements.on_connect(session_present)
        self.handler.on_connect()

        record = self._file.record
        is_session_expected = record.was_resumed or bool(record.filters and self.mapping.mqtt)
        if is_session_expected and not session_present:
            self._alert(
                f"mapping {self.mapping.name}: the broker {self.connection.name} has lost the session of "
                f"{self.mapping.consumer_name}, so what was published while it was disconnected is missing; enable "
                "the broker's persistence, and check when its sessions expire"
            )
        self._save_filters(was_resumed=record.was_resumed or session_present)

    def forget_removed_filters(self) -> None:
        """Update the record once the broker has confirmed that the earlier filters are removed."""
        record = self._file.record
        if len(record.filters) > 1 and self.connection.connected:
            self._save_filters(was_resumed=record.was_resumed)

    def _save_filters(self, *, was_resumed: bool) -> None:
        self._file.save(SubscriptionRecord((self.mapping.topic, *self.connection.stale_filters), was_resumed))

    def acknowledge(self) -> None:
        """Acknowledge the messages whose rows are durable, in order of arrival."""
        if not self.connection.connected:
            return
        packet_ids = list(self.acknowledgements.take_ready())
        if packet_ids:
            self.connection.acknowledge(packet_ids)
            crash_point("mapping.puback.after")
