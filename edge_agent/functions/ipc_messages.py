"""The protocol between the agent and a function's process, which runs over a socket pair.

A frame is a 4-byte little-endian length followed by a msgpack array whose first element is the message's tag.

    agent -> function   Load, BatchAck, TopicInput, StreamInput, ImmediateStreams, CallOnce, Listen,
    Call (from a gateway), Stop
    function -> agent   Loaded, FunctionBatch, RowsCopy, InputAck, FunctionFailure, ValueWarning, CounterReport (about
    once a second), CallLocation, CallTimeout, Reply (to a Call), Stopped

Guarantees: a batch is in the spool once its BatchAck reports no rejection. An input is finished once its InputAck is
sent, whatever the outcome of the call.

Limits: a frame's length is checked against FUNCTION_FRAME_BYTES_MAX before the frame is buffered. A process that
violates the protocol is killed without a reply.
"""

from __future__ import annotations

import select
import socket
import struct
import threading
from typing import Any, TypeAlias

import msgspec

from edgewater import limits
from edgewater.errors import DecodeError, LimitError
from edgewater.protocol.call_messages import Call, Reply
from edgewater.protocol.decode_errors import DECODE_ERRORS

from .api import FunctionDeclaration

_LENGTH = struct.Struct("<I")
_RECEIVE_BYTES = 256 * 1024
_DESCRIPTOR = struct.Struct("i")
"""A frame brings at most one descriptor, and a read ends with that frame."""
TEXT_CHARACTERS_MAX = 2000


class Load(msgspec.Struct, array_like=True, tag="load", frozen=True):
    """Asks the process to run the function `name`, or the first declared function if `name` is empty.

    `path` is a file, or the name of a module if `builtin` is set. With `check`, the process only reports the
    declarations and exits. `config` overrides the defaults in the file's header. `state_dir` is the file's state
    folder, and `device` is the agent's name. With `once`, a timer waits for CallOnce, and each call's rows are sent
    before it is counted or acknowledged.

    The process prints to the pipe that is passed with this frame (SCM_RIGHTS), if there is one. A `deployed` file runs
    in its own folder with `import_paths` on `sys.path`, and an `installed` one in its working folder. `folder` is
    the file's real folder, if the agent has resolved it so that the process need not.

    The last three fields keep a restart from repeating work (`repeat_guard.py`). The timer's first call waits for
    `first_call_in_s`. `restart_timing.py` applies `follows_failed_thread` and `keep_s`.
    """

    builtin: bool
    path: str
    name: str
    batch_rows: int
    flush_interval_s: float
    check: bool = False
    config: dict[str, Any] = msgspec.field(default_factory=dict)
    deployed: bool = False
    import_paths: tuple[str, ...] = ()
    state_dir: str = ""
    device: str = ""
    once: bool = False
    installed: bool = False
    folder: str = ""
    first_call_in_s: float = 0.0
    follows_failed_thread: bool = False
    keep_s: float = 0.0


class BatchAck(msgspec.Struct, array_like=True, tag="answer", frozen=True):
    """The oldest unacknowledged batch was accepted, or was permanently rejected for the reason in `refused`."""

    refused: str = ""


class TopicInput(msgspec.Struct, array_like=True, tag="deliver", frozen=True):
    """An MQTT message for an `on_topic` function, with the time at which the agent received it."""

    topic: str
    payload: bytes
    time_us: int
    retained: bool = False


class StreamInput(msgspec.Struct, array_like=True, tag="rows", frozen=True):
    """A spooled batch for an `on_stream` function. `body` is encoded exactly as the producing function sent it."""

    stream: str
    rows: int
    body: bytes


class ImmediateStreams(msgspec.Struct, array_like=True, tag="immediate", frozen=True):
    """Names those of the function's streams that have an immediate reader from now on."""

    streams: frozenset[str]


class CallOnce(msgspec.Struct, array_like=True, tag="once", frozen=True):
    """Asks a process that was loaded with `once` to call its timer, or to run its generator to the next `yield`."""


class Listen(msgspec.Struct, array_like=True, tag="listen", frozen=True):
    """Asks the process to serve its WSGI app on the listening socket that is passed with this frame (SCM_RIGHTS)."""

    body_bytes_max: int
    connections_max: int = 100


