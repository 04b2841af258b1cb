"""Carry the requests of an engine to a runner in another process, over a Unix socket.

On Linux the socket's name is abstract, so no file is left after a kill. Any local user could connect to it, so both
sides check that the other belongs to the same user. A message is its length in 8 bytes, followed by MessagePack.
"""

import logging
import os
import secrets
import socket
import struct
import threading

import msgspec

from edgewater.errors import RetryError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.status.jobs import RunnerEntry
from edgewater.system.operating_system import bind_local_socket, get_local_address, read_peer_user
from stream_jobs.engine.steps.protocol import JobDescription, RunReply, RunRequest, StepRunner

_log = logging.getLogger("edgewater.worker")

_LENGTH = struct.Struct("<Q")


class RunnerServer:
    """Serves `runner` to one engine at a time, in a thread. `fields` tell the engine how to connect."""

    def __init__(self, runner: StepRunner) -> None:
        self._runner = runner
        address = f"edgewater-runner-{secrets.token_hex(16)}"
        self.fields = {"address": address, "job": msgspec.to_builtins(runner.describe())}
        self._listener = socket.socket(socket.AF_UNIX)
        bind_local_socket(self._listener, address)
        self._listener.listen()
        self._is_unused = threading.Event()
        self._is_unused.set()
        threading.Thread(target=self._serve, name="runner", daemon=True).start()

    def wait_until_unused(self, timeout_s: float) -> None:
        """Wait until no engine is connected."""
        self._is_unused.wait(timeout_s)

    def _serve(self) -> None:
        while True:
            with self._listener.accept()[0] as connection:
                self._is_unused.clear()
                try:
                    _check_peer(connection)
                    while True:
                        request = msgspec.msgpack.decode(_receive(connection), type=prepare_type(RunRequest))
                        _send(connection, self._run(request))
                except (OSError, RetryError, *DECODE_ERRORS) as error:
                    _log.debug("the connection to the engine has ended: %s", error)
                self._is_unused.set()

    def _run(self, request: RunRequest) -> RunReply:
        try:
            return self._runner.run(request)
        except RetryError:
            raise  # The process is stopping. Without a reply, the engine repeats the request with the next one.
        except Exception as error:  # noqa: BLE001 - the engine reports it as the step's failure
            _log.exception("the runner failed on a request for table %s", request.step)
            return RunReply(error=f"the runner failed with {type(error).__name__}: {error}")


class RemoteRunner:
    """The `StepRunner` behind the `fields` of a RunnerServer. It connects on first use and after a failure."""

    def __init__(self, fields: RunnerEntry) -> None:
        self._address = fields["address"]
        self._job = msgspec.convert(fields["job"], prepare_type(JobDescription))
        self._connection: socket.socket | None = None

    def describe(self) -> JobDescription:
        return self._job

    def run(self, request: RunRequest) -> RunReply:
        try:
            if (connection := self._connection) is None:
                connection = self._connection = socket.socket(socket.AF_UNIX)
                connection.connect(get_local_address(self._address))
                _check_peer(connection)
            _send(connection, request)
            return msgspec.msgpack.decode(_receive(connection), type=prepare_type(RunReply))
        except OSError as error:
            self.close()
            raise RetryError(f"the process of job {self._job.name}, which does not answer: {error}") from None

    def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()


def _check_peer(connection: socket.socket) -> None:
    user = read_peer_user(connection)
    if user != os.geteuid():
        raise PermissionError(f"the other process belongs to user {user}")


def _send(connection: socket.socket, message: RunRequest | RunReply) -> None:
    content = msgspec.msgpack.encode(message)
    connection.sendall(_LENGTH.pack(len(content)))
    connection.sendall(content)


def _receive(connection: socket.socket) -> bytearray:
    (length,) = _LENGTH.unpack(_receive_exactly(connection, _LENGTH.size))
    return _receive_exactly(connection, length)


def _receive_exactly(connection: socket.socket, length: int) -> bytearray:
    content = bytearray(length)
    rest = memoryview(content)
    while rest:
        if not (count := connection.recv_into(rest)):
            raise ConnectionResetError("the connection was closed")
        rest = rest[count:]
    return content
