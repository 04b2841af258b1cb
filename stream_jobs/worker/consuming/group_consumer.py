"""Create the aiokafka consumer of Faust's driver, so that it gives up on a node that has gone silent with its host.

Faust has one timeout for each request to Kafka and for restoring the partitions from the lake, which needs over a
minute. A heartbeat or a fetch to a silent node would wait that long, although other nodes have taken over.

Limits: each fetch must arrive within the shorter timeout. With one bootstrap server the long one stays, because that
is a single node or a hosted service, whose link may be slow.
"""

from __future__ import annotations

from typing import Any

from aiokafka import AIOKafkaConsumer  # type: ignore[import-untyped,unused-ignore]
from faust.transport.drivers.aiokafka import credentials_to_aiokafka_auth, server_list

__all__ = ["create_group_consumer"]

_MARGIN_S = 5.0
"""How much longer a request may take than a rebalance, during which Kafka holds back its answer to a join."""
_FETCH_WAIT_MS = 1500


def create_group_consumer(app: Any, transport: Any) -> Any:
    """Return a consumer with the settings and the assignor of the Faust `app`."""
    settings = app.conf
    has_other_nodes = len(transport.url) > 1
    timeout_s = settings.broker_rebalance_timeout + _MARGIN_S if has_other_nodes else settings.broker_request_timeout

    return AIOKafkaConsumer(
        bootstrap_servers=server_list(transport.url, transport.default_port),
        client_id=settings.broker_client_id,
        group_id=settings.id,
        partition_assignment_strategy=[app.assignor],
        request_timeout_ms=int(timeout_s * 1000),
        session_timeout_ms=int(settings.broker_session_timeout * 1000),
        heartbeat_interval_ms=int(settings.broker_heartbeat_interval * 1000),
        rebalance_timeout_ms=int(settings.broker_rebalance_timeout * 1000),
        max_poll_interval_ms=int(settings.broker_max_poll_interval * 1000),
        metadata_max_age_ms=settings.consumer_metadata_max_age_ms,
        connections_max_idle_ms=settings.consumer_connections_max_idle_ms,
        enable_auto_commit=False,
        auto_offset_reset=settings.consumer_auto_offset_reset,
        max_partition_fetch_bytes=settings.consumer_max_fetch_size,
        fetch_max_wait_ms=_FETCH_WAIT_MS,
        check_crcs=settings.broker_check_crcs,
        **credentials_to_aiokafka_auth(settings.broker_credentials, settings.ssl_context),
    )
