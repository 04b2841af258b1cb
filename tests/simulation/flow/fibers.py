"""Cooperative threads that run one at a time, so that a simulated process can be paused mid-operation.

A fiber runs until it finishes or blocks on `wait`, a sleep or a lock. The simulation then picks the next one. Threaded
product code therefore runs unchanged, in an order that the seed determines. A fiber that is killed while blocked gets
`KilledError`. The underlying threads are reused.
"""

import concurrent.futures
import threading
from collections import deque
from collections.abc import Callable
from typing import Any, Self


class KilledError(BaseException):
    """The process is killed here; nothing in the product may catch this."""


class _Carrier:
    """A thread that waits for jobs."""

    def __init__(self) -> None:
        self.go, self.back = threading.Lock(), threading.Lock()
        self.go.acquire()
        self.back.acquire()
        self.job: Callable[[], None] = lambda: None
        self.idle = True
        threading.Thread(target=self._live, name="simulation", daemon=True).start()

    def _live(self) -> None:
        while True:
            self.go.acquire()
            self.job()
            self.idle = True
            self.back.release()


_idle: list[_Carrier] = []
_running: list[Fiber] = []


def running() -> Fiber | None:
    """The fiber that runs now, None in the main thread."""
    return _running[-1] if _running else None


class Fiber:
    """At most one job at a time."""

    def __init__(self) -> None:
        self.ready: Callable[[], bool] = lambda: True
        self._carrier: _Carrier | None = None
        self._killed = False
        self._error: BaseException | None = None

    @property
    def busy(self) -> bool:
        """Whether a job has begun and not ended."""
        return self._carrier is not None

    def start(self, job: Callable[[], None]) -> None:
        """Run `job` until it waits or ends; what it raises is raised here, but for `KilledError`."""
        assert self._carrier is None
        self._killed = False

        def body() -> None:
            try:
                job()
            except KilledError:
                pass
            except BaseException as error:  # noqa: BLE001 - raised again in the main thread
                self._error = error

        self._carrier = _idle.pop() if _idle else _Carrier()
        self._carrier.idle = False
        self._carrier.job = body
        self._switch()

    def go_on(self) -> None:
        """Let the job go on when what it waits for is there."""
        if self._carrier is not None and self.ready():
            self._switch()

    def _switch(self) -> None:
        carrier = self._carrier
        assert carrier is not None
        _running.append(self)
        carrier.go.release()
        carrier.back.acquire()
        _running.pop()
        if carrier.idle:
            _idle.append(carrier)
            self._carrier = None
            error, self._error = self._error, None
            if error is not None:
                raise error

    def wait(self, ready: Callable[[], bool]) -> None:
        """Called in the job: let others go on until `ready()`."""
        carrier = self._carrier
        assert carrier is not None
        self.ready = ready
        carrier.back.release()
        carrier.go.acquire()
        if self._killed:
            raise KilledError

    def kill(self) -> None:
        """End the job where it waits."""
        if self._carrier is not None:
            self._killed = True
            self._switch()


class _Future(concurrent.futures.Future[Any]):
    def __init__(self, executor: FiberExecutor) -> None:
        super().__init__()
        self._executor = executor

    def result(self, timeout: float | None = None) -> Any:
        fiber = running()
        while not self.done():
            if fiber is None:
                self._executor.turn()
            else:
                fiber.wait(self.done)
        return super().result()


class FiberExecutor:
    """`ThreadPoolExecutor` of one thread, as a fiber. `made` is told of each, `may_wait` says whether a job of it may
    have to wait; one that need not runs in the main thread: a change of threads costs more than most jobs."""

    made: Callable[[FiberExecutor], None]

    def __init__(self, workers: int = 1, prefix: str = "") -> None:
        self.prefix = prefix
        self._fiber = Fiber()
        self._jobs: deque[tuple[_Future, Callable[[], Any]]] = deque()
        self.may_wait: Callable[[], bool] = lambda: True
        FiberExecutor.made(self)

    @property
    def busy(self) -> bool:
        """Whether there is something to do, or something that waits."""
        return self._fiber.busy or bool(self._jobs)

    @property
    def able(self) -> bool:
        """Whether `turn` would do anything."""
        return self._fiber.ready() if self._fiber.busy else bool(self._jobs)

    def submit(self, action: Callable[..., Any], *arguments: Any) -> _Future:
        """As `Executor.submit`."""
        future = _Future(self)
        self._jobs.append((future, lambda: action(*arguments)))
        return future

    def turn(self) -> None:
        """Go on with the present job, or begin the next."""
        if self._fiber.busy:
            self._fiber.go_on()
        elif self._jobs:
            future, action = self._jobs.popleft()
            if self.may_wait():
                self._fiber.start(lambda: _done(future, action))
            else:
                _done(future, action)

    @property
    def waiting(self) -> bool:
        """Whether a job of it waits in the middle."""
        return self._fiber.busy

    def kill(self) -> None:
        """Nothing of it runs on."""
        self._jobs.clear()
        self._fiber.kill()

    def shutdown(self, wait: bool = True) -> None:
        """As `Executor.shutdown`; what was submitted runs on when the world lets it."""


def _done(future: _Future, action: Callable[[], Any]) -> None:
    try:
        result = action()
    except Exception as error:  # noqa: BLE001 - it is the future's
        future.set_exception(error)
    else:
        future.set_result(result)


class FiberLock:
    """`threading.RLock`; a fiber that must wait lets others go on."""

    def __init__(self) -> None:
        self._owner: object = None
        self._depth = 0

    def __enter__(self) -> Self:
        fiber = running()
        if self._owner is not None and self._owner is not fiber:
            assert fiber is not None, "the main thread waits for a lock"
            while self._owner is not None:
                fiber.wait(lambda: self._owner is None)
        self._owner = fiber or self
        self._depth += 1
        return self

    def __exit__(self, *error: object) -> None:
        self._depth -= 1
        if not self._depth:
            self._owner = None


class FiberEvent:
    """`threading.Event`, whose `wait` takes simulated time."""

    now_s: Callable[[], float]

    def __init__(self) -> None:
        self._set = False

    def set(self) -> None:
        """As `Event.set`."""
        self._set = True

    def clear(self) -> None:
        """As `Event.clear`."""
        self._set = False

    def wait(self, timeout_s: float) -> bool:
        """As `Event.wait`."""
        until_s = FiberEvent.now_s() + timeout_s
        fiber = running()
        if fiber is None:
            raise KilledError  # as good a place as any: see `FiberExecutor`
        if not self._set:
            fiber.wait(lambda: self._set or FiberEvent.now_s() >= until_s)
        return self._set
