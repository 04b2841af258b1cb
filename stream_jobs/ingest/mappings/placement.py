"""Decide which hosts of a cluster run a mapping. No I/O."""

import enum
from collections.abc import Iterable, Sequence

from edgewater.errors import SettingsError
from edgewater.protocol.mqtt_url import parse_broker_urls, parse_mqtt_url
from edgewater.system.network.listen_addresses import is_loopback

from .definition.rules import Mapping
from .stack_journal import is_same_broker


class Placement(enum.Enum):
    EVERY_HOST = "every host"
    """Each host has a source of its own: its broker, or its HTTP port."""
    FIRST_HOST = "first host"
    """The source is on loopback, which means the first host's."""
    ELECTED = "elected"


def place_mapping(mapping: Mapping, default_urls: str, own_url: str) -> Placement:
    """`default_urls` is the setting `[mapping] mqtt`, and `own_url` is the address of the host's own broker."""
    if mapping.http_token:
        return Placement.EVERY_HOST

    if mapping.uses_mqtt:
        urls = _list_urls(mapping, default_urls)
        if any(is_same_broker(url, own_url) for url in urls):
            return Placement.EVERY_HOST
        hosts = [parse_mqtt_url(url).host for url in urls]
    elif mapping.source is None:
        return Placement.ELECTED  # All hosts reach the log, under whatever address.
    else:
        hosts = [address.strip().rsplit(":", 1)[0] for address in mapping.source.bootstrap_servers.split(",")]
    is_local = any(is_loopback(host.strip("[]").lower()) for host in hosts)
    return Placement.FIRST_HOST if is_local else Placement.ELECTED


def refuse_mixed_brokers(mappings: Iterable[Mapping], default_urls: str, own_url: str) -> None:
    """Raise SettingsError for a mapping that a cluster cannot run, because it has one owner for all its brokers."""
    if refusal := describe_mixed_brokers(mappings, default_urls, own_url):
        raise SettingsError(refusal)


def describe_mixed_brokers(mappings: Iterable[Mapping], default_urls: str, own_url: str) -> str | None:
    for mapping in mappings:
        urls = _list_urls(mapping, default_urls) if mapping.uses_mqtt else ()
        others = [parse_mqtt_url(url).host_and_port for url in urls if not is_same_broker(url, own_url)]
        if 0 < len(others) < len(urls):
            return (
                f"{mapping.place}: mapping {mapping.name} reads both Edgewater's own broker and {others[0]}, but in a "
                f"cluster every host reads its own broker, and only one may read another; give {others[0]} a second "
                "mapping with another name"
            )
    return None


def _list_urls(mapping: Mapping, default_urls: str) -> Sequence[str]:
    return parse_broker_urls(mapping.mqtt or default_urls)
