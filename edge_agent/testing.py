"""Test device functions without services or subprocesses.

A test advances a simulated clock, publishes MQTT messages and inspects the resulting rows. The kit calls functions and
collects their rows with the same code as a device (`functions/invocation.py`). It also encodes and decodes every batch,
so a test sees exactly what a table would receive.

Limits: all rows stay in memory, and nothing is sent anywhere. A chain of `on_stream` functions always terminates,
because cycles are rejected when the kit is created.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any, Self

from edge_agent.functions.cycle_check import describe_cycle
from edge_agent.functions.invocation import FunctionInvoker
from edge_agent.functions.ipc_messages import FunctionBatch, StreamInput, TopicInput
from edge_agent.functions.user_errors import format_user_error, locate_error, locate_function
from edgewater.errors import RejectError, StopError, quote_value
from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.system.clock import ManualClock

from .functions import function_config
from .functions.loader import DeclaredFunction, load_file, load_module
from .functions.topic_filter import check_topic, matches

__all__ = ["FunctionKit"]

START_US = 1_735_689_600_000_000
"""The default start of the simulated clock: 2025-01-01 UTC."""
BATCH_ROWS = 1000
FLUSH_INTERVAL_S = 0.2

Source = str | Path | ModuleType


class FunctionKit:
    """Runs the functions of some files or modules in a test, as one device would run them.

    An exception from a function propagates to the test, with the agent's log message attached as a note. A value that
    the agent would drop causes a warning. Code that reads the system clock itself sees the real time.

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
        self._works: dict[str, FunctionInvoker] = {}
        self._locations: dict[str, tuple[str, str]] = {}
        self._configs: dict[str, function_config.FileConfig] = {}
        self._app_config: function_config.FileConfig | None = None
        self._rows: dict[str, list[dict[str, Any]]] = {}
        self.app: Callable[..., Any] | None = None
        """The WSGI application of the first source that has one."""
        for source in sources:
            self._load(source, batch_rows, config)
        if cycle := describe_cycle({name: invoker.declaration for name, invoker in self._works.items()}):
            raise RejectError(cycle)

    def _load(self, source: Source, batch_rows: int, config: Mapping[str, Any] | None) -> None:
        previous_config = function_config.config.active
        try:
            program = load_module(source, config) if isinstance(source, ModuleType) else load_file(Path(source), config)
            if self.app is None and program.app is not None:
                self.app = program.app
                self._app_config = program.config
        finally:
            # The test calls the app itself, so the app's values apply whenever no function runs.
            function_config.config.active = self._app_config or previous_config
        path = str(getattr(source, "__file__", source)) if isinstance(source, ModuleType) else str(Path(source))
        for name, declared in program.functions.items():
            if declared.declaration.http:
                continue
            if name in self._works:
                raise RejectError(f"two files have a function {name}; rename one of them")
            self._works[name] = self._create_invoker(name, declared, batch_rows)
            self._configs[name] = program.config
            self._locations[name] = path, locate_function(path, declared.call)

    def _create_invoker(self, name: str, declared: DeclaredFunction, batch_rows: int) -> FunctionInvoker:
        return FunctionInvoker(name, declared, self._clock, batch_rows=batch_rows, flush_interval_s=FLUSH_INTERVAL_S)

    # -- time --------------------------------------------------------------------------------------------------

    @property
    def time_us(self) -> int:
        """The simulated time, in microseconds since 1970-01-01 UTC. Rows without their own `ts` get this time."""
        return self._clock.time_us()

    @property
    def functions(self) -> tuple[str, ...]:
        """The names of the functions, in order."""
        return tuple(self._works)

    def advance(self, seconds: float) -> None:
        """Advance the simulated clock, and call each `every` function at the times when it is due.

        The first call of each function is due immediately, so it happens during the first `advance()`. The resulting
        rows are passed on to `on_stream` functions.

        Args:
            seconds: How far to advance the clock.

        Raises:
            RejectError: `seconds` is negative, or a function returned something that is not rows.
            Exception: Anything that a function raises.
        """
        if not seconds >= 0:
            raise RejectError(f"advance({quote_value(seconds)}): the time must not be negative")
        end_s = self._clock.monotonic_s() + seconds
        while (due_s := min((invoker.due_s for invoker in self._works.values()), default=end_s)) <= end_s:
            self._clock.advance(max(0.0, due_s - self._clock.monotonic_s()))
            self._run_due()
        self._clock.advance(max(0.0, end_s - self._clock.monotonic_s()))
        self._flush()

    def _run_due(self) -> None:
        now_s = self._clock.monotonic_s()
        for invoker in self._works.values():
            if now_s >= invoker.next_call_s:
                try:
                    self._invoke(invoker, invoker.call_on_timer)
                finally:
                    invoker.schedule_next_call()
            if now_s >= invoker.flush_at_s:
                self._deliver_batches(invoker, invoker.flush())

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
        subscribers = [
            invoker
            for invoker in self._works.values()
            if invoker.declaration.topic and matches(invoker.declaration.topic, message.topic)
        ]
        for invoker in subscribers:
            self._invoke(invoker, partial(invoker.call_with_input, message))
        self._flush()
        return len(subscribers)

    def rows(self, stream: str = "readings") -> list[dict[str, Any]]:
        """Return all rows written to `stream` so far, in order.

        Each is a dict of `ts` and the columns; null is None.
        """
        return list(self._rows.get(stream, ()))

    def clear(self) -> None:
        """Discard the rows collected so far."""
        self._rows.clear()

    def close(self) -> None:
        """Close the event loops of async functions."""
        for invoker in self._works.values():
            invoker.close()
        if self._app_config is not None and function_config.config.active is self._app_config:
            function_config.config.active = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        if not sys.is_finalizing() and hasattr(self, "_works"):
            self.close()

    def _flush(self) -> None:
        """Flush all buffered rows, including those that `on_stream` functions produce as a result."""
        while unflushed := [invoker for invoker in self._works.values() if invoker.flush_at_s < float("inf")]:
            for invoker in unflushed:
                self._deliver_batches(invoker, invoker.flush())

    def _invoke(self, invoker: FunctionInvoker, call: Callable[[], Iterator[FunctionBatch]]) -> None:
        previous_config, function_config.config.active = function_config.config.active, self._configs[invoker.name]
        try:
            batches = list(call())
        except Exception as error:
            path, line = self._locations[invoker.name]
            location = locate_error(error, path, line)
            error.add_note(f"the agent would say: function {invoker.name}: {format_user_error(error)} ({location})")
            raise
        finally:
            function_config.config.active = previous_config
        self._deliver_batches(invoker, batches)

    def _deliver_batches(self, invoker: FunctionInvoker, batches: Iterable[FunctionBatch]) -> None:
        for batch in batches:
            self._rows.setdefault(batch.stream, []).extend(decode_rows(batch.body, batch.rows))
            for reader in self._works.values():
                if reader.declaration.reads == batch.stream:
                    rows = StreamInput(batch.stream, batch.rows, batch.body)
                    self._invoke(reader, partial(reader.call_with_input, rows))
        for text in invoker.value_warnings.pop_pending():
            warnings.warn(f"function {invoker.name}: {text} ({self._locations[invoker.name][1]})", stacklevel=2)


def _encode_payload(payload: object) -> bytes:
    if isinstance(payload, bytes):
        return payload
    if isinstance(payload, str):
        return payload.encode()
    import json

    try:
        return json.dumps(payload).encode()
    except (TypeError, ValueError) as error:
        raise StopError(
            f"payload {quote_value(payload)} is not JSON serializable: {error}; pass bytes or a string"
        ) from None
