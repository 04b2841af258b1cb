"""The process that runs one function: calls it, gathers its rows, encodes batches, sends them to the agent.

Forked by the warm parent, or started afresh, with a socket; imports neither SQLite nor MQTT. It ends with the agent: by
its Stop, by the closed socket, or by the kernel (PR_SET_PDEATHSIG) while user code is busy.

**Delivery**: rows that the agent has not answered for are not promised; they end with this process. A message, or rows
of another function, are answered for after the call with them, whatever came of it: at most once. After Stop only
gateway calls that have already arrived are run; the agent keeps the remaining messages for the next process. Buffered
rows are flushed on time and on Stop even during a long call (`long_calls.py`).
**Bounds**: UNANSWERED_MAX batches of a stream wait for an answer, then the function is not called: the agent is told
each second what waits here, and calls that this delays are left out and counted. The agent lets IN_HAND_MAX messages
wait here. Failures are reported at most once a second, with their number."""

from __future__ import annotations

import ctypes
import os
import signal
import socket
from collections import deque
from collections.abc import Callable, Iterator
from pathlib import Path
from types import TracebackType
from typing import Protocol

from edgewater.errors import EdgewaterError, RejectError
from edgewater.protocol import call_messages
from edgewater.protocol.batch_to_rows import rows_of_body
from edgewater.system.clock import Clock, SystemClock

from .invocation import Work
from .ipc_messages import (
    TEXT_CHARACTERS_MAX,
    Answer,
    Batch,
    Channel,
    Deliver,
    Failed,
    Load,
    Loaded,
    Noted,
    Report,
    Rows,
    Stop,
    Stopped,
    Taken,
)
from .loader import Program, load_builtin, load_file
from .long_calls import LONG_CALL_S, LongCallWatcher

__all__ = ["IN_HAND_MAX", "UNANSWERED_MAX", "Runner", "die_with", "line_of", "main", "place_of", "serve", "text_of"]

UNANSWERED_MAX = 8
IN_HAND_MAX = 16
_REPORT_INTERVAL_S = 1.0
_WAIT_S = 60.0
_PR_SET_PDEATHSIG = 1
_prctl = ctypes.CDLL(None).prctl


def line_of(path: str, call: object) -> str:
    """`file:line` of a function of the file `path`, or the file alone."""
    code = getattr(call, "__code__", None)
    return path if code is None else f"{path}:{code.co_firstlineno}"


def place_of(error: BaseException, path: str, otherwise: str = "") -> str:
    """`file:line` of the last frame of `error` that is in `path`, or of the last frame at all; of an error of ours
    that has none in `path`, about what a function returned, `otherwise`."""
    place = ""
    inside = False
    trace: TracebackType | None = error.__traceback__
    while trace is not None:
        name = trace.tb_frame.f_code.co_filename
        if name == path or not inside:
            place, inside = f"{name}:{trace.tb_lineno}", inside or name == path
        trace = trace.tb_next
    if isinstance(error, SyntaxError) and error.filename:
        return f"{error.filename}:{error.lineno}"
    return otherwise if not inside and isinstance(error, EdgewaterError) else place


def text_of(error: BaseException) -> str:
    """What went wrong, in one line."""
    try:
        text = str(error) if isinstance(error, EdgewaterError) else f"{type(error).__name__}: {error}"
    except Exception:  # noqa: BLE001 - an exception of a user may fail at saying what it is
        text = f"{type(error).__name__}, which cannot say what it is"
    return text.replace("\n", " ")[:TEXT_CHARACTERS_MAX]


