"""The event loop of an async function, which runs its calls, and its tasks between the calls.

asyncio reports a task's exception only when the task is garbage collected, which never happens to one that the function
keeps. A done callback also sees exceptions that the function is about to handle. So a task that is kept has failed if
its exception is still unretrieved after the next call.

A timeout raises TimeoutExit in a task that blocks the loop. A call that waits at an `await` is cancelled instead,
because only that reaches what it awaits. The other tasks run until the call has ended, since its `finally` blocks may
need them.

asyncio costs 2 MB, so import this module only for async functions.

Limits: at most _SUSPECTS_MAX tasks with an unretrieved exception are watched at a time.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
import weakref
from collections.abc import Collection, Coroutine
from functools import partial
from typing import Any, NamedTuple

from edge_agent.functions.user_errors import CLEANUP_S, TimeoutExit
from edgewater.system.clock import Clock

from .background_failures import BackgroundFailures

_SUSPECTS_MAX = 1000


def _peek_exception(task: asyncio.Task[Any] | None) -> BaseException | None:
    """Return a task's exception if nobody has retrieved it."""
    # Every public accessor marks it as retrieved. test_background_failures.py fails if these names change.
    if task is None or not task._log_traceback:  # noqa: SLF001 - see above
        return None
    return task._exception  # noqa: SLF001 - see above


def _is_retrieved(task: asyncio.Task[Any] | None) -> bool:
    return _peek_exception(task) is None


def _raise_timeout() -> None:
    raise TimeoutExit


class _Suspect(NamedTuple):
    task: weakref.ref[asyncio.Task[Any]]
    call_number: int
    failed_s: float


class FunctionLoop:
    """An event loop for the main thread. Without `failures`, asyncio logs the exceptions of tasks as usual."""

    def __init__(self, clock: Clock, failures: BackgroundFailures | None) -> None:
        self._clock = clock
        self._failures = failures
        self._runner = asyncio.Runner()
        self._loop = self._runner.get_loop()
        self._call_number = 0
        self._call_task: asyncio.Task[Any] | None = None
        self._suspects: list[_Suspect] = []
        self._suspects_lock = threading.Lock()
        self._task_exit: SystemExit | None = None

        if failures is not None:
            self._loop.set_task_factory(self._create_task)
            self._loop.set_exception_handler(partial(_handle_exception, failures))

    def run_call(self, call: Coroutine[Any, Any, object]) -> object:
        """Run one call of the function, and return its result."""
        self._call_number += 1
        try:
            return self._runner.run(self._track_call(call))
        except TimeoutExit:
            self._end_tasks()
            raise
        finally:
            self._call_task = None
            if self._suspects:
                self._collect_failures(before_call=self._call_number)

    async def _track_call(self, call: Coroutine[Any, Any, object]) -> object:
        self._call_task = asyncio.current_task()
        return await call

    def interrupt(self) -> None:
        """Raise TimeoutExit from a signal handler. The loop's own code finishes its step, or it might drop a task."""
        if not self._loop.is_running() or asyncio.current_task(self._loop) is not None:
            raise TimeoutExit
        self._loop.call_soon_threadsafe(_raise_timeout)

    def _end_tasks(self) -> None:
        """Run the `finally` blocks of the call, and then those of the other tasks. Raise the call's exception."""
        call = self._call_task
        self._cancel_and_wait([] if call is None else [call])
        self._loop.run_until_complete(self._loop.shutdown_asyncgens())
        self._cancel_and_wait(asyncio.all_tasks(self._loop))
        if call is not None and call.done() and not call.cancelled():
            call.result()

    def _cancel_and_wait(self, tasks: Collection[asyncio.Task[Any]]) -> None:
        if not tasks:
            return
        for task in tasks:
            task.cancel()

        waiter = self._loop.create_task(asyncio.wait(tasks, timeout=CLEANUP_S))
        while not waiter.done():
            with contextlib.suppress(TimeoutExit):  # It stops the loop again for each task that it passes through.
                self._loop.run_until_complete(waiter)

    def run_until_readable(self, descriptor: int, timeout_s: float) -> None:
        """Run the function's tasks until `descriptor` is readable, but for at most `timeout_s`."""
        try:
            self._run_tasks(descriptor, timeout_s)
        except TimeoutExit:
            self._end_tasks()
            raise

    def _run_tasks(self, descriptor: int, timeout_s: float) -> None:
        loop = self._loop
        loop.add_reader(descriptor, loop.stop)
        timer = loop.call_later(timeout_s, loop.stop)
        try:
            loop.run_forever()
        except TimeoutExit:
            raise
        except SystemExit as error:
            # A task's exit ends only that task, unlike a signal handler's. One more iteration runs its done callback.
            loop.stop()
            loop.run_forever()
            if error is not self._task_exit:
                raise
        finally:
            timer.cancel()
            loop.remove_reader(descriptor)

    def collect_failures_older_than(self, age_s: float) -> None:
        """Stop waiting for the next call to retrieve these exceptions. Any thread may call this."""
        self._collect_failures(until_s=self._clock.monotonic_s() - age_s)

    def close(self) -> None:
        """Cancel the remaining tasks, and close the loop."""
        self._loop.set_exception_handler(None)  # No report follows, so asyncio must log what fails now.
        self._runner.close()

    def _create_task(self, loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
        task: asyncio.Task[Any] = asyncio.Task(coroutine, loop=loop, **options)
        task.add_done_callback(self._on_task_done)
        return task

    def _on_task_done(self, task: asyncio.Task[Any]) -> None:
        error = _peek_exception(task)
        if isinstance(error, SystemExit):
            self._task_exit = error
        elif error is not None:
            if len(self._suspects) >= _SUSPECTS_MAX:
                self._collect_failures()
            with self._suspects_lock:
                if len(self._suspects) < _SUSPECTS_MAX:
                    self._suspects.append(_Suspect(weakref.ref(task), self._call_number, self._clock.monotonic_s()))

    def _collect_failures(self, *, before_call: int = 0, until_s: float = float("-inf")) -> None:
        """Forget the suspects that were handled, and pass on those that failed before this call or time."""
        with self._suspects_lock:
            suspects, self._suspects = self._suspects, []
            for suspect in suspects:
                task = suspect.task()
                error = _peek_exception(task)
                if error is None or self._failures is None:
                    continue

                if suspect.call_number < before_call or suspect.failed_s <= until_s:
                    self._failures.add("a task", error, partial(_is_retrieved, task))
                else:
                    self._suspects.append(suspect)


def _handle_exception(failures: BackgroundFailures, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    error = context.get("exception")
    if error is not None and isinstance(context.get("future"), asyncio.Task):
        failures.add("a task", error)
    elif error is not None and "handle" in context:
        failures.add("a callback", error)
    else:
        loop.default_exception_handler(context)  # Libraries abandon futures and transports when they reconnect.
