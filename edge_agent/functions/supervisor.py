"""The agent's side of its functions: one process each, watched by one selector in the agent's main thread.

A source (a file, or a built-in) is started once without a name; its process says which functions the source declares
and becomes the first of them; one process is started for each of the others. MQTT messages (`message`, from the network
thread) and accepted batches of streams that a function reads go to the functions that want them, through `mailbox.py`.

**Delivery**: a batch is handed to `submit`, and the process is answered when `answer` is called for it. While the spool
is full each function waits with its last batches, and those end with the agent: `tell_lost` says how many rows.
Messages, and rows for functions on_stream, are given at most once: what waits ends with the agent, and a message whose
call is cut short ends with its process. Both are counted in `losses`. `reloads.py` describes how a file is reloaded.
**Bounds**: FUNCTIONS_MAX functions; each holds up to eight batches here, and messages as `mailbox.py` says. Processes
are children of the calling thread, and die with it: call everything but `answer`, `message`, `subscribed` and `wake`
from the main thread.
"""

from __future__ import annotations

import contextlib
import logging
import selectors
import socket
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from edgewater.errors import DecodeError, RejectError
from edgewater.protocol.call_messages import Reply
from edgewater.system.clock import Clock

from .api import Declaration
from .cycle_check import cycle_text
from .function_status import describe_function
from .http_ports import HttpPorts, HttpSettings
from .ipc_messages import Batch, Deliver, Failed, FromFunction, Listen, Loaded, Noted, Report, Rows, Stopped
from .losses import Losses
from .mailbox import Mailboxes
from .process_handle import RAN_WELL_S, FunctionProcess, Source, Start, start_process
from .reloads import Reloads
from .topic_filter import check_filter

__all__ = ["FUNCTIONS_MAX", "Source", "Submit", "Supervisor", "Token", "Want"]

FUNCTIONS_MAX = 64
STOP_PATIENCE_S = 2.0
LOAD_PATIENCE_S = 120.0

log = logging.getLogger("edgewater.functions")


class Token(NamedTuple):
    """Whom to answer, in which of its runs, for how many rows; and the batch, where functions read its stream."""

    function: FunctionProcess
    run_number: int
    rows: int
    batch: Batch | None


Submit = Callable[[Token, str, bytes, Batch], None]
"""(token for the answer, function name, its version, the batch)"""
Want = Callable[[tuple[str, ...]], None]
"""Called in the main thread with all topic filters that functions wait for, when there are new ones."""


def _nobody_subscribes(_filters: tuple[str, ...]) -> None:
    """Where there is no MQTT, as in tests of processes."""