class Stop(msgspec.Struct, array_like=True, tag="stop", frozen=True):
    """Asks the process to stop calling the function, send its buffered rows and exit."""

    is_restart: bool = False
    """Whether the function has failed. A full spool must then not delay a restart that an immediate reader needs."""


class Stopped(msgspec.Struct, array_like=True, tag="stopped", frozen=True):
    """The process has sent all its rows and exits. It has not started on any unacknowledged input.

    Without a Stop before it, the process asks for a restart because of the `background_error` in its last report.
    """


class Loaded(msgspec.Struct, array_like=True, tag="loaded", frozen=True):
    """The file has loaded and the function `name` is about to run. `functions` has all declarations of the file."""

    name: str
    functions: dict[str, FunctionDeclaration]
    version: bytes
    warning: str = ""
    """See `load_warning.py`."""


class FunctionBatch(msgspec.Struct, array_like=True, tag="batch", frozen=True):
    """The encoded body of one batch, with the trace id of the gateway call that produced it, if any.

    `copied` means that the immediate readers get these rows from a RowsCopy.
    """

    stream: str
    rows: int
    body: bytes
    trace: bytes = b""
    copied: bool = False


class RowsCopy(msgspec.Struct, array_like=True, tag="copy", frozen=True):
    """Rows for the immediate readers of a stream. They are neither spooled nor acknowledged."""

    stream: str
    rows: int
    body: bytes


class InputAck(msgspec.Struct, array_like=True, tag="taken", frozen=True):
    """The process has finished with its oldest input."""


class ErrorTraceback(msgspec.Struct, array_like=True, frozen=True):
    """A formatted traceback. Errors of the same type that took the same path have the same `signature`."""

    signature: str
    text: str


class FunctionFailure(msgspec.Struct, array_like=True, tag="failed", frozen=True):
    """An error in user code. `place` is `file:line`. After an error during loading, the process exits.

    A process sends the `traceback` of an error only the first time.
    """

    loading: bool
    text: str
    place: str
    traceback: ErrorTraceback | None = None
    is_fatal: bool = False
    """True for an error outside of a call, after which the process exits."""


class ValueWarning(msgspec.Struct, array_like=True, tag="noted", frozen=True):
    """A warning about a value that the function returned. `place` is `file:line`."""

    text: str
    place: str


class CallLocation(msgspec.Struct, array_like=True, tag="location", frozen=True):
    """A long call is at `place`, which is `file:line`, or empty if it is outside the function's file."""

    place: str


class CallTimeout(msgspec.Struct, array_like=True, tag="timeout", frozen=True):
    """A call has exceeded its timeout at `place`. The process has sent its rows and waits to be killed."""

    place: str


class CounterReport(msgspec.Struct, array_like=True, tag="report", frozen=True):
    """Counters since the process started.

    Attributes:
        calls: The number of calls, or of requests for a WSGI app.
        failed: The number of failed calls, or of 5xx responses for a WSGI app.
        missed: The number of skipped timer calls.
        failing: Whether the most recent call failed.
        refused: The number of 4xx responses of a WSGI app.
        held: The rows that are held back until the agent acknowledges earlier batches.
        left_out: The number of invalid values that were dropped.
        trouble: Why a value of the most recent call was dropped, if one was.
        buffered: All rows that have not been sent yet, including `held`.
        calls_with_rows: The number of calls that returned a valid row.
        rows: The number of valid rows that calls returned.
        hint: Advice on keys that are probably not meant as readings.
        request_s: The longest time for which a request to a WSGI app has been running without any output.
        request_place: The `file:line` at which that request is.
        lost: The rows that were dropped at a full spool, because an immediate reader must not be paused.
        calls_with_left_out: The number of calls from which a value was dropped.
        left_out_reason: Why the last value was dropped.
        new_types: The counts of `value_types.py` since the previous report, if the function is deployed.
        succeeded: The number of calls that did not fail.
        timer_failures: The timer calls that have raised an exception since the last successful call.
        background_error: The uncaught exception of a thread or task, which successful calls do not clear.
    """

    calls: int
    failed: int
    missed: int
    failing: bool = False
    refused: int = 0
    held: int = 0
    left_out: int = 0
    trouble: str = ""
    buffered: int = 0
    calls_with_rows: int = 0
    rows: int = 0
    hint: str = ""
    request_s: float = 0.0
    request_place: str = ""
    lost: int = 0
    calls_with_left_out: int = 0
    left_out_reason: str = ""
    new_types: dict[str, int] = msgspec.field(default_factory=dict)
    succeeded: int = 0
    timer_failures: int = 0
    background_error: str = ""