class Runner:
    """Calls one function as its trigger says until it is told to stop."""

    def __init__(self, channel: Channel, load: Load, program: Program, clock: Clock) -> None:
        self.name, declared = program.function(load.name)
        self._path = load.path
        self._line = line_of(load.path, declared.call)
        self._work = Work(
            self.name, declared, clock, batch_rows=load.batch_rows, flush_interval_s=load.flush_interval_s
        )
        self._channel = channel
        self._clock = clock
        self._in_hand: deque[Deliver | Rows | call_messages.Call] = deque()
        self._made: deque[Batch] = deque()
        """Batches that wait until earlier ones are answered for."""
        self._unanswered: deque[str] = deque()
        """The streams of the batches that are not answered for, in order."""
        self._trouble = ""
        self._stopping = False
        self._failed = 0
        self._failing = False
        self._failure_told_s = float("-inf")

    def run(self) -> None:
        """Run until Stop, then send the buffered rows. Raise EOFError or OSError if the agent is gone."""
        work = self._work
        work.around_call = watcher = LongCallWatcher(self._clock, lambda: work.rows > 0, self._flush_during_call)
        try:
            self._run_until_stop()
            for thing in list(self._in_hand):
                if isinstance(thing, call_messages.Call):
                    self._answer(thing)
        finally:
            watcher.close()
        self.flush()
        self._report()
        self._channel.send(Stopped())
        work.close()

    def _run_until_stop(self) -> None:
        work = self._work
        report_at_s = self._clock.monotonic_s() + _REPORT_INTERVAL_S
        while not self._stopping:
            now_s = self._clock.monotonic_s()
            self._receive(0.0 if self._in_hand else min(work.due_s, report_at_s) - now_s)
            now_s = self._clock.monotonic_s()
            if now_s >= work.next_call_s and not self._stopping:
                self.call()
                work.called()
            if self._in_hand and not self._stopping:
                thing = self._in_hand.popleft()
                if isinstance(thing, call_messages.Call):
                    self._answer(thing)
                else:
                    self.take(thing)
                if self._clock.monotonic_s() - now_s >= LONG_CALL_S:
                    self._receive_pending()  # A Stop must not wait behind more messages that take this long.
            if now_s >= work.flush_at_s:
                self.flush()
            if now_s >= report_at_s:
                self._report()
                report_at_s = now_s + _REPORT_INTERVAL_S

    def _receive_pending(self) -> None:
        while self._receive(0.0):
            pass

    def _flush_during_call(self) -> None:
        self._receive_pending()
        if self._stopping or self._clock.monotonic_s() >= self._work.flush_at_s:
            self.flush()

    def call(self) -> None:
        """One call by the timer; its failure is told to the agent and is no failure of this process."""
        self._attempt(self._work.call)

    def take(self, thing: Deliver | Rows) -> None:
        """One call with a message or rows, likewise."""
        self._attempt(lambda: self._work.take(thing))
        self._channel.send(Taken())

    def _answer(self, call: call_messages.Call) -> None:
        """One call from a gateway: its rows are the answer, and batches of their own that carry its trace."""
        self.flush()
        if late := call_messages.too_late(call):
            self._channel.send(late)
            return
        work, left_out = self._work, self._work.notes.left_out
        topic = call.path[1:].encode("latin-1", "replace").decode(errors="replace") or work.declaration.topic
        try:
            made = (
                work.take(Deliver(topic, call.body, self._clock.time_us())) if work.declaration.topic else work.call()
            )
            batches = [Batch(one.stream, one.rows, one.body, bytes.fromhex(call.id)) for one in (*made, *work.flush())]
        except BaseException as error:  # noqa: BLE001 - as in `_attempt`
            self._tell(error)
            why = f"{self.name} raised {type(error).__name__}; the device's log has the rest"
            self._channel.send(call_messages.failure(call.id, "done", 500, why))
            return
        self._failing = False
        self._send_all(iter(batches))
        self._tell_notes(left_out)
        rows = [row for batch in batches for row in rows_of_body(batch.body, batch.rows)]
        self._channel.send(call_messages.within_bounds(call_messages.json_reply(call.id, rows)))

    def flush(self) -> None:
        """Send what is gathered as one batch."""
        self._send_all(self._work.flush())

    def _attempt(self, call: Callable[[], Iterator[Batch]]) -> None:
        left_out = self._work.notes.left_out
        try:
            bodies = call()
        except BaseException as error:  # noqa: BLE001 - user code may raise anything, sys.exit() too, and is told it
            self._tell(error)
            return
        self._failing = False
        self._send_all(bodies)
        self._tell_notes(left_out)

    def _send_all(self, bodies: Iterator[Batch]) -> None:
        try:
            self._made.extend(bodies)
        except RejectError as error:
            self._tell(error)
        while self._made:
            stream = self._made[0].stream
            while self._unanswered.count(stream) >= UNANSWERED_MAX:
                self._receive(_REPORT_INTERVAL_S)
                if self._unanswered.count(stream) >= UNANSWERED_MAX:
                    self._report()
            self._channel.send(self._made.popleft())
            self._unanswered.append(stream)

    def _receive(self, timeout_s: float) -> bool:
        message = self._channel.receive(timeout_s)
        if isinstance(message, Answer):
            self._unanswered.popleft()
            if message.refused:
                self._tell(RejectError(message.refused))
        elif isinstance(message, (Deliver, Rows, call_messages.Call)):
            self._in_hand.append(message)
        elif isinstance(message, Stop):
            self._stopping = True
        return message is not None

    def _tell_notes(self, left_out_before: int) -> None:
        notes = self._work.notes
        self._trouble = ""
        if notes.left_out > left_out_before:
            self._trouble = f"{notes.left_out} values left out; the last: {notes.last}"[:TEXT_CHARACTERS_MAX]
        for text in notes.take():
            self._channel.send(Noted(text[:TEXT_CHARACTERS_MAX], self._line))

    def _tell(self, error: BaseException) -> None:
        self._failed += 1
        self._failing = True
        now_s = self._clock.monotonic_s()
        if now_s - self._failure_told_s >= _REPORT_INTERVAL_S:
            self._failure_told_s = now_s
            self._channel.send(Failed(False, text_of(error), place_of(error, self._path, self._line)))

    def _report(self) -> None:
        work = self._work
        buffered = sum(batch.rows for batch in self._made) + work.rows
        self._channel.send(
            Report(
                work.calls,
                self._failed,
                work.missed_by_now,
                self._failing,
                held=buffered if self._made else 0,
                left_out=work.notes.left_out,
                trouble=self._trouble,
                buffered=buffered,
            )
        )