class Supervisor:
    """Runs the functions of some sources until `stop`."""

    def __init__(
        self,
        sources: Sequence[Source],
        submit: Submit,
        clock: Clock,
        *,
        batch_rows: int,
        flush_interval_s: float,
        want: Want = _nobody_subscribes,
        http: HttpSettings | None = None,
        start: Start = start_process,
    ) -> None:
        self._submit = submit
        self._clock = clock
        self._batch_rows = batch_rows
        self._flush_interval_s = flush_interval_s
        self._want = want
        self._start = start
        self._mailboxes = Mailboxes()
        self._ports = HttpPorts(http or HttpSettings(), [source.path for source in sources if not source.builtin])
        self._selector = selectors.DefaultSelector()
        self._wake_receive, self._wake_send = socket.socketpair()
        self._wake_receive.setblocking(False)
        self._wake_send.setblocking(False)
        self._selector.register(self._wake_receive, selectors.EVENT_READ, None)
        self._answers: deque[tuple[Token, str]] = deque()
        self._subscriptions: deque[tuple[str, str]] = deque()
        self._unloaded: dict[str, str] = {}
        """Source -> why it could not be loaded; while none of all sources was ever loaded."""
        self._loaded_once = False
        self._stopping = False
        self._stop_by_s = float("inf")
        self.losses = Losses()
        self._reloads = Reloads(self._mailboxes, self.losses)
        self.resubscribe: Callable[[str], None] = lambda _topic_filter: None
        """Asks the broker to send the retained messages of a topic filter again."""
        self.replied: Callable[[Reply], None] = lambda _reply: None
        self.functions = [self._function(source, "") for source in sources]

    def _function(self, source: Source, name: str) -> FunctionProcess:
        return FunctionProcess(source, name, self._batch_rows, self._flush_interval_s, self._start)

    # -- from other threads ------------------------------------------------------------------------------------

    def answer(self, token: Token, refused: str) -> None:
        """The batch of `token` was accepted, or refused for good. May be called from any thread."""
        self._answers.append((token, refused))
        self.wake()

    def message(self, topic: str, payload: bytes, retained: bool = False, filters: tuple[str, ...] = ()) -> None:
        """An MQTT message came, for the subscriptions to `filters` where the broker says so. May be called from any
        thread; never waits for a function."""
        if self._mailboxes.message(Deliver(topic, payload, self._clock.time_us(), retained), filters):
            self.wake()

    def subscribed(self, topic_filter: str, refused: str) -> None:
        """The broker took the subscription to a filter, or refused it. May be called from any thread."""
        self._subscriptions.append((topic_filter, refused))
        self.wake()

    def wake(self) -> None:
        """Make `poll` return. May be called from any thread, and from a signal handler."""
        # Full: it returns anyway. Closed: the sender outlives the functions, and may still hear from the broker.
        with contextlib.suppress(OSError):
            self._wake_send.send(b"\0")

    @property
    def wake_descriptor(self) -> int:
        """Writing a byte here wakes `poll`; for signal.set_wakeup_fd."""
        return self._wake_send.fileno()

    # -- from the main thread ----------------------------------------------------------------------------------

    def poll(self, timeout_s: float) -> None:
        """Start what is due, take what has come, answer what was answered; waits `timeout_s` at most for it."""
        now_s = self._clock.monotonic_s()
        self._start_and_kill(now_s)
        for key, events in self._selector.select(max(0.0, min(timeout_s, self._pause_s(now_s)))):
            if key.data is None:
                self._wake_receive.recv(4096)
                continue
            if events & selectors.EVENT_WRITE:
                key.data.send_unsent()
            if events & selectors.EVENT_READ:
                self._listen(key.data)
        while self._answers:
            (function, run_number, rows, batch), refused = self._answers.popleft()
            function.submitted_rows -= rows
            function.answer(run_number, refused)
            if refused and (run_number != function.run_number or function.state != "running"):
                self.losses.add_rows(rows, function.name, refused)  # Its process can no longer report the failure.
            if batch is not None and not refused:
                self._mailboxes.rows(Rows(batch.stream, batch.rows, batch.body))
        while self._subscriptions:
            self._subscription(*self._subscriptions.popleft())
        if not self._stopping:
            for source in self._reloads.advance(self.functions, self._clock.monotonic_s()):
                others = [function for function in self.functions if function.source != source]
                self.functions = [*others, self._function(source, "")]
                self.wake()
        for function in self.functions:
            self.give(function)

    def _start_and_kill(self, now_s: float) -> None:
        if not self._stopping:
            self._reloads.extend_deadlines(self.functions, now_s)
        for function in self.functions:
            if function.state in ("new", "waiting") and not self._stopping and now_s >= function.start_at_s:
                self._selector.register(function.start(now_s), selectors.EVENT_READ, function)
            elif now_s >= function.kill_at_s:
                function.kill()
            elif function.state == "starting" and now_s >= function.started_at_s + LOAD_PATIENCE_S:
                function.last_error = (
                    f"its file {function.source.path} did not finish loading in {LOAD_PATIENCE_S:g} s; put what runs "
                    'on, as a server or a loop, under if __name__ == "__main__"'
                )
                function.kill()

    def renew(self, source: Source) -> None:
        """Reload one source during the following polls. The functions of other sources keep running."""
        self._reloads.request(source, self._clock.monotonic_s())
        self.wake()

    def give(self, function: FunctionProcess) -> None:
        """Give a function what waits for it, and listen for room in its socket where it did not fit."""
        if function.mailbox is not None:
            while function.takes_more and (thing := self._mailboxes.take(function.mailbox)) is not None:
                function.give(thing)
        if function.connection is not None:
            events = selectors.EVENT_READ | (selectors.EVENT_WRITE if function.unsent else 0)
            if self._selector.get_key(function.connection).events != events:
                self._selector.modify(function.connection, events, function)

    def _subscription(self, topic_filter: str, refused: str) -> None:
        for function in self.functions:
            if function.declaration is not None and function.declaration.topic == topic_filter:
                function.topic_refused = refused and (
                    f"the broker refuses the subscription to {topic_filter}: {refused}; allow it there"
                )
                if refused:
                    log.warning("function %s: %s", function.name, function.topic_refused)

    def _pause_s(self, now_s: float) -> float:
        due = [f.start_at_s for f in self.functions if f.state == "waiting" and not self._stopping]
        due += [f.kill_at_s for f in self.functions if f.process is not None]
        due += [f.started_at_s + LOAD_PATIENCE_S for f in self.functions if f.state == "starting"]
        return min(due, default=float("inf")) - now_s

    def _listen(self, function: FunctionProcess) -> None:
        try:
            for message in function.receive():
                if not function.unheard:
                    self._heard(function, message)
        except EOFError:
            self._ended(function, "")
        except DecodeError as error:
            self._ended(function, str(error))

    def _heard(self, function: FunctionProcess, message: FromFunction) -> None:
        if isinstance(message, Batch):
            function.rows += message.rows
            function.submitted_rows += message.rows
            function.held_rows = max(0, function.held_rows - message.rows)
            function.buffered_rows = max(0, function.buffered_rows - message.rows)
            kept = message if self._mailboxes.reads(message.stream) else None
            self._submit(
                Token(function, function.run_number, message.rows, kept), function.name, function.version, message
            )
        elif isinstance(message, Reply):
            self.replied(message)
        elif isinstance(message, Report):
            self._reported(function, message)
        elif isinstance(message, Failed):
            function.last_error = f"{message.text} ({message.place})" if message.place else message.text
            log.warning("function %s: %s", function.name or function.source.path, function.last_error)
            if message.loading and not self._loaded_once:
                self._unloaded[function.source.path] = (
                    f"{message.place}: {message.text}" if message.place else message.text
                )
        elif isinstance(message, Noted):
            log.warning("function %s: %s (%s)", function.name, message.text, message.place)
        elif isinstance(message, Loaded):
            self._loaded(function, message)
        elif isinstance(message, Stopped):
            function.expect_exit(self._clock.monotonic_s())

    def _reported(self, function: FunctionProcess, report: Report) -> None:
        calls_well = report.calls > 0 and report.failed == function.failed
        runs_well = self._clock.monotonic_s() - function.started_at_s >= RAN_WELL_S
        if (calls_well or runs_well) and not report.failing:
            # Whatever it was, its cause is gone.
            function.last_error = ""
        function.calls, function.failed, function.missed = report.calls, report.failed, report.missed
        function.refused, function.held_rows, function.buffered_rows = report.refused, report.held, report.buffered
        function.left_out, function.trouble = report.left_out, report.trouble

    def _loaded(self, function: FunctionProcess, message: Loaded) -> None:
        self._loaded_once = True
        if not function.name:
            self._add_functions(function, message)
        if function.unheard:
            return
        if function.state == "stopping":
            function.mark_loaded(message.version)
            return
        declaration = message.functions.get(function.name)
        problem = "it does not say what it is" if declaration is None else self._listens(function, declaration)
        if problem:
            function.last_error = problem
            log.error("function %s: %s", function.name, problem)
            self._end_unheard(function)
            return
        function.mark_loaded(message.version)
        if function.declaration is not None and function.declaration.http:
            settings = self._ports.settings
            bounds = Listen(settings.body_bytes_max, settings.connections_max)
            function.listen(self._ports.open(function.name, function.source.path), bounds)
        else:
            self._ports.release(function.name)
        log.info("function %s of version %s runs", function.name, function.version.hex())

    def _add_functions(self, first: FunctionProcess, message: Loaded) -> None:
        """Name the first process of a source, and add the other functions that the source declares."""
        first.name = message.name
        taken = {other.name for other in self.functions if other is not first and not other.unheard}
        for name in message.functions:
            if name in taken:
                first.duplicates.add(name)
                first.not_run = f"another file has a function {name} too; rename one of them"
                log.error("function file %s: %s", first.source.path, first.not_run)
                if name == first.name:
                    self._end_unheard(first)
                    break
            elif name != first.name and len(self.functions) >= FUNCTIONS_MAX:
                first.not_run = f"function {name} is not run: an agent has {FUNCTIONS_MAX}; start another agent"
                log.error("function file %s: %s", first.source.path, first.not_run)
            elif name != first.name:
                self.functions.append(self._function(first.source, name))
                if first.state == "stopping":
                    self.functions[-1].stop(self._clock.monotonic_s(), 0.0)
        for function in self.functions:
            if function.source == first.source and not function.unheard:
                self._reloads.hand_over(function, message.functions)
        if removed := self._reloads.finish(first.source, self.functions, self._clock.monotonic_s()):
            for name in removed:
                self._ports.release(name)
            self._want(self._mailboxes.filters)

    def _end_unheard(self, function: FunctionProcess) -> None:
        """It began to run when it was loaded: its first rows may have come with that message."""
        function.unheard = True
        function.stop(self._clock.monotonic_s(), 0.0)
        function.kill()

    def _listens(self, function: FunctionProcess, declaration: Declaration) -> str:
        """Let a function hear what it wants to; or why it must not."""
        others = {
            other.name: other.declaration
            for other in self.functions
            if other is not function and other.declaration is not None and other.state != "stopped"
        }
        if declaration.reads and (circle := cycle_text({**others, function.name: declaration})):
            return circle
        if declaration.topic:
            try:
                check_filter(declaration.topic)
            except RejectError as error:
                return str(error)
        if function.declaration != declaration:
            function.declaration = declaration
            self._open_mailbox(function, declaration.topic, declaration.reads)
        return ""

    def _open_mailbox(self, function: FunctionProcess, topic: str, reads: str) -> None:
        old_topic, _ = self._mailboxes.get_trigger(function.name)
        mailbox = self._mailboxes.open(function.name, topic=topic, reads=reads)
        dropped = self._mailboxes.keep_matching(mailbox, topic, reads)
        self.losses.add_messages(dropped, function.name, "they do not match its new trigger")
        function.mailbox = mailbox if topic or reads else None
        if function.mailbox is None:
            function.lost += mailbox.missed
        if topic != old_topic:
            self._want(self._mailboxes.filters)
        elif topic:
            self.resubscribe(topic)

    def _ended(self, function: FunctionProcess, broken: str) -> None:
        assert function.connection is not None, "heard of it on its connection"
        self._selector.unregister(function.connection)
        stopping = function.state == "stopping"
        status = function.ended(self._clock.monotonic_s())
        if stopping and function.loaded and not (function.finished or function.unheard or function.held_rows):
            log.warning("function %s was stopped before its call had finished; that call has no result", function.name)
        self._reclaim(function)
        if not stopping:
            function.last_error = broken or function.last_error or f"ended with status {status}"
            pause_s = function.start_at_s - self._clock.monotonic_s()
            name = function.name or function.source.path
            log.warning("function %s: process ended (%s); next start in %.1f s", name, broken or status, pause_s)
            if not self._loaded_once and not function.name:
                self._unloaded.setdefault(function.source.path, f"{name}: {function.last_error}")

    def _reclaim(self, function: FunctionProcess) -> None:
        """Keep the unprocessed messages of a process that has ended, and count what ended with it."""
        unprocessed, lost = function.reclaim_messages()
        if function.mailbox is not None:
            self._mailboxes.put_back(function.mailbox, unprocessed)
        self.losses.add_messages(lost, function.name, "its process ended during the call")
        self.losses.add_rows(function.buffered_rows, function.name, "its process ended (this is a lower bound)")
        function.buffered_rows = function.held_rows = 0

    def stop(self) -> None:
        """Ask all processes to send what they have and to end; go on with `poll` until `ended`."""
        self._stopping = True
        self._stop_by_s = self._clock.monotonic_s() + STOP_PATIENCE_S
        for function in self.functions:
            function.stop(self._clock.monotonic_s(), STOP_PATIENCE_S)

    @property
    def unloadable(self) -> str:
        """Why none of all sources could be loaded at its first start; nothing while one was, or still may be."""
        if self._loaded_once or len(self._unloaded) < len({each.source.path for each in self.functions}):
            return ""
        return "; ".join(self._unloaded.values())

    @property
    def settled(self) -> bool:
        """Whether each function has been started and runs, or has failed at it."""
        return all(function.state not in ("new", "starting") for function in self.functions)

    @property
    def ended(self) -> bool:
        """After `stop`: whether no process is left, and the spool has their last rows or the time for that is over."""
        if any(function.process is not None for function in self.functions):
            return False
        unspooled = any(function.submitted_rows for function in (*self.functions, *self._reloads.unspooled))
        return not unspooled or self._clock.monotonic_s() >= self._stop_by_s

    @property
    def deserted(self) -> bool:
        """Whether every function has ended for good."""
        return all(function.state == "stopped" and function.process is None for function in self.functions)

    def tell_lost(self) -> None:
        """Count and log the rows and messages that end with the agent. Call it after the sender has stopped."""
        for token, _ in self._answers:
            token.function.submitted_rows -= token.rows
        self._answers.clear()
        for function in (*self.functions, *self._reloads.unspooled):
            self.losses.add_rows(function.submitted_rows, function.name, "the agent stopped before the spool had room")
        for function in (*self.functions, *self._reloads.predecessors()):
            if function.mailbox is not None:
                self.losses.add_messages(len(function.mailbox), function.name, "the agent stopped")

    def close(self) -> None:
        """Kill what still runs, and close the selector and the listening sockets."""
        self._ports.close()
        for function in self.functions:
            if function.process is not None:
                function.state = "stopping"
                function.ended(self._clock.monotonic_s())
                self._reclaim(function)
        self._selector.close()
        self._wake_receive.close()
        self._wake_send.close()

    @property
    def problem(self) -> str:
        """What troubles the first function that something troubles; nothing when all is well."""
        for function in self.functions:
            if error := self._get_problem(function):
                return f"function {function.name or function.source.path}: {error}"
        return ""

    def _get_problem(self, function: FunctionProcess) -> str:
        return function.problem or self._reloads.problem(function.source)

    def states(self) -> list[dict[str, Any]]:
        """For the status file: one entry a function."""
        return [
            describe_function(
                function,
                self._ports.url(function.name),
                self._get_problem(function),
                [] if function.name else self._reloads.predecessors(function.source),
            )
            for function in self.functions
        ]
