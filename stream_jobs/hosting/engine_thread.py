"""Call an engine's `step()` in a thread of its own, so that a slow query or step delays no other engine.

Guarantees: no error ends the thread. After an unexpected one, the engine is created again from what the lake has.

Limits: an engine without work takes its next step after INTERVAL_S, or when a local writer has changed its input.
"""

import logging
import threading
import time
from collections.abc import Callable, Collection
from typing import Protocol

from edgewater.errors import EdgewaterError, RetryError
from edgewater.system.backoff import Backoff
from lake.stores.wake_ups import Waiter, WakeUpListener

_log = logging.getLogger("edgewater.worker")

INTERVAL_S = 1.0
_RETRY_MAX_S = 30.0


class _Engine(Protocol):
    slots: Collection[int]

    def step(self) -> bool: ...


class EngineThread[E: _Engine]:
    """Runs the engine that `create` returns on the slots that `get_slots` returns, and passes it to `finish` at last.

    With `wake_ups`, a change of a table that `list_inputs` returns ends the engine's pause, but not before the
    monotonic time that `find_rest_end` returns for the start of the last step.

    Attributes:
        engine: The current engine, or None until it has been created.
        waiting_for: Why the last step failed, or an empty string.
    """

    def __init__(
        self,
        name: str,
        create: Callable[[], E],
        get_slots: Callable[[], Collection[int]],
        finish: Callable[[E], None],
        wake_ups: WakeUpListener | None = None,
        list_inputs: Callable[[E], Collection[str]] = lambda _: (),
        find_rest_end: Callable[[E, float], float] = lambda _, started_s: started_s,
    ) -> None:
        self.engine: E | None = None
        self.waiting_for = ""
        self._create = create
        self._get_slots = get_slots
        self._finish = finish
        self._list_inputs = list_inputs
        self._find_rest_end = find_rest_end
        self._waiter = Waiter()
        if wake_ups is not None:
            wake_ups.add(self._waiter)
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Ask the thread to end after the current step."""
        self._stopping.set()
        self._waiter.wake()

    def join(self, deadline_s: float) -> bool:
        """Wait for the thread until the monotonic time `deadline_s`. Return True if it has ended, and warn if not."""
        self._thread.join(max(0.0, deadline_s - time.monotonic()))
        if is_running := self._thread.is_alive():
            _log.warning(
                "%s: stopping before the work in progress is stored; nothing is lost, but the next start processes "
                "the rows since the last checkpoint again, so functions may be called twice for them",
                self._thread.name,
            )
        return not is_running

    def _run(self) -> None:
        backoff = Backoff(INTERVAL_S, _RETRY_MAX_S)
        while not self._stopping.is_set():
            started_s = time.monotonic()
            try:
                has_more = self._step()
            except (RetryError, OSError) as error:
                if not self._stopping.is_set():  # Stopping ends the wait of a step with this error.
                    self._report(f"the lake: {error}", with_traceback=False)
                self._stopping.wait(INTERVAL_S)
            except Exception as error:  # noqa: BLE001 - the other engines of this process must continue
                is_bug = not isinstance(error, EdgewaterError)
                self._report(f"a fix of {type(error).__name__}: {error}", with_traceback=is_bug)
                self.engine = None  # The next step creates a new engine.
                self._stopping.wait(backoff.next_s())
            else:
                self.waiting_for = ""
                backoff.reset()
                if not has_more:
                    self._wait_for_input(started_s)

        try:
            if self.engine is not None:
                self._finish(self.engine)
        except EdgewaterError as error:
            _log.warning("%s: the next start reads some rows again: %s", self._thread.name, error)

    def _step(self) -> bool:
        engine = self.engine = self.engine or self._create()
        engine.slots = self._get_slots()
        self._waiter.clear()
        has_more = engine.step()
        self._waiter.watch(self._list_inputs(engine))
        return has_more

    def _wait_for_input(self, started_s: float) -> None:
        assert self.engine is not None, "it has just taken a step"
        rested_s = self._find_rest_end(self.engine, started_s)
        if not self._stopping.is_set() and self._waiter.wait(INTERVAL_S):
            self._stopping.wait(rested_s - time.monotonic())

    def _report(self, reason: str, *, with_traceback: bool) -> None:
        if reason != self.waiting_for:
            _log.warning("%s: waiting for %s", self._thread.name, reason, exc_info=with_traceback)
        self.waiting_for = reason
