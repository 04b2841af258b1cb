"""Keep the process of a decoder file running, and pass it batches. A thread does all the waiting.

Guarantees: after a crash or CALL_TIMEOUT_S, the process is restarted and the batch is repeated one payload at a time.
Only a payload that fails by itself gets an error. If the file cannot be loaded, no payload gets one: the batch fails
with DecoderLoadError. The process is replaced when the file, or a module that it imports from its folder, is saved.

Limits: the mappings that share a file wait for each other. A process that nobody has asked about for _IDLE_S is ended.
"""

import contextlib
import logging
import math
import queue
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from concurrent.futures import Future
from pathlib import Path
from typing import Any, NamedTuple

from edgewater.errors import SettingsError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.scripts.includes import read_local_modules
from edgewater.system.error_messages import make_printable
from edgewater.system.files.file_versions import FileVersion, file_version
from edgewater.system.operating_system import guard_child

from . import child
from .child import Result, receive_frame, send_frame

_log = logging.getLogger(__name__)

CALL_TIMEOUT_S = 5.0
LOAD_TIMEOUT_S = 60.0
RETRY_S = 5.0
"""A file that cannot be loaded is tried again this often, because the cause may be outside it, such as a library."""
_SAVE_WAIT_S = 0.25
"""An editor may still be writing."""
_IDLE_S = 30.0
_EXIT_WAIT_S = 1.0
_REQUEST_PAYLOADS_MAX = 512


class DecoderLoadError(SettingsError):
    """The decoder's file cannot be loaded, or lacks the function."""


class _ChildError(Exception):
    """The process has crashed or has not answered, and is gone. The text is a phrase such as "exited with status 3"."""


class _Job(NamedTuple):
    function: str
    payloads: Sequence[bytes]
    future: Future[list[Result]]


class _Child:
    def __init__(self, path: Path) -> None:
        """Raise OSError if no process can be started."""
        self._socket, other_end = socket.socketpair()
        with other_end, contextlib.ExitStack() as on_error:
            on_error.enter_context(self._socket)
            command = [sys.executable, "-P", "-u", "-m", child.__name__, str(other_end.fileno()), str(path)]
            # What a decoder prints goes to stderr, because stdout may have a command's JSON.
            self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=2, pass_fds=[other_end.fileno()])
            on_error.pop_all()
        self._reader = self._socket.makefile("rb")
        guard_child(self._process.pid, signal.SIGKILL)

    def exchange(self, request: object, timeout_s: float) -> Any:
        """Send the request unless it is None, and return the next frame. Raise _ChildError if there is none."""
        self._socket.settimeout(timeout_s)
        try:
            if request is not None:
                send_frame(self._socket, request)
            return receive_frame(self._reader)
        except TimeoutError:
            self.kill()
            raise _ChildError(f"took more than {timeout_s:g} s") from None
        except (EOFError, OSError, *DECODE_ERRORS):
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._process.wait(_EXIT_WAIT_S)
            status = self.kill()

        if status < 0:
            raise _ChildError(f"crashed with signal {-status} ({signal.strsignal(-status)})")
        raise _ChildError(f"exited with status {status}")

    def kill(self) -> int:
        self._process.kill()
        self._reader.close()
        self._socket.close()
        return self._process.wait()


