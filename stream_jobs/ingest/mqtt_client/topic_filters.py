"""Divide a bridge's topic filters among its connections to one broker. No I/O.

Without a limit, one connection has them all. With a limit, each connection is responsible for a fixed range of shards
that is small enough, and subscribes to those of them that the bridge serves. A shard therefore never changes its
connection: a rebalance cannot exceed the limit even briefly, and a device's messages stay in order.

Wider filters would need only one connection, but every bridge would then receive the whole fleet's messages, and the
brokers that limit filters also limit the messages per second on a connection.
"""

from collections.abc import Collection

from edgewater import limits
from edgewater.errors import SettingsError
from edgewater.protocol.topics import shard_filters

FILTER_LIMIT_ADVICE = (
    "if the broker limits topic filters, set [bridge] mqtt_subscribe_filters_max and mqtt_connection_filters_max"
)
_FILTERS_PER_SHARD = len(shard_filters(range(1)))


def split_shards(connection_filters_max: int) -> list[range]:
    """Return the shards of each connection. 0 means no limit. Raise SettingsError if not even one shard fits."""
    if not connection_filters_max:
        return [range(limits.SHARDS)]
    size = connection_filters_max // _FILTERS_PER_SHARD
    if not size:
        raise SettingsError(
            f"mqtt_connection_filters_max is {connection_filters_max}, but one shard needs {_FILTERS_PER_SHARD} topic "
            "filters; raise it, or set it to 0 for no limit"
        )
    return [range(first, min(first + size, limits.SHARDS)) for first in range(0, limits.SHARDS, size)]


def list_topic_filters(served: Collection[int], connection_shards: range) -> list[str]:
    """Return the filters of the connection for `connection_shards`, if the bridge serves the shards `served`."""
    shards = [shard for shard in connection_shards if shard in served]
    if len(shards) == limits.SHARDS:
        return shard_filters()
    return [name for shard in shards for name in shard_filters(range(shard, shard + 1))]