class _Runs(Protocol):
    def run(self) -> None:
        """Until Stop."""


def die_with(agent_pid: int) -> None:
    """Have the kernel end this process when its parent, which must be `agent_pid`, ends; SystemExit when it has."""
    _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != agent_pid:
        raise SystemExit(0)


def main(descriptor: int, agent_pid: int) -> None:
    """Serve the agent at the other end of socket `descriptor` until it says Stop."""
    die_with(agent_pid)
    channel = Channel(socket.socket(fileno=descriptor))
    try:
        serve(channel)
    except (EOFError, BrokenPipeError, ConnectionResetError):
        raise SystemExit(0) from None


def _runner(channel: Channel, load: Load, program: Program, name: str) -> _Runs:
    if program.functions[name].declaration.http:
        from .http_runner import HttpRunner

        return HttpRunner(channel, load.path, program.functions[name].call)
    return Runner(channel, load, program, SystemClock())


def serve(channel: Channel) -> None:
    """Do what the first message says, until Stop."""
    load = channel.receive(_WAIT_S)
    if not isinstance(load, Load):
        return
    try:
        program = load_builtin(load.path) if load.builtin else load_file(Path(load.path))
        name, _ = program.function(load.name)
        runner = None if load.check else _runner(channel, load, program, name)
    except (Exception, SystemExit) as error:  # noqa: BLE001 - a user's file may raise anything when it is loaded
        channel.send(Failed(True, text_of(error), place_of(error, load.path)))
        raise SystemExit(1) from None
    channel.send(Loaded(name, program.declarations, program.version))
    if runner is not None:
        runner.run()
