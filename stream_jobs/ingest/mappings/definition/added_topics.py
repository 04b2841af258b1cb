"""The topics that a preset without `topic` reads besides its main filter, such as switchings and availability.

They never take a message that another mapping of the file reads, so no value is stored twice.
"""

import dataclasses
from collections.abc import Sequence

from edgewater.protocol.mqtt_url import parse_broker_urls, parse_mqtt_url

from .rules import Mapping
from .topic_patterns import find_common_filter


def leave_topics_to_others(mappings: Sequence[Mapping]) -> tuple[Mapping, ...]:
    """Return the mappings, each with the others that have a prior claim to its added topics."""
    settled: list[Mapping] = []
    for position, mapping in enumerate(mappings):
        rivals = []
        for other_position, other in enumerate(mappings):
            if other_position == position:
                continue
            # Added topics go to the first of a broker's mappings that has them.
            keeps_added = other_position < position and other.mqtt == mapping.mqtt
            rival = other if keeps_added else _remove_added_topics(other)
            if _may_overlap(mapping, rival):
                rivals.append(rival)

        # An edit of a rival changes what this mapping reads.
        claims = "".join(repr((rival.topics, rival.ignore_topics, rival.preset)) for rival in rivals)
        settled.append(dataclasses.replace(mapping, rivals=tuple(rivals), definition=mapping.definition + claims))
    return tuple(settled)


def _remove_added_topics(mapping: Mapping) -> Mapping:
    if mapping.added_topics is None:
        return mapping
    return dataclasses.replace(mapping, topics=mapping.topics[:1], added_topics=None)


def _may_overlap(mapping: Mapping, other: Mapping) -> bool:
    if mapping.added_topics is None or not other.uses_mqtt:
        return False
    # Without `mqtt`, a mapping reads the brokers of the process, which may be any.
    if mapping.mqtt and other.mqtt and _list_addresses(mapping).isdisjoint(_list_addresses(other)):
        return False
    return any(find_common_filter(added, taken) for added in mapping.added_topics.filters for taken in other.topics)


def _list_addresses(mapping: Mapping) -> set[tuple[str, int]]:
    addresses = map(parse_mqtt_url, parse_broker_urls(mapping.mqtt))
    return {("127.0.0.1" if address.host == "localhost" else address.host, address.port) for address in addresses}
