"""The state that every request handler receives, and the types that handlers return."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from edgewater.system.clock import Clock
from edgewater_server.brokers.log_server.codec import KafkaRequest
from edgewater_server.brokers.log_server.group_coordinator import GroupCoordinator
from edgewater_server.brokers.log_server.memory_budget import MemoryBudget
from edgewater_server.brokers.log_server.settings import LogSettings
from edgewater_server.brokers.log_server.store import LogStore

NODE_ID = 0
LEADER_EPOCH = 0


@dataclass
class BrokerContext:
    """The single node, which leads all partitions and coordinates all groups. `host` and `port` are advertised."""

    settings: LogSettings
    store: LogStore
    coordinator: GroupCoordinator
    clock: Clock
    loop: asyncio.AbstractEventLoop
    host: str
    port: int
    unsent: MemoryBudget
    """The memory budget for records in responses that clients have not read yet."""

    def now_ms(self) -> int:
        """Return the milliseconds since the Unix epoch."""
        return self.clock.time_us() // 1000


@dataclass(frozen=True, slots=True)
class BudgetedResponse:
    """A response whose records hold `bytes` of `BrokerContext.unsent`. The connection that sends it releases them."""

    response: Any
    bytes: int


HandlerResult = Any
"""A response message, a BudgetedResponse, None if the protocol has no response, or an awaitable of one of these."""

Handler = Callable[[BrokerContext, KafkaRequest], HandlerResult | Awaitable[HandlerResult]]
