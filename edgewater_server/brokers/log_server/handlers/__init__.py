"""One handler function for each Kafka request type. Handlers work on decoded requests and never touch sockets."""

from . import groups, metadata, produce_fetch, topic_admin
from .context import BrokerContext, BudgetedResponse, Handler, HandlerResult

__all__ = ["HANDLERS", "BrokerContext", "BudgetedResponse", "Handler", "HandlerResult"]

HANDLERS: dict[int, Handler] = {
    0: produce_fetch.produce,
    1: produce_fetch.fetch,
    2: produce_fetch.list_offsets,
    3: metadata.metadata,
    8: groups.offset_commit,
    9: groups.offset_fetch,
    10: metadata.find_coordinator,
    11: groups.join_group,
    12: groups.heartbeat,
    13: groups.leave_group,
    14: groups.sync_group,
    15: groups.describe_groups,
    16: groups.list_groups,
    18: metadata.api_versions,
    19: topic_admin.create_topics,
    20: topic_admin.delete_topics,
    21: topic_admin.delete_records,
    22: metadata.init_producer_id,
    32: topic_admin.describe_configs,
    33: topic_admin.alter_configs,
    37: topic_admin.create_partitions,
    42: groups.delete_groups,
    44: topic_admin.incremental_alter_configs,
    47: groups.offset_delete,
    60: metadata.describe_cluster,
}
"""Maps each API key in `codec.SUPPORTED` to its handler."""
