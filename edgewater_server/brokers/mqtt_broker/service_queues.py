"""Recognize Edgewater's own services among the subscribers. Only their queues make publishers wait.

A service is known by its certificate. On a port without authentication, where every client is trusted, its client id
suffices.
"""

from collections.abc import Sequence

from edgewater.protocol.call_messages import REPLY_TOPIC_PREFIX
from edgewater.protocol.topics import REPORTED_TOPIC_PREFIX, shard_filters

from .connection import Credentials
from .subscriber_queues import Offer, SubscriberQueue
from .wire.incoming import Connect

_MAPPING_ID_PREFIX = "edgewater-mapping-"
_BRIDGE_PREFIXES = [topic_filter.partition("+")[0] for topic_filter in shard_filters()]
_SERVICE_PREFIXES = (*_BRIDGE_PREFIXES, REPLY_TOPIC_PREFIX, REPORTED_TOPIC_PREFIX)


class ServiceQueue(SubscriberQueue):
    """The queue of a bridge, a gateway or a controller."""

    def may_delay(self, topic: str) -> bool:
        # Agents have client ids of the same form, but read other topics.
        return topic.startswith(_SERVICE_PREFIXES)


class MappingQueue(SubscriberQueue):
    """The queue of a mapping that runs apart from `edgewater up`, and so has no journal."""

    def may_delay(self, topic: str) -> bool:
        return not topic.startswith("edgewater/")

    def offer_run(self, offers: Sequence[Offer]) -> None:
        # Each restart of the broker would store a saved retained value again.
        super().offer_run([(message, delivery) for message, delivery in offers if not message.is_from_last_run])


_BY_CERTIFICATE: dict[str, type[SubscriberQueue]] = {
    "service:bridge": ServiceQueue,
    "service:controller": ServiceQueue,
    "service:gateway": ServiceQueue,
    "service:mapping": MappingQueue,
}


def find_mapping_name(client: Connect) -> str | None:
    """Return the name of the mapping that a client runs. Agents and probes may have such an id, but a clean session."""
    if client.is_clean or not client.client_id.startswith(_MAPPING_ID_PREFIX):
        return None
    return client.client_id.removeprefix(_MAPPING_ID_PREFIX)


def choose_queue_type(credentials: Credentials, client_id: str) -> type[SubscriberQueue]:
    if credentials.certificate_name is not None:
        name = credentials.certificate_name.replace("/", ":")  # The ACL accepts both spellings.
        return _BY_CERTIFICATE.get(name, SubscriberQueue)

    if credentials.is_open_port and client_id.startswith("edgewater-"):
        return MappingQueue if client_id.startswith(_MAPPING_ID_PREFIX) else ServiceQueue
    return SubscriberQueue
