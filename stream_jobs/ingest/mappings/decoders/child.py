"""The process of one decoder file: load the file, and call its functions for the batches that arrive on a socket.

Each frame is MessagePack behind its length. The first is the list of the file's functions, or the reason why it cannot
be loaded. Then each request `[function, payloads]` is answered with the results of the first payloads, at least one.
"""

import io
import signal
import socket
import sys
import time
import traceback
import types
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from edgewater.limits import MIB
from edgewater.system.operating_system import set_orphan_signal
from edgewater.system.shared_files.last_good_files import get_import_folder

type Result = bytes | str
"""The value that a decoder has returned, as MessagePack, or the reason why there is none."""

RESULT_BYTES_MAX = 2 * MIB
_REPLY_AFTER_S = 0.25
"""A slow decoder answers a part of its batch after this long, so that it is not taken for one that hangs."""
_ERROR_CHARACTERS_MAX = 300
_LENGTH_BYTES = 4


def send_frame(connection: socket.socket, value: object) -> None:
    frame = msgspec.msgpack.encode(value)
    connection.sendall(len(frame).to_bytes(_LENGTH_BYTES) + frame)


def receive_frame(reader: io.BufferedIOBase) -> Any:
    """Raise EOFError if the other side has closed the socket."""
    length = int.from_bytes(reader.read(_LENGTH_BYTES))
    frame = reader.read(length)
    if not frame or len(frame) < length:
        raise EOFError
    return msgspec.msgpack.decode(frame)


def _convert_unknown(value: Any) -> Any:
    if hasattr(value, "tolist"):  # These are NumPy's numbers and arrays.
        return value.tolist()
    raise TypeError(f"it has a value of the type {type(value).__name__}")


_encode_value = msgspec.msgpack.Encoder(enc_hook=_convert_unknown, decimal_format="number").encode


def _describe_error(error: BaseException, path: Path) -> str:
    text = f"{type(error).__name__}: {error}"[:_ERROR_CHARACTERS_MAX]
    lines = [line for frame, line in traceback.walk_tb(error.__traceback__) if frame.f_code.co_filename == str(path)]
    if lines:
        text += f" (line {lines[-1]})"
    return text.encode("utf-8", "backslashreplace").decode()


def _load_functions(path: Path) -> dict[str, Callable[[bytes], Any]]:
    sys.dont_write_bytecode = True  # A cached module hides an edit of the same size in the same second.
    sys.path.insert(0, get_import_folder(path))
    module = sys.modules["__decoder__"] = types.ModuleType("__decoder__")
    module.__file__ = str(path)

    code = compile(path.read_bytes(), str(path), "exec", dont_inherit=True)
    exec(code, vars(module))  # noqa: S102 - the user's settings name this file
    return {name: value for name, value in vars(module).items() if callable(value)}


def _call(function: Callable[[bytes], Any], payload: bytes, path: Path) -> Result:
    try:
        value = function(payload)
    except BaseException as error:  # noqa: BLE001 - it becomes the reason of a dead letter
        return f"raised {_describe_error(error, path)}"

    try:
        result = _encode_value(value)
    except Exception as error:  # noqa: BLE001 - encoding calls methods of the user's objects
        return f"returned a result that cannot be stored ({_describe_error(error, path)})"
    if len(result) > RESULT_BYTES_MAX:
        return f"returned {len(result)} bytes; at most {RESULT_BYTES_MAX} are taken"
    return result


def _serve(connection: socket.socket, path: Path) -> None:
    try:
        functions = _load_functions(path)
    except BaseException as error:  # noqa: BLE001 - it becomes the reason of the outage
        send_frame(connection, _describe_error(error, path))
        return
    send_frame(connection, list(functions))

    reader = connection.makefile("rb")
    while True:
        name, payloads = receive_frame(reader)
        reply_at_s = time.monotonic() + _REPLY_AFTER_S
        results = []
        for payload in payloads:
            results.append(_call(functions[name], payload, path))
            if time.monotonic() >= reply_at_s:
                break
        send_frame(connection, results)


def main() -> None:
    # The parent needs this process during its own shutdown, so signals for the whole group must not end it.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    set_orphan_signal(signal.SIGKILL)

    connection = socket.socket(fileno=int(sys.argv[1]))
    connection.set_inheritable(False)
    try:
        _serve(connection, Path(sys.argv[2]))
    except EOFError, ConnectionError:
        return  # The parent has gone.


if __name__ == "__main__":
    main()
