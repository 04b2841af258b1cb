"""Test device functions without services or subprocesses.

A test advances a simulated clock, publishes MQTT messages and inspects the resulting rows. The kit calls functions and
collects their rows with the same code as a device (`functions/runner/invocation.py`). It also encodes and decodes every
batch, so a test sees exactly what a table would receive. Each function has its own copy of its file, as it has its own
process on a device.

Limits: all rows stay in memory, and nothing is sent anywhere. A chain of `on_stream` functions always terminates,
because cycles are rejected when the kit is created.
"""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import json
import os
import shutil
import sys
import tempfile
import warnings
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any, Self

from edge_agent.functions.cycle_check import describe_cycle
from edge_agent.functions.ipc_messages import FunctionBatch, StreamInput, TopicInput
from edge_agent.functions.runner.invocation import FunctionInvoker
from edge_agent.functions.supervision.mailbox import MESSAGE_BYTES_MAX
from edge_agent.functions.user_errors import format_user_error, locate_error, locate_function
from edgewater.errors import RejectError, StopError, quote_value
from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.system.clock import ManualClock

from .functions import function_config
from .functions.loader import FunctionModule, load_file, load_module
from .functions.topic_filter import check_topic, matches
from .kit_checks import RealTimeLimit, SharedVariableCheck, list_helper_modules

START_US = 1_735_689_600_000_000
"""The default start of the simulated clock: 2025-01-01 UTC."""
BATCH_ROWS = 1000
FLUSH_INTERVAL_S = 0.2

Source = str | Path | ModuleType


@dataclass(frozen=True, slots=True)
class _LoadedFunction:
    invoker: FunctionInvoker
    config: function_config.FileConfig
    path: str
    location: str


