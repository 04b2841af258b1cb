"""Keep a default worker's engine process running while the catalog has tables for it.

The worker writes JSON lines to the engine's standard input: first its settings, then its slots whenever they change.
The engine stops when that input is closed. Under `up`, it is a copy of the template if possible.

Guarantees: a failure of the engine never affects the worker. The kernel kills the engine when the worker dies.

Limits: the catalog is checked every CHECK_INTERVAL_S. An engine that exits is restarted after 0.2 to 30 s.
"""

import contextlib
import dataclasses
import json
import logging
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Collection
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.errors import EdgewaterError
from edgewater.status.status_file import remove_status
from edgewater.system.backoff import Backoff
from edgewater.system.operating_system import guard_child
from edgewater.system.processes.allocators import get_allocator_variables
from stream_jobs.template_requests import TEMPLATE_VARIABLE, BoundCopy, CopyRequest
from stream_jobs.worker.settings import WorkerSettings

from .status_files import get_engine_name, read_runner_offers

if TYPE_CHECKING:
    from lake.commits import Commits

_log = logging.getLogger("edgewater.worker")

CHECK_INTERVAL_S = 2.0
IDLE_S = 10.0
"""How long an engine stays without work, so that reloading a job does not restart it."""
_POLL_INTERVAL_S = 0.5
_STABLE_AFTER_S = 30.0
_STOP_TIMEOUT_S = 4.0
_ENGINE_MODULE = "stream_jobs.hosting.engine_process"

type _Engine = subprocess.Popen[bytes] | BoundCopy


def _start_engine() -> _Engine:
    command = [sys.executable, "-P", "-m", _ENGINE_MODULE]
    environment = {**os.environ, **get_allocator_variables()}
    if template := environment.pop(TEMPLATE_VARIABLE, None):
        try:
            return BoundCopy.start(int(template), CopyRequest(command, environment, orphan_signal=signal.SIGKILL))
        except OSError as error:
            _log.info("the engine starts without the template: %s", error)

    process = subprocess.Popen(
        [*command, str(os.getpid())],
        stdin=subprocess.PIPE,
        bufsize=0,
        env=environment,
        start_new_session=True,  # A Ctrl-C in the terminal reaches only the worker.
    )
    guard_child(process.pid, signal.SIGKILL)
    return process


class EngineLauncher:
    """A thread that starts, restarts and stops the engine process. `get_slots` returns None before an assignment."""

    def __init__(
        self, settings: WorkerSettings, lake: Commits, get_slots: Callable[[], Collection[int] | None]
    ) -> None:
        self._settings = settings
        self._lake = lake
        self._get_slots = get_slots
        self._process: _Engine | None = None
        self._sent_slots: Collection[int] | None = None
        self._backoff = Backoff(0.2, 30.0)
        self._started_s = self._start_at_s = self._check_at_s = 0.0
        self._needed_until_s = float("-inf")
        self._error = ""
        self._stopping = threading.Event()
        # The kernel kills the engine when the thread that started it ends, so this thread must outlive it.
        self._thread = threading.Thread(target=self._run, name="engine launcher", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Ask the engine to stop, without waiting for it."""
        self._stopping.set()

    def close(self) -> None:
        """Stop the engine, and kill it if that takes longer than _STOP_TIMEOUT_S."""
        self.stop()
        self._thread.join(_STOP_TIMEOUT_S + _POLL_INTERVAL_S)

    def _run(self) -> None:
        while not self._stopping.is_set():
            try:
                self._poll(time.monotonic())
            except (EdgewaterError, OSError) as error:
                if str(error) != self._error:
                    _log.warning("cannot check or start the engine process: %s", error)
                self._error = str(error)

            now_s = time.monotonic()
            is_in_use = self._process is not None or now_s < self._needed_until_s
            self._stopping.wait(_POLL_INTERVAL_S if is_in_use else self._check_at_s - now_s)
        self._stop_process()

    def _poll(self, now_s: float) -> None:
        if self._process is not None and self._process.poll() is not None:
            self._handle_exit(self._process, now_s)

        if now_s >= self._check_at_s:
            self._check_at_s = now_s + CHECK_INTERVAL_S
            if self._is_needed():
                self._needed_until_s = now_s + IDLE_S
            elif now_s >= self._needed_until_s:
                self._stop_process()

        if self._process is None and self._start_at_s <= now_s < self._needed_until_s:
            self._start_process(now_s)
        if self._process is not None and (slots := self._get_slots()) is not None and slots != self._sent_slots:
            self._sent_slots = slots
            self._send(sorted(slots))

    def _is_needed(self) -> bool:
        kinds = {entry.kind for entry in self._lake.snapshot(held=False).catalog}
        if kinds & {"stored", "final", "paused"}:  # It is the engine that reports a paused table.
            return True
        return "keyed" in kinds and bool(read_runner_offers(self._settings.run_dir))

    def _start_process(self, now_s: float) -> None:
        self._started_s = now_s
        self._start_at_s = now_s + CHECK_INTERVAL_S
        self._sent_slots = None
        self._process = _start_engine()
        _log.info("started the engine (process %d)", self._process.pid)
        self._send(dataclasses.asdict(self._settings))

    def _send(self, message: object) -> None:
        assert self._process is not None
        assert self._process.stdin is not None
        with contextlib.suppress(BrokenPipeError):  # The next poll finds that the engine has exited.
            self._process.stdin.write(json.dumps(message).encode() + b"\n")

    def _handle_exit(self, process: _Engine, now_s: float) -> None:
        assert process.stdin is not None
        process.stdin.close()
        self._process = None
        if now_s >= self._started_s + _STABLE_AFTER_S:
            self._backoff.reset()
        delay_s = self._backoff.next_s()
        self._start_at_s = now_s + delay_s
        _log.warning("the engine ended with status %d; starting it again in %.1f s", process.returncode, delay_s)

    def _stop_process(self) -> None:
        process, self._process = self._process, None
        if process is not None:
            assert process.stdin is not None
            process.stdin.close()
            try:
                process.wait(_STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()

        if self._settings.run_dir:
            remove_status(Path(self._settings.run_dir) / f"{get_engine_name(self._settings.name)}.json")
