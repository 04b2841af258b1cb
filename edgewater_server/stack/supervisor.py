"""Runs the product's processes as children: start, wait until ready, start again when one dies, end in order.

A child is ready when its status file names its pid. A child that ends by itself is started again after a
back-off. A needed child that fails over and over - before it is ready, or soon after - stops the supervisor with the
end of its log. An optional child is retried forever, at most RETRY_MAX_S apart, and `Service.failure` says why.

**Delivery**: children are asked to end when the supervisor ends in whatever way (also `kill -9`: the kernel
sends them SIGTERM), and each of them survives `kill -9` by itself, so nothing here is needed for safety.
**Bounds**: back-off 0.2 s to 5 s, FAILURES_MAX failed starts in a row (before the first that
worked: `first_tries`), RAPID_ENDS_MAX ends in a row within RAN_WELL_S, `end_timeout_s` from SIGTERM to SIGKILL (a
second Ctrl-C: at once), LOG_BYTES_MAX of a child's log, twice.
"""

from __future__ import annotations

import contextlib
import ctypes
import logging
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from edgewater.cli.error_messages import printable
from edgewater.errors import StopError
from edgewater.limits import MIB
from edgewater.system import last_good_files
from edgewater.system.backoff import Backoff
from edgewater.system.status_file import read_status

__all__ = ["Service", "Supervisor", "ends_with_us"]

_log = logging.getLogger("edgewater.supervisor")
FAILURES_MAX = 5
RAPID_ENDS_MAX = 10
RAN_WELL_S = 10.0
REPORTED_FAILURES = 3
"""An optional child is reported as failing after this many failures in a row."""
RETRY_MAX_S = 30.0
LOG_BYTES_MAX = 16 * MIB
MOMENT_S = 5.0
_LOGS_INTERVAL_S = 10.0
_BACKOFF = Backoff(0.2, 5.0)
_SLOW_BACKOFF = Backoff(0.2, RETRY_MAX_S)
_FAILURE_CHARACTERS_MAX = 500
_PR_SET_PDEATHSIG = 1
_USAGE_STATUS = 2
"""Exit status for a command line that is not understood: trying it again cannot help."""
_INTERRUPTS = {signal.SIGINT, signal.SIGTERM}
_TAIL_BYTES = 2000
_TAIL_LINES = 15
_MESSAGE = "edgewater: "
"""How a command begins the one line that says what a person has to do."""


@dataclass(slots=True)
class Service:
    """One child: `name` is its status file's name, `command` its command line.

    Children of the same `group`, started one after the other, are ended at once.
    """

    name: str
    command: Sequence[str]
    environment: dict[str, str] = field(default_factory=dict)
    end_timeout_s: float = 10.0
    group: str = ""
    first_tries: int = FAILURES_MAX
    needed: bool = True
    """Whether the others end with it when it cannot run. Otherwise it is retried forever."""
    failure: str = ""
    """Why an optional child keeps failing. It is cleared once the child is ready and has run for RAN_WELL_S."""
    process: subprocess.Popen[bytes] | None = None
    restart: bool = True
    failures: int = 0
    rapid_ends: int = 0
    restarts: int = 0
    started_at_s: float = 0.0
    start_again_at_s: float = 0.0
    log_start: int = 0
    """Where in its log the output of its present process begins."""
    announce: bool = False
    """Started again, and nobody was told yet that it is ready."""


def ends_with_us() -> Callable[[], None]:
    """What a child does before it becomes its program, so that it ends with this process, however that ends."""
    parent = os.getpid()
    # Loaded before the fork: between fork and exec the child calls nothing but prctl, getppid and kill.
    prctl = ctypes.CDLL(None).prctl

    def prepare() -> None:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _INTERRUPTS)
        prctl(_PR_SET_PDEATHSIG, signal.SIGTERM)
        if os.getppid() != parent:
            os.kill(os.getpid(), signal.SIGKILL)

    return prepare