FromAgent: TypeAlias = Load | BatchAck | TopicInput | StreamInput | ImmediateStreams | CallOnce | Listen | Call | Stop
FromFunction: TypeAlias = (
    Loaded
    | FunctionBatch
    | RowsCopy
    | InputAck
    | FunctionFailure
    | ValueWarning
    | CounterReport
    | CallLocation
    | CallTimeout
    | Reply
    | Stopped
)
_from_agent = msgspec.msgpack.Decoder(FromAgent)
_from_function = msgspec.msgpack.Decoder(FromFunction)
_encoder = msgspec.msgpack.Encoder()


def encode(message: FromAgent | FromFunction) -> bytes:
    """Return `message` as a length-prefixed frame. Raise LimitError if it is too large."""
    data = _encoder.encode(message)
    if len(data) > limits.FUNCTION_FRAME_BYTES_MAX:
        raise LimitError("frame bytes", len(data), limits.FUNCTION_FRAME_BYTES_MAX, "return fewer rows at once")
    return _LENGTH.pack(len(data)) + data


def decode_from_function(data: bytes) -> FromFunction:
    """Decode a frame from a function's process. Raise DecodeError if it is invalid."""
    try:
        message: FromFunction = _from_function.decode(data)
    except DECODE_ERRORS as error:
        raise DecodeError(f"frame of {len(data)} bytes: {error}") from None
    return message


class FrameReader:
    """Splits a byte stream into frames."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> list[bytes]:
        """Add `data` and return the completed frames. Raise DecodeError as soon as a length exceeds the limit."""
        self._buffer += data
        frames = []
        start = 0
        while len(self._buffer) - start >= _LENGTH.size:
            (size,) = _LENGTH.unpack_from(self._buffer, start)
            if size > limits.FUNCTION_FRAME_BYTES_MAX:
                raise DecodeError(f"frame of {size} bytes; at most {limits.FUNCTION_FRAME_BYTES_MAX} are allowed")
            end = start + _LENGTH.size + size
            if len(self._buffer) < end:
                break
            frames.append(bytes(memoryview(self._buffer)[start + _LENGTH.size : end]))
            start = end

        if start:
            del self._buffer[:start]
        return frames


def receive_with_descriptor(connection: socket.socket, bytes_max: int, descriptors: list[int]) -> bytes:
    """Return the bytes that have arrived, and add the descriptor that came with them, if any, to `descriptors`."""
    # With `socket.recv_fds`, each forked process copies more pages.
    data, ancillary, _, _ = connection.recvmsg(bytes_max, socket.CMSG_LEN(_DESCRIPTOR.size))
    for _, _, descriptor in ancillary:
        descriptors += _DESCRIPTOR.unpack(descriptor)
    return data


class AgentChannel:
    """The function's end of the socket. Sending blocks, and receiving has a timeout."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._send_lock = threading.Lock()
        self._reader = FrameReader()
        self._received: list[FromAgent] = []
        self.descriptors: list[int] = []
        """File descriptors that arrived with frames. The handler of such a frame removes its descriptor."""

    @property
    def has_buffered_message(self) -> bool:
        """Whether `receive()` has a message even if the socket is not readable."""
        return bool(self._received)

    def fileno(self) -> int:
        """Return the socket's descriptor, on which an event loop can wait."""
        return self._connection.fileno()

    def send(self, message: FromFunction) -> None:
        """Send a message, blocking while the agent is not reading. Raise OSError if the agent is gone."""
        with self._send_lock:
            self._connection.sendall(encode(message))

    def receive(self, timeout_s: float) -> FromAgent | None:
        """Return the next message, or None if none is complete within `timeout_s`.

        Raise EOFError if the agent is gone.
        """
        if not self._received:
            readable, _, _ = select.select([self._connection], [], [], max(0.0, timeout_s))
            if not readable:
                return None
            data = receive_with_descriptor(self._connection, _RECEIVE_BYTES, self.descriptors)
            if not data:
                raise EOFError("the agent has closed the connection")
            self._received = [_from_agent.decode(frame) for frame in self._reader.feed(data)]
        return self._received.pop(0) if self._received else None
