"""The names of the MQTT topics and the log topics.

A device publishes to `edgewater/batch/<shard>/<device>`, `edgewater/hello/<shard>/<device>` and
`edgewater/report/<shard>/<device>`, and subscribes to `edgewater/ack/<device>`. The topics contain the shard so that a
bridge can subscribe to shards instead of devices. Messages use QoS 1, are never retained, and never go through a shared
subscription.

Guarantees: a topic whose shard is not the hash of its device is rejected, so a device cannot write into another
bridge's shard.

Limits: a topic has at most 160 characters.
"""

from __future__ import annotations

import re

from edgewater.errors import DecodeError, RejectError, quote_value

from .names import check_device
from .sharding import shard_of

LOG_BATCHES = "edgewater.batches"
LOG_TABLES = "edgewater.tables"
LOG_CHECKPOINTS = "edgewater.checkpoints"
LOG_SHARDS = "edgewater.shards"
"""A topic without records. The bridges' consumer group subscribes to it only to divide the work among its members."""
LOG_STATUS = "edgewater.status"
"""The services' status and the devices' presence, for readers on other machines. Rows do not depend on it."""
OWN_LOG_TOPICS = (LOG_BATCHES, LOG_TABLES, LOG_CHECKPOINTS, LOG_SHARDS, LOG_STATUS)

REPORTED_TOPIC_PREFIX = "edgewater/reported/"
"""Followed by a device's name, the MQTT topic on which the device sends to the controller."""
DESIRED_TOPIC_PREFIX = "edgewater/desired/"
"""Followed by a device's name, the MQTT topic on which the controller sends to the device."""

_ROOT = "edgewater"
_KINDS = ("batch", "hello", "report")
"""The kinds of topics that devices publish to."""
_TOPIC_CHARACTERS_MAX = 160


def is_kafka_topic(name: str) -> bool:
    """Return True if Kafka accepts `name` for a topic."""
    return name not in (".", "..") and re.fullmatch(r"[A-Za-z0-9_.-]{1,249}", name) is not None


def batch_topic(device: str) -> str:
    """Return the topic for a device's batches, gap records and close records."""
    return f"{_ROOT}/batch/{shard_of(device)}/{check_device(device)}"


def hello_topic(device: str) -> str:
    """Return the topic on which a device announces the epochs in its spool."""
    return f"{_ROOT}/hello/{shard_of(device)}/{check_device(device)}"


def report_topic(device: str) -> str:
    """Return the topic for a device's health reports."""
    return f"{_ROOT}/report/{shard_of(device)}/{check_device(device)}"


def ack_topic(device: str) -> str:
    """Return the topic on which a device receives acknowledgements."""
    return f"{_ROOT}/ack/{check_device(device)}"


def shard_filters(shards: range | None = None) -> list[str]:
    """Return the topic filters for everything that the devices of `shards` (None: all shards) publish.

    These are never shared subscriptions (`$share/...`). Those would spread a device's batches over several bridges out
    of order, and the messages held by a killed member would be lost to the others.
    """
    if shards is None:
        return [f"{_ROOT}/{kind}/+/+" for kind in _KINDS]
    return [f"{_ROOT}/{kind}/{shard}/+" for kind in _KINDS for shard in shards]


def split_device_topic(topic: str) -> tuple[str, str]:
    """Return the kind (`batch`, `hello` or `report`) and the device of a topic. Raise DecodeError for other topics."""
    parts = topic[: _TOPIC_CHARACTERS_MAX + 1].split("/")
    if len(parts) != 4 or parts[0] != _ROOT or parts[1] not in _KINDS:
        raise DecodeError(f"MQTT topic {quote_value(topic)} is not {_ROOT}/{'|'.join(_KINDS)}/<shard>/<device>")

    _, kind, shard, device = parts
    try:
        check_device(device)
    except RejectError as error:
        raise DecodeError(f"MQTT topic {quote_value(topic)}: {error}") from None
    if shard != str(shard_of(device)):
        raise DecodeError(
            f"MQTT topic {quote_value(topic)} names shard {quote_value(shard)}; {device} is in {shard_of(device)}"
        )
    return kind, device