@contextlib.contextmanager
def _uninterrupted() -> Iterator[None]:
    """Ctrl-C waits: between the start of a child and the note of its id, nobody would know it to end it."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, _INTERRUPTS)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _how(returncode: int) -> str:
    """For instance `ended with exit status 1`."""
    if returncode >= 0:
        return f"ended with exit status {returncode}"
    with contextlib.suppress(ValueError):
        return f"was ended by {signal.Signals(-returncode).name}"
    return f"was ended by signal {-returncode}"


class Supervisor:
    """Children in the order they were started; ended in the reverse order, also on leaving a `with` block.

    `on_event` is told what happens to children by themselves, `on_check` is called with each `check`.
    """

    def __init__(
        self, run_dir: Path, on_event: Callable[[str], None] = _log.warning, on_check: Callable[[], None] | None = None
    ) -> None:
        self.run_dir = run_dir
        self.copies_dir = run_dir.absolute() / "last-good"
        """The copies of the user's files that the children read, in a folder for each
        (`edgewater/system/last_good_files.py`)."""
        self.services: dict[str, Service] = {}
        self._on_event = on_event
        self._on_check = on_check
        self._logs_at_s = 0.0
        try:
            run_dir.mkdir(parents=True, exist_ok=True)
        except OSError as error:
            raise StopError(f"cannot make the directory {run_dir}: {error.strerror}; choose another") from None

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.end_all()

    def log_path(self, name: str) -> Path:
        """Where a child's standard output and error go."""
        return self.run_dir / f"{name}.log"

    def start(self, service: Service) -> Service:
        """Start a child and keep it running from now on."""
        self.services[service.name] = service
        self._spawn(service)
        return service

    def _spawn(self, service: Service) -> None:
        service.started_at_s = time.monotonic()
        copies = {last_good_files.VARIABLE: str(self.copies_dir / service.name)}
        with _uninterrupted(), self.log_path(service.name).open("ab") as log:
            service.log_start = log.tell()
            service.process = subprocess.Popen(
                list(service.command),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env={**os.environ, "PYTHONUNBUFFERED": "1", **copies, **service.environment},
                # A Ctrl-C in the terminal reaches the supervisor only, which then ends the children in order.
                start_new_session=True,
                preexec_fn=ends_with_us(),  # noqa: PLW1509 - the supervisor has no threads
            )

    def status(self, name: str) -> dict[str, Any] | None:
        """The status that the child's present process wrote, or None before it is ready."""
        process = self.services[name].process
        found = read_status(self.run_dir, name)
        return found if found is not None and process is not None and found.get("pid") == process.pid else None

    def wait_ready(
        self, name: str, timeout_s: float = 30.0, ready: Callable[[dict[str, Any]], object] = lambda _status: True
    ) -> dict[str, Any]:
        """The child's first status for which `ready` holds; StopError with the end of its log when it does not come.

        What takes longer than a moment is told, with what the child waits for."""
        deadline = time.monotonic() + timeout_s
        tell_s = time.monotonic() + MOMENT_S
        while (found := self.status(name)) is None or not ready(found):
            self.check()
            if time.monotonic() >= tell_s:
                tell_s = time.monotonic() + 3 * MOMENT_S
                what = "" if found is None else found.get("waiting_for") or found.get("last_error") or ""
                self._on_event(f"waiting for {name}" + (f", which waits for {what}" if what else " to be ready"))
            if time.monotonic() > deadline:
                raise StopError(f"{name} was not ready after {timeout_s:g} s{self.last_words(name)}")
            time.sleep(0.05)
        return found

    def check(self) -> list[str]:
        """Start again what has ended and is due; the names of those that ended since the last check."""
        ended = []
        for service in [*self.services.values()]:
            process = service.process
            if process is not None and process.poll() is not None and service.restart:
                ended.append(service.name)
                self._ended(service, _how(process.returncode), is_usage_error=process.returncode == _USAGE_STATUS)
            elif process is None and service.restart and time.monotonic() >= service.start_again_at_s:
                service.restarts += 1
                service.announce = True
                self._respawn(service)
            elif service.announce and process is not None and self._has_recovered(service):
                service.announce, service.failure = False, ""
                self._on_event(f"{service.name} runs again (process {process.pid}, start {service.restarts + 1})")
        if self._on_check is not None:
            self._on_check()
        if time.monotonic() >= self._logs_at_s:
            self._logs_at_s = time.monotonic() + _LOGS_INTERVAL_S
            self._bound_logs()
        return ended

    def _respawn(self, service: Service) -> None:
        try:
            self._spawn(service)
        except OSError as error:
            if service.needed:
                raise
            self._ended(service, f"could not be started ({error})")

    def _has_recovered(self, service: Service) -> bool:
        return self.has_run_well(service.name) if service.failure else self.status(service.name) is not None

    def has_run_well(self, name: str) -> bool:
        """Return True if the child's current process is ready and has run for RAN_WELL_S."""
        return time.monotonic() - self.services[name].started_at_s >= RAN_WELL_S and self.status(name) is not None

    def _ended(self, service: Service, how: str, *, is_usage_error: bool = False) -> None:
        was_ready = self.status(service.name) is not None
        ran_well = time.monotonic() - service.started_at_s >= RAN_WELL_S
        service.process = None
        service.failures = 0 if was_ready else service.failures + 1
        service.rapid_ends = 0 if ran_well else service.rapid_ends + 1
        if was_ready:
            service.first_tries = FAILURES_MAX
        if is_usage_error and not was_ready:
            service.failures = max(service.failures, service.first_tries)
        is_hopeless = service.failures >= service.first_tries or service.rapid_ends >= RAPID_ENDS_MAX
        if is_hopeless and service.needed:
            service.restart = False
            again = f" {service.rapid_ends} times in a row, the last time" if service.rapid_ends > 1 else ""
            raise StopError(f"{service.name} {how}{again}{self.last_words(service.name)}")
        delay_s = (_SLOW_BACKOFF if is_hopeless else _BACKOFF).after_s(max(service.failures + 1, service.rapid_ends))
        service.start_again_at_s = time.monotonic() + delay_s
        if not service.needed and (service.failure or max(service.failures, service.rapid_ends) >= REPORTED_FAILURES):
            self._record_failure(service, how)
        else:
            self._on_event(f"{service.name} {how}; starting again in {delay_s:.1f} s")

    def _record_failure(self, service: Service, how: str) -> None:
        """Keep the latest reason for the status. Report only the first, since the retries may go on for days."""
        last_line = self.tail(service.name).rpartition("\n")[2]
        is_first = not service.failure
        service.failure = printable(f"{how}: {last_line.partition(_MESSAGE)[2] or last_line}")[:_FAILURE_CHARACTERS_MAX]
        if is_first:
            self._on_event(
                f"{service.name} keeps failing: it {service.failure}; the other services continue, and it is retried "
                f"at least every {RETRY_MAX_S:g} s (its log is {self.log_path(service.name)})"
            )

    def _bound_logs(self) -> None:
        """A log that has grown too long becomes its `.old`, the only one kept. Its writer goes on at the beginning."""
        for path in self.run_dir.glob("*.log"):
            with contextlib.suppress(OSError):
                if path.stat().st_size > LOG_BYTES_MAX:
                    shutil.copyfile(path, path.with_suffix(".log.old"))
                    os.truncate(path, 0)

    def last_words(self, name: str) -> str:
        """Why a child's last process ended, to follow its name: its own message, else the end of its log."""
        tail, log = self.tail(name), self.log_path(name)
        _, said, message = tail.rpartition("\n")[2].partition(_MESSAGE)
        return f": {message}" if said else f"; its log, {log}, ends:\n{tail}"

    def tail(self, name: str) -> str:
        """The end, at most 2,000 bytes and 15 lines, of what a child's last process wrote to its log."""
        start = self.services[name].log_start if name in self.services else 0
        with contextlib.suppress(OSError), self.log_path(name).open("rb") as log:
            end = log.seek(0, os.SEEK_END)
            log.seek(max(0, end - _TAIL_BYTES, start if start <= end else 0))
            lines = log.read().decode(errors="replace").strip().splitlines()
            return "\n".join(lines[-_TAIL_LINES:]) or "(it wrote nothing)"
        return "(no log)"

    def end(self, name: str, timeout_s: float | None = None) -> int | None:
        """SIGTERM one child for good and wait; SIGKILL after `timeout_s`. Its exit status (None: it did not run)."""
        service = self.services[name]
        return self._end([service], timeout_s)[0]

    def restart(self, name: str, *, by_signal: bool = False) -> None:
        """End a child in order and start it again. `by_signal`: once it is ready, it renews itself on SIGUSR1."""
        service = self.services[name]
        if by_signal and service.process is not None and self.status(name) is not None:
            service.process.send_signal(signal.SIGUSR1)
            return
        self._end([service])
        service.restart = True
        service.failures = service.rapid_ends = 0
        service.failure = ""
        self._respawn(service)

    def _end(self, services: Sequence[Service], timeout_s: float | None = None) -> list[int | None]:
        """SIGTERM to all of them, then wait for each."""
        for service in services:
            service.restart = False
            if service.process is not None and service.process.poll() is None:
                service.process.send_signal(signal.SIGTERM)
        found: list[int | None] = []
        for service in services:
            process = service.process
            if process is not None:
                try:
                    process.wait(service.end_timeout_s if timeout_s is None else timeout_s)
                except subprocess.TimeoutExpired:
                    self._on_event(f"{service.name} did not end in time and is killed")
                    process.kill()
                    process.wait()
                service.process = None
            found.append(None if process is None else process.returncode)
        return found

    def end_all(self) -> None:
        """End every child, from the last started to the first; interrupted by another Ctrl-C: kill the rest at once."""
        stages: list[list[Service]] = []
        for service in reversed(self.services.values()):
            if stages and service.group and stages[-1][0].group == service.group:
                stages[-1].append(service)
            else:
                stages.append([service])
        try:
            for stage in stages:
                self._end(stage)
        except KeyboardInterrupt:
            self._kill_all()
            raise

    def _kill_all(self) -> None:
        with _uninterrupted():
            for service in self.services.values():
                service.restart = False
                if service.process is not None:
                    service.process.kill()
                    service.process.wait()
                    service.process = None
