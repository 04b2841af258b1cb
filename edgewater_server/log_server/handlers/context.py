"""What every handler works on: the store, the groups, the node's own address, the settings, the clock."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from edgewater.system.clock import Clock
from edgewater_server.log_server.codec import Request
from edgewater_server.log_server.group_coordinator import Coordinator
from edgewater_server.log_server.memory_budget import Room
from edgewater_server.log_server.settings import LogSettings
from edgewater_server.log_server.store import Store

__all__ = ["LEADER_EPOCH", "NODE_ID", "Answer", "Broker", "Handler", "Large"]

NODE_ID = 0
LEADER_EPOCH = 0


@dataclass
class Broker:
    """One node, which leads everything and coordinates all groups; `host` and `port` are what clients are told."""

    settings: LogSettings
    store: Store
    coordinator: Coordinator
    clock: Clock
    loop: asyncio.AbstractEventLoop
    host: str
    port: int
    unsent: Room
    """Records in answers that clients have not taken yet."""

    def now_ms(self) -> int:
        """Milliseconds since 1970, UTC."""
        return self.clock.time_us() // 1000


@dataclass(frozen=True, slots=True)
class Large:
    """A response with `bytes` of records, which are held of `Broker.unsent` until whoever sends it gives them back."""

    response: Any
    bytes: int


Answer = Any
"""A response message, or a Large one; None where the protocol has no answer; or an awaitable of one."""

Handler = Callable[[Broker, Request], Answer | Awaitable[Answer]]
