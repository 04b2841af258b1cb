"""An event loop with a manual clock, which jumps to the next timer whenever nothing else is left to do."""

import asyncio
import math
import selectors

_TIME_S_MAX = 3600


class _JumpingSelector(selectors.SelectSelector):
    def __init__(self):
        super().__init__()
        self.now_s = 0.0

    def select(self, timeout=None):
        if timeout is None or self.now_s > _TIME_S_MAX:
            raise TimeoutError("the test waits for something that no timer causes")

        # Like epoll, this rounds up to a millisecond, but not for the error of a float.
        self.now_s += max(timeout, math.ceil(round(timeout * 1000, 3)) / 1000)
        return []


class ManualLoop(asyncio.SelectorEventLoop):
    """It reads no sockets and has no threads. A call in an executor takes `executor_s`, and runs at the end of that."""

    def __init__(self, executor_s=0.0):
        self._clock = _JumpingSelector()
        self._executor_s = executor_s
        super().__init__(self._clock)

    def time(self):
        return self._clock.now_s

    def run_in_executor(self, executor, func, *args):
        async def call():
            await asyncio.sleep(self._executor_s)
            return func(*args)

        return self.create_task(call())
