"""Run an event loop that has Faust in it."""

import asyncio
from collections.abc import Coroutine
from typing import Any

_CANCEL_TIMEOUT_S = 1.0


def run_event_loop[T](main: Coroutine[Any, Any, T]) -> T:
    """Run `main` like `asyncio.run`, but wait only _CANCEL_TIMEOUT_S for cancelled tasks.

    `asyncio.run` could hang forever, because aiokafka's tasks swallow a cancellation that arrives while they connect to
    an unavailable log.
    """
    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    try:
        return loop.run_until_complete(main)
    finally:
        tasks = asyncio.all_tasks(loop)
        for task in tasks:
            task.cancel()
        if tasks:
            loop.run_until_complete(asyncio.wait(tasks, timeout=_CANCEL_TIMEOUT_S))
