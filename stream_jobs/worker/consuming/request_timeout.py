"""Make Faust's consumer give up on a Kafka node that has gone silent, as the node of a lost host does.

Faust has one timeout for each request to Kafka and for restoring the partitions from the lake, which needs over a
minute. A heartbeat or a fetch to a silent node would wait that long, although other nodes have taken over.

Limits: each fetch must arrive within the shorter timeout. With one bootstrap server the long one stays, because that
is a single node or a hosted service, whose link may be slow.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

__all__ = ["shorten_request_timeout"]

_MARGIN_S = 5.0
"""How much longer a request may take than a rebalance, during which Kafka holds back its answer to a join."""


class _Overlay:
    """An object that has `values`, and otherwise the attributes of `target`."""

    def __init__(self, target: Any, **values: Any) -> None:
        self._target = target
        vars(self).update(values)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._target, name)


@contextlib.contextmanager
def shorten_request_timeout(thread: Any) -> Iterator[None]:
    """Let Faust's consumer `thread` see the shorter timeout in this block. The rest of Faust keeps the long one."""
    app = thread.app
    if len(app.conf.broker) > 1:
        timeout_s = app.conf.broker_rebalance_timeout + _MARGIN_S
        thread.app = _Overlay(app, conf=_Overlay(app.conf, broker_request_timeout=timeout_s))
    try:
        yield
    finally:
        thread.app = app