class FunctionKit:
    """Runs the functions of some files or modules in a test, as one device would run them.

    An exception from a function propagates to the test, with the agent's log message attached as a note. The rows
    that the call has yielded until then are kept. A value that the agent would drop causes a warning. Code that reads
    the system clock itself sees the real time, and a `timeout` counts real time too: a call that exceeds it runs its
    `finally` blocks and raises TimeoutError. `state_dir()` is a temporary folder.

    A file is loaded once for each of its functions, so they share no variables. A module that is already imported
    cannot be loaded again; the kit warns if one function assigns a variable there that another one uses.

    Args:
        *sources: Paths of function files, or imported modules.
        batch_rows: The maximum number of rows in a batch, like the agent's setting of that name.
        start_us: The start of the simulated clock, in microseconds since 1970 UTC. The default is 2025-01-01.
        config: Values for `edgewater.config`, including secrets. They override the defaults in each file's header.

    Raises:
        RejectError: No source is given, or the agent would reject the functions (for example, a duplicate name).
        StopError: A file cannot be read.
        Exception: Anything that a file raises while it is loaded.

    Example:
        >>> from pathlib import Path
        >>> from edgewater.testing import FunctionKit
        >>> _ = Path("boiler.py").write_text('''
        ... from edgewater import every
        ...
        ... @every(10)
        ... def boiler():
        ...     return {"temperature": 71.5}
        ... ''')
        >>> with FunctionKit("boiler.py") as kit:
        ...     kit.advance(15)  # The function is called at 0 s and at 10 s.
        ...     [(row["name"], row["value"]) for row in kit.rows("readings")]
        [('temperature', 71.5), ('temperature', 71.5)]
    """

    def __init__(
        self,
        *sources: Source,
        batch_rows: int = BATCH_ROWS,
        start_us: int = START_US,
        config: Mapping[str, Any] | None = None,
    ) -> None:
        if not sources:
            raise RejectError('FunctionKit needs a function file or a module, as FunctionKit("boiler.py")')

        self._clock = ManualClock(start_us)
        self._sources = sources
        self._batch_rows = batch_rows
        self._overrides = config
        self._functions: dict[str, _LoadedFunction] = {}
        self._app_config: function_config.FileConfig | None = None
        self._rows: dict[str, list[dict[str, Any]]] = {}
        self.app: Callable[..., Any] | None = None
        """The WSGI application of the first source that has one."""

        self._state_folder = tempfile.mkdtemp(prefix="edgewater-state-")
        # TemporaryDirectory would warn about a kit that is not closed, which is legal.
        self._cleanup = contextlib.ExitStack()
        self._cleanup.callback(shutil.rmtree, self._state_folder, ignore_errors=True)
        self._running = self._cleanup.enter_context(contextlib.ExitStack())
        weakref.finalize(self, _close_abandoned_kit, self._cleanup)
        self._start_functions()

    @property
    def _invokers(self) -> list[FunctionInvoker]:
        return [function.invoker for function in self._functions.values()]

    def _start_functions(self) -> None:
        self._functions = {}
        shared_modules: list[ModuleType] = []
        calls: dict[str, object] = {}
        for source in self._sources:
            first_copy = self._load(source)
            for index, name in enumerate(first_copy.functions):
                needs_own_copy = index > 0 and not isinstance(source, ModuleType)
                program = self._load(source) if needs_own_copy else first_copy
                self._add_function(source, program, name)
                _, declared = program.get_function(name)
                calls[name] = declared.call

            if isinstance(source, ModuleType):
                shared_modules += [source, *list_helper_modules(source)]
            else:
                shared_modules += list_helper_modules(sys.modules[Path(source).stem])

        self._shared_variables = SharedVariableCheck(shared_modules, calls)
        if cycle := describe_cycle({invoker.name: invoker.declaration for invoker in self._invokers}):
            raise RejectError(cycle)

        immediate = frozenset(invoker.declaration.reads for invoker in self._invokers if invoker.declaration.immediate)
        for invoker in self._invokers:
            invoker.set_immediate_streams(immediate.intersection(invoker.declaration.written_streams))

        # The test calls the app itself, so the app's values apply whenever no function runs.
        if self._app_config is not None:
            function_config.config.active = self._app_config
            self._running.callback(_deactivate, self._app_config)

    def _load(self, source: Source) -> FunctionModule:
        if isinstance(source, ModuleType):
            return load_module(source, self._overrides)
        with _activate(function_config.config.active):
            return load_file(Path(source), self._overrides, os.path.join(self._state_folder, Path(source).stem))

    def _add_function(self, source: Source, program: FunctionModule, name: str) -> None:
        _, declared = program.get_function(name)
        if declared.declaration.http:
            if self.app is None:
                self.app = declared.call
                self._app_config = program.config
            return

        if name in self._functions:
            raise RejectError(f"two files have a function {name}; rename one of them")
        invoker = FunctionInvoker(
            name, declared, self._clock, batch_rows=self._batch_rows, flush_interval_s=FLUSH_INTERVAL_S
        )
        self._running.callback(_stop_function, invoker, program.config)
        if declared.declaration.timeout_s:
            invoker.around_call = RealTimeLimit(declared.declaration.timeout_s)

        path = str(getattr(source, "__file__", source)) if isinstance(source, ModuleType) else str(Path(source))
        self._functions[name] = _LoadedFunction(invoker, program.config, path, locate_function(path, declared.call))

    # -- time --------------------------------------------------------------------------------------------------

    @property
    def time_us(self) -> int:
        """The simulated time, in microseconds since 1970-01-01 UTC. Rows without their own `ts` get this time."""
        return self._clock.time_us()

    @property
    def functions(self) -> tuple[str, ...]:
        """The names of the functions, in order."""
        return tuple(self._functions)

    def advance(self, seconds: float) -> None:
        """Advance the simulated clock, and call each `every` function at the times when it is due.

        The first call of each function is due immediately, so it happens during the first `advance()`. The resulting
        rows are passed on to `on_stream` functions. `@continuous` functions run only in `pull()`.

        Args:
            seconds: How far to advance the clock.

        Raises:
            RejectError: `seconds` is negative, or a function returned something that is not rows.
            Exception: Anything that a function raises.
        """
        if not seconds >= 0:
            raise RejectError(f"advance({quote_value(seconds)}): the time must not be negative")
        end_s = self._clock.monotonic_s() + seconds
        try:
            while (due_s := min(map(_get_due_s, self._invokers), default=float("inf"))) <= end_s:
                self._clock.advance(max(0.0, due_s - self._clock.monotonic_s()))
                self._run_due()
            self._clock.advance(max(0.0, end_s - self._clock.monotonic_s()))
        finally:
            self._flush()

    def _run_due(self) -> None:
        now_s = self._clock.monotonic_s()
        for invoker in self._invokers:
            if now_s >= invoker.next_call_s and not invoker.declaration.continuous:
                try:
                    self._invoke(invoker, invoker.call_on_timer)
                finally:
                    invoker.schedule_next_call()
            if now_s >= invoker.flush_at_s:
                self._deliver_batches(invoker.flush())

    def pull(self, count: int = 1) -> None:
        """Run each `@continuous` function until it has yielded `count` more times. The simulated clock stands still.

        Args:
            count: The number of `yield`s.

        Raises:
            RejectError: There is no such function, or one has ended or yielded something that is not rows.
            Exception: Anything that a function raises. After that, and after it has ended, call `restart()`.
        """
        invokers = [invoker for invoker in self._invokers if invoker.declaration.continuous]
        if not invokers:
            raise RejectError("pull() needs a @continuous function; use advance() or publish() for the others")
        try:
            for _ in range(count):
                for invoker in invokers:
                    self._invoke(invoker, invoker.call_on_timer)
        finally:
            self._flush()

    def restart(self) -> None:
        """Load the files again, as after a restart of the agent. The state folder, the clock and the rows stay.

        Raises:
            Exception: Anything that a file raises while it is loaded.
        """
        self._running.close()
        self.app = self._app_config = None
        self._start_functions()

    # -- messages and rows -------------------------------------------------------------------------------------

    def publish(
        self, topic: str, payload: bytes | str | float | dict[str, Any] | list[Any] | None, *, retained: bool = False
    ) -> int:
        """Deliver an MQTT message to each `on_topic` function whose filter matches, and return how many matched.

        Args:
            topic: The topic, without wildcards.
            payload: Bytes are passed unchanged, a string is encoded as UTF-8, and anything else is encoded as JSON.
            retained: Whether to mark the message as retained by the broker.

        Raises:
            RejectError: The topic is invalid, or a function returned something that is not rows.
            StopError: The payload cannot be encoded as JSON.
            Exception: Anything that a function raises.
        """
        message = TopicInput(check_topic(topic), _encode_payload(payload), self._clock.time_us(), retained)
        if len(message.payload) > MESSAGE_BYTES_MAX:
            warnings.warn(f"the agent drops a message of over {MESSAGE_BYTES_MAX:,} bytes", stacklevel=2)
            return 0

        subscribers = [
            invoker
            for invoker in self._invokers
            if invoker.declaration.topic and matches(invoker.declaration.topic, message.topic)
        ]
        try:
            for invoker in subscribers:
                self._invoke(invoker, partial(invoker.call_with_input, message))
        finally:
            self._flush()
        return len(subscribers)

    def rows(self, stream: str = "readings") -> list[dict[str, Any]]:
        """Return all rows written to `stream` so far, in order.

        Each is a dict of `ts` and the columns; null is None. A child's row also has `device`, the name that was given
        to `child()`. An array is an `array.array`.
        """
        return list(self._rows.get(stream, ()))

    def clear(self) -> None:
        """Discard the rows collected so far."""
        self._rows.clear()

    def close(self) -> None:
        """Close the generators and event loops of the functions, and delete the state folder."""
        self._cleanup.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _flush(self) -> None:
        """Flush all buffered rows, including those that `on_stream` functions produce as a result."""
        while unflushed := [invoker for invoker in self._invokers if invoker.flush_at_s < float("inf")]:
            for invoker in unflushed:
                self._deliver_batches(invoker.flush())

    def _invoke(self, invoker: FunctionInvoker, call: Callable[[], Iterator[FunctionBatch]]) -> None:
        function = self._functions[invoker.name]
        try:
            with _activate(function.config), self._shared_variables.watch(invoker.name):
                batches = list(call())
        except BaseException as error:
            location = locate_error(error, function.path, function.location)
            error.add_note(f"the agent would say: function {invoker.name}: {format_user_error(error)} ({location})")
            self._deliver_call(function, list(invoker.keep_yielded_rows()))
            raise
        self._deliver_call(function, batches)

    def _deliver_call(self, function: _LoadedFunction, batches: list[FunctionBatch]) -> None:
        invoker = function.invoker
        texts, self._shared_variables.pending = self._shared_variables.pending, []
        for text in (*texts, *invoker.value_warnings.pop_pending()):
            warnings.warn(f"function {invoker.name}: {text} ({function.location})", stacklevel=3)

        for copy in invoker.pop_copies():
            self._call_readers(StreamInput(copy.stream, copy.rows, copy.body), immediate=True)
        self._deliver_batches(batches)

    def _deliver_batches(self, batches: Iterable[FunctionBatch]) -> None:
        for batch in batches:
            self._rows.setdefault(batch.stream, []).extend(decode_rows(batch.body, batch.rows))
            self._call_readers(StreamInput(batch.stream, batch.rows, batch.body), immediate=False)

    def _call_readers(self, rows: StreamInput, *, immediate: bool) -> None:
        for reader in self._invokers:
            if reader.declaration.reads == rows.stream and reader.declaration.immediate == immediate:
                self._invoke(reader, partial(reader.call_with_input, rows))


def _get_due_s(invoker: FunctionInvoker) -> float:
    return invoker.flush_at_s if invoker.declaration.continuous else invoker.due_s


def _close_abandoned_kit(cleanup: contextlib.ExitStack) -> None:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        cleanup.close()
    else:
        # The garbage collector has interrupted an event loop, inside which those of the functions cannot run.
        atexit.register(cleanup.close)


def _stop_function(invoker: FunctionInvoker, file_config: function_config.FileConfig) -> None:
    with _activate(file_config):
        invoker.close()


def _deactivate(file_config: function_config.FileConfig) -> None:
    if function_config.config.active is file_config:
        function_config.config.active = None


@contextlib.contextmanager
def _activate(file_config: function_config.FileConfig | None) -> Iterator[None]:
    previous = function_config.config.active
    function_config.config.active = file_config
    try:
        yield
    finally:
        function_config.config.active = previous


def _encode_payload(payload: object) -> bytes:
    if isinstance(payload, bytes):
        return payload
    if isinstance(payload, str):
        return payload.encode()

    try:
        return json.dumps(payload).encode()
    except (TypeError, ValueError) as error:
        raise StopError(
            f"payload {quote_value(payload)} is not JSON serializable: {error}; pass bytes or a string"
        ) from None