class DecoderProcess:
    """The process of one file. Its public methods are thread-safe, and return at once."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._jobs: queue.SimpleQueue[_Job | None] = queue.SimpleQueue()
        self._outcome: frozenset[str] | str | None = None
        """The file's functions, or why it cannot be loaded. It is None until the first attempt has ended."""

        self._child: _Child | None = None
        self._loaded_versions: dict[Path, FileVersion] = {}
        self._retry_at_s = -math.inf
        # On Linux, the child is killed when this thread ends, so the thread lasts as long as the program.
        threading.Thread(target=self._run, name=f"decoder-{path.name}", daemon=True).start()

    def submit(self, function: str, payloads: Sequence[bytes]) -> Future[list[Result]]:
        """Return the future of a result for each payload, or of a DecoderLoadError."""
        future: Future[list[Result]] = Future()
        self._jobs.put(_Job(function, payloads, future))
        return future

    def check(self, function: str) -> str | None:
        """Return why the function could not be loaded at the last attempt. Each call lets the thread check the file."""
        if self._jobs.empty():
            self._jobs.put(None)
        return self._describe_problem(function)

    def _describe_problem(self, function: str) -> str | None:
        outcome = self._outcome
        if isinstance(outcome, str):
            return f"decoder {self._path} cannot be loaded: {outcome}"
        if outcome is not None and function not in outcome:
            return f"decoder {self._path} has no function {function}"
        return None

    def _run(self) -> None:
        while True:
            job = self._wait_for_job()
            try:
                self._follow_files()
                if job is not None:
                    job.future.set_result(self._decode(job.function, job.payloads))
                elif self._child is None:
                    self._load_if_due()
            except Exception as error:  # noqa: BLE001 - the caller gets it
                if job is not None:
                    job.future.set_exception(error)
                else:
                    _log.exception("decoder %s cannot be checked", self._path)

    def _wait_for_job(self) -> _Job | None:
        try:
            return self._jobs.get(timeout=_IDLE_S)
        except queue.Empty:
            self._stop_child()
            return self._jobs.get()

    def _stop_child(self) -> None:
        if self._child is not None:
            self._child.kill()
            self._child = None

    # Loading

    def _follow_files(self) -> None:
        if all(file_version(path, with_metadata=True) == version for path, version in self._loaded_versions.items()):
            return

        _log.info("decoder %s was saved; loading it again", self._path)
        self._stop_child()
        self._retry_at_s = -math.inf
        time.sleep(_SAVE_WAIT_S)

    def _record_versions(self) -> None:
        """Note the versions of the file and its modules. Raise OSError if the file cannot be read."""
        self._loaded_versions = {self._path: file_version(self._path, with_metadata=True)}
        modules = read_local_modules(self._path, self._path.read_bytes())
        for name in modules.sources:
            self._loaded_versions[modules.folder / name] = file_version(modules.folder / name, with_metadata=True)

    def _load_if_due(self) -> None:
        if time.monotonic() < self._retry_at_s:
            return

        try:
            self._record_versions()
            self._child = _Child(self._path)
            reply = self._child.exchange(None, LOAD_TIMEOUT_S)
        except _ChildError as error:
            reply = f"it {error}"
        except OSError as error:
            reply = error.strerror or str(error)

        if isinstance(reply, str):
            self._stop_child()
            self._retry_at_s = time.monotonic() + RETRY_S
            self._outcome = make_printable(reply)
        else:
            self._outcome = frozenset(reply)

    def _require_child(self, function: str) -> _Child:
        if self._child is None:
            self._load_if_due()
        if problem := self._describe_problem(function):
            raise DecoderLoadError(problem)
        assert self._child is not None
        return self._child

    # Decoding

    def _decode(self, function: str, payloads: Sequence[bytes]) -> list[Result]:
        self._require_child(function)
        results: list[Result] = []
        while request := payloads[len(results) : len(results) + _REQUEST_PAYLOADS_MAX]:
            try:
                results += self._call(function, request)
            except _ChildError as error:
                _log.warning("decoder %s %s; restarting it, and retrying each message alone", self._path, error)
                results += [self._decode_alone(function, payload) for payload in request]
        return results

    def _decode_alone(self, function: str, payload: bytes) -> Result:
        try:
            return self._call(function, [payload])[0]
        except _ChildError as error:
            return str(error)

    def _call(self, function: str, payloads: Sequence[bytes]) -> list[Result]:
        try:
            results: list[Result] = self._require_child(function).exchange((function, payloads), CALL_TIMEOUT_S)
        except _ChildError:
            self._child = None
            raise
        return results


_processes: dict[Path, DecoderProcess] = {}
_processes_lock = threading.Lock()


def get_process(path: Path) -> DecoderProcess:
    """Return the file's process, which all mappings of this program share."""
    with _processes_lock:
        if path not in _processes:
            _processes[path] = DecoderProcess(path)
        return _processes[path]
