"""Stop a worker that has no partitions if some partitions of its group have no owner.

This works around a failure that was seen once, after the log and the worker were killed within half a second: the
group's leader assigned nothing, and no member triggered another rebalance. A worker that owns partitions would notice
the problem, but one without any cannot.

Guarantees: exiting is safe. The process is restarted and rejoins the group, which triggers a rebalance.

Limits: the group is queried once per `interval_s`, and only while this worker has no partitions. Two consecutive
responses must agree.
"""

import asyncio
import logging
from collections.abc import Callable

from edgewater.errors import RetryError, StopError

_log = logging.getLogger("edgewater.worker")


async def watch_unowned_partitions(
    owns_any: Callable[[], bool], unowned: Callable[[], set[int]], interval_s: float
) -> None:
    """Poll until cancelled, and raise StopError if partitions remain without an owner.

    `unowned` is called in a separate thread, and must return an empty set during a rebalance.
    """
    previous: set[int] = set()
    while True:
        await asyncio.sleep(interval_s)
        if owns_any():
            previous = set()
            continue
        try:
            current = await asyncio.to_thread(unowned)
        except RetryError as error:
            _log.info("cannot check which partitions have an owner: %s", error)
            current = set()
        if previous & current:
            raise StopError(
                f"partitions {sorted(previous & current)} belong to no worker of the group, and this one has none; "
                "it must be started again, so that the group rebalances"
            )
        previous = current
