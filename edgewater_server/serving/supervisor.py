"""Supervise services as child processes: start them, restart them when they exit, and stop them in order.

A child is ready when its status file contains its pid, or when it has printed its `ready_line`. A child that exits is
restarted after a backoff. If a required child keeps failing, before it is ready or soon after, the supervisor raises
StopError with the end of the child's log.
An optional child is retried forever, at most RETRY_MAX_S apart, and `Service.failure` says why. So is any
child while a disk lacks space, because stopping the others would lose what they hold in memory, and one that its
partners on other machines refuse, because they may be the ones that are wrong.

After `start_template()`, the children with `is_forked` are copies of a template process where that is possible.

Guarantees: the children are signaled when the supervisor dies, even by `kill -9`. Every service also
recovers from `kill -9` by itself, so data safety does not depend on this module.

Limits:
- The backoff grows from 0.2 s to 5 s.
- A required child may fail to start FAILURES_MAX times in a row, or `first_tries` times if it has never been ready.
- It may exit RAPID_EXITS_MAX times in a row within STABLE_AFTER_S of starting.
- SIGKILL follows SIGTERM after `end_timeout_s`, or immediately on a second Ctrl-C.
- A service log is rotated at LOG_BYTES_MAX, and one old log is kept.
"""

import contextlib
import logging
import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Self

from edgewater.errors import StopError
from edgewater.limits import MIB
from edgewater.settings.project import FOLDER_VARIABLE
from edgewater.status.agent import AgentStatus
from edgewater.status.base import Status
from edgewater.status.decoding import load_status
from edgewater.status.status_file import remove_status
from edgewater.system.backoff import Backoff
from edgewater.system.error_messages import make_printable
from edgewater.system.processes.process_state import read_process_start
from edgewater.system.shared_files import last_good_files
from edgewater_server.serving.child_processes import Child, block_interrupts, describe_exit, exit_with_parent
from edgewater_server.serving.start_deadline import StartDeadline
from edgewater_server.serving.template.keeper import Template, can_use_template
from stream_jobs.process_usage import read_cpu_time_s
from stream_jobs.template_requests import TEMPLATE_VARIABLE, Copy, CopyRequest

_log = logging.getLogger("edgewater.supervisor")
FAILURES_MAX = 5
RAPID_EXITS_MAX = 10
STABLE_AFTER_S = 10.0
REPORTED_FAILURES = 3
"""An optional child is reported as failing after this many failures in a row."""
RETRY_MAX_S = 30.0
LOG_BYTES_MAX = 16 * MIB
SLOW_START_NOTICE_S = 5.0
_PROGRESS_INTERVAL_S = 0.5
_LOGS_INTERVAL_S = 10.0
_ENVIRONMENT = {"PYTHONUNBUFFERED": "1", "EDGEWATER_STATUS__SHARE": "false", FOLDER_VARIABLE: ""}
"""The children of one supervisor share a run directory, so by default their status does not travel through the log.
They get their settings from their parent, and must not find a project that it has left unused."""
_BACKOFF = Backoff(0.2, 5.0)
_SLOW_BACKOFF = Backoff(0.2, RETRY_MAX_S)
_FAILURE_CHARACTERS_MAX = 500
_USAGE_STATUS = 2
"""The exit status for an invalid command line, which a retry cannot fix."""
_TAIL_BYTES = 2000
_TAIL_LINES = 15
_ERROR_BYTES_MAX = 16_000
_ERROR_START = re.compile(r"^edgewater: (?!warning: )", re.MULTILINE)
"""The start of the error message that a failing command prints."""
_LATER_OUTPUT = re.compile(r"\n(?:Traceback |\d{4}-\d\d-\d\d |\{\")")
"""A traceback or a log record, which shows that the process went on after a message."""


@dataclass(slots=True)
class Service:
    """A child process. `name` is also the name of its status file and its log.

    Children with the same `group` that were started consecutively are stopped in parallel.
    """

    name: str
    command: Sequence[str]
    environment: dict[str, str] = field(default_factory=dict)
    end_timeout_s: float = 10.0
    group: str = ""
    first_tries: int = FAILURES_MAX
    needed: bool = True
    """Whether the whole stack stops if this child cannot run. Otherwise it is retried forever."""
    ready_line: str = ""
    """For a program that writes no status file, the text that it prints when it is ready."""
    orphan_signal: signal.Signals = signal.SIGTERM
    """The signal that the child receives when the supervisor dies."""
    working_dir: Path | None = None
    pass_fds: Sequence[int] = ()
    is_forked: bool = False
    """Whether it may be a copy of the template. Such a child has neither `working_dir` nor `pass_fds`."""
    user_folders: Sequence[str] = ()
    """The folders from which it imports the user's modules."""
    requests_copies: bool = False
    """Whether it gets the socket to the template. It may also name a copy in its status, which then takes its place."""
    failure: str = ""
    """Why a retried child keeps failing. It is cleared once the child is ready and has run for STABLE_AFTER_S."""
    process: Child | None = None
    restart: bool = True
    failures: int = 0
    rapid_exits: int = 0
    restarts: int = 0
    started_at_s: float = 0.0
    restart_at_s: float = 0.0
    log_start: int = 0
    """The position in the log at which the current process's output starts."""
    lacked_space: bool = False
    """Whether a disk lacked space when the current process started."""
    announce: bool = False
    """Whether the child was restarted and its recovery has not been reported yet."""


class Supervisor:
    """Runs children and stops them in reverse start order, also on leaving a `with` block.

    `on_event` receives messages about exits, restarts and slow starts. `on_check` is called by every `check()`.
    While `lacks_space()` is true, neither an exit nor a slow start of a child raises StopError.
    """

    def __init__(
        self,
        run_dir: Path,
        on_event: Callable[[str], None] = _log.warning,
        on_check: Callable[[], None] | None = None,
        lacks_space: Callable[[], bool] = lambda: False,
    ) -> None:
        self.run_dir = run_dir
        self.copies_dir = run_dir.absolute() / "last-good"
        """Holds a folder for each child with its copies of the user's files (see `last_good_files.py`)."""
        self.environment = dict(_ENVIRONMENT)
        """The variables that every child gets."""
        self.services: dict[str, Service] = {}
        self.template: Template | None = None
        self._on_event = on_event
        self._on_check = on_check
        self._lacks_space = lacks_space
        self._logs_at_s = 0.0
        self._needed_names: Collection[str] | None = None
        try:
            run_dir.mkdir(parents=True, exist_ok=True)
        except OSError as error:
            raise StopError(f"cannot create the directory {run_dir}: {error.strerror}; choose another") from None

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop_all()

    def log_path(self, name: str) -> Path:
        """Return the file that receives a child's standard output and standard error."""
        return self.run_dir / f"{name}.log"

    def start_template(self, variables: Mapping[str, str]) -> None:
        """Start the template for children that have these `variables`. The caller must then poll an `OrphanReaper`."""
        if not can_use_template():
            return
        try:
            self.template = Template({**os.environ, **self.environment, **variables}, self._on_event)
        except OSError as error:
            self._on_event(f"the services take more memory, because there can be no template process: {error}")

    def start(self, service: Service) -> Service:
        """Start a child and keep it running from now on."""
        while service.is_forked and self.template is not None and self.template.is_awaited:
            self.check()
            time.sleep(0.02)

        self.services[service.name] = service
        if self._needed_names is None:
            self._spawn(service)
        else:
            service.needed = service.name in self._needed_names
            self._respawn(service)
        return service

    def require_only(self, names: Collection[str]) -> None:
        """Make every other child optional, including those that are started later."""
        self._needed_names = names
        for service in self.services.values():
            service.needed = service.name in names

    def _spawn(self, service: Service) -> None:
        service.started_at_s = time.monotonic()
        service.lacked_space = self._lacks_space()
        copies = {last_good_files.VARIABLE: str(self.copies_dir / service.name)}
        environment = {**os.environ, **self.environment, **copies, **service.environment}
        descriptors = {}
        if self.template is not None and service.requests_copies:
            descriptors[TEMPLATE_VARIABLE] = self.template.channel.fileno()

        with block_interrupts(), self.log_path(service.name).open("ab") as log:
            service.log_start = log.tell()
            copy = self._fork(service, environment, log.fileno(), descriptors)
            service.process = copy or subprocess.Popen(
                list(service.command),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=service.working_dir,
                pass_fds=(*service.pass_fds, *descriptors.values()),
                env=environment | {name: str(descriptor) for name, descriptor in descriptors.items()},
                # A Ctrl-C in the terminal reaches the supervisor only, which then ends the children in order.
                start_new_session=True,
                preexec_fn=exit_with_parent(service.orphan_signal),  # noqa: PLW1509 - it takes no lock that a thread can hold
            )

    def _fork(
        self, service: Service, environment: Mapping[str, str], log: int, descriptors: Mapping[str, int]
    ) -> Copy | None:
        if self.template is None or not service.is_forked:
            return None
        request = CopyRequest(service.command, environment, service.user_folders, service.orphan_signal)
        return self.template.fork(request, log, log, descriptors)

    def _follow_successor(self, service: Service) -> bool:
        """If the child has left its work to a copy (see `hand_over.py`), supervise it and return True."""
        process = service.process
        if self.template is None or not service.requests_copies or process is None or process.poll() is None:
            return False
        status = load_status(self.run_dir, service.name, Status)
        if status is None or not status.process_start or status.process_start != read_process_start(status.pid):
            return False

        successor = Copy(status.pid)
        if successor.poll() is None:  # Otherwise it is no child of this process, or has just exited.
            service.process = successor
        return service.process is successor

    def status[S: Status](self, name: str, status_type: type[S]) -> S | None:
        """Return the status that the child's current process wrote, or None if it has at most reported progress."""
        status = self._load_status(name, status_type)
        return None if status is None or (status.state == "starting" and status.progress) else status

    def _load_status[S: Status](self, name: str, status_type: type[S]) -> S | None:
        process = self.services[name].process
        status = load_status(self.run_dir, name, status_type)
        return status if status is not None and process is not None and status.pid == process.pid else None

    def is_ready(self, name: str) -> bool:
        """Return True if the child's current process has written its status or printed its `ready_line`."""
        service = self.services[name]
        if not service.ready_line:
            return self.status(name, Status) is not None
        with contextlib.suppress(FileNotFoundError):
            return service.process is not None and service.ready_line.encode() in self._read_output(name, LOG_BYTES_MAX)
        return False

    def wait_ready(
        self,
        name: str,
        timeout_s: float = 30.0,
        ready: Callable[[Status], object] = lambda _status: True,
        unless: Callable[[], bool] = lambda: False,
    ) -> Status:
        """Wait until the child has a status for which `ready` is true, and return that status.

        A slow start is reported to `on_event`. After `timeout_s` without progress (see `StartDeadline`), raise
        StopError with the end of the child's log. As soon as `unless()` is true, return an empty status instead.
        """
        deadline = StartDeadline(timeout_s, time.monotonic())
        notice_at_s = time.monotonic() + SLOW_START_NOTICE_S
        progress_at_s = 0.0
        while (status := self.status(name, Status)) is None or not ready(status):
            self.check()
            if unless():
                return Status()

            now_s = time.monotonic()
            if now_s >= notice_at_s:
                notice_at_s = now_s + 3 * SLOW_START_NOTICE_S
                self._on_event(self._describe_wait(name))
            if now_s >= progress_at_s:
                progress_at_s = now_s + _PROGRESS_INTERVAL_S
                process = self.services[name].process
                cpu_s = 0.0 if process is None else read_cpu_time_s(process.pid)
                if self._lacks_space():
                    deadline = StartDeadline(timeout_s, now_s)
                elif deadline.has_passed(now_s, self._read_progress(), cpu_s):
                    failure = self.describe_failure(name)
                    raise StopError(f"{name} was not ready after {timeout_s:g} s without progress{failure}")
            time.sleep(0.05)
        return status

    def _read_progress(self) -> dict[str, str]:
        statuses = {name: self._load_status(name, Status) for name in self.services}
        return {name: status.progress for name, status in statuses.items() if status and status.progress}

    def _describe_wait(self, name: str) -> str:
        status = self._load_status(name, Status) or Status()
        if status.progress:
            return f"waiting for {name}, which is {status.progress}"
        reason = status.last_error if isinstance(status, AgentStatus) else status.waiting_for
        if not reason and self._lacks_space():
            reason = "disk space"
        return f"waiting for {name}, which is waiting for {reason}" if reason else f"waiting for {name} to be ready"

    def check(self) -> list[str]:
        """Restart the children whose backoff has elapsed, and return the names of those that have just exited."""
        if self.template is not None:
            self.template.poll()

        exited = []
        for service in [*self.services.values()]:
            process = service.process
            if process is not None and (status := process.poll()) is not None and service.restart:
                if not self._follow_successor(service):
                    exited.append(service.name)
                    self._handle_exit(service, describe_exit(status), is_usage_error=status == _USAGE_STATUS)
            elif process is None and service.restart and time.monotonic() >= service.restart_at_s:
                service.restarts += 1
                service.announce = True
                self._respawn(service)
            elif service.announce and process is not None and self._has_recovered(service):
                service.announce = False
                service.failure = ""
                self._on_event(f"{service.name} is running again (pid {process.pid}, restart {service.restarts})")
        if self._on_check is not None:
            self._on_check()
        if time.monotonic() >= self._logs_at_s:
            self._logs_at_s = time.monotonic() + _LOGS_INTERVAL_S
            self._rotate_logs()
        return exited

    def _respawn(self, service: Service) -> None:
        try:
            self._spawn(service)
        except OSError as error:
            if service.needed and not service.lacked_space:
                raise
            self._handle_exit(service, f"could not be started ({error})")

    def _is_refused(self, name: str) -> bool:
        status = self._load_status(name, Status)
        return status is not None and bool(status.refusal)

    def _has_recovered(self, service: Service) -> bool:
        if self._is_refused(service.name):
            return False
        return self.is_stable(service.name) if service.failure else self.is_ready(service.name)

    def is_stable(self, name: str) -> bool:
        """Return True if the child's current process is ready and has run for STABLE_AFTER_S."""
        return time.monotonic() - self.services[name].started_at_s >= STABLE_AFTER_S and self.is_ready(name)

    def _handle_exit(self, service: Service, exit_description: str, *, is_usage_error: bool = False) -> None:
        was_refused = self._is_refused(service.name)
        was_ready = self.is_ready(service.name) and not was_refused
        was_stable = time.monotonic() - service.started_at_s >= STABLE_AFTER_S
        service.process = None
        service.failures = 0 if was_ready else service.failures + 1
        service.rapid_exits = 0 if was_stable else service.rapid_exits + 1
        if was_ready:
            service.first_tries = FAILURES_MAX
        if is_usage_error and not was_ready:
            service.failures = max(service.failures, service.first_tries)
        is_exhausted = service.failures >= service.first_tries or service.rapid_exits >= RAPID_EXITS_MAX
        lacks_space = not is_usage_error and (service.lacked_space or self._lacks_space())
        is_tolerated = lacks_space or was_refused or not service.needed
        if is_exhausted and not is_tolerated:
            service.restart = False
            repeats = f" ({service.rapid_exits} failures in a row)" if service.rapid_exits > 1 else ""
            raise StopError(f"{service.name} {exit_description}{repeats}{self.describe_failure(service.name)}")
        delay_s = (_SLOW_BACKOFF if is_exhausted else _BACKOFF).after_s(max(service.failures + 1, service.rapid_exits))
        service.restart_at_s = time.monotonic() + delay_s
        if is_tolerated and (service.failure or max(service.failures, service.rapid_exits) >= REPORTED_FAILURES):
            self._record_failure(service, exit_description + (" while a disk lacks space" if lacks_space else ""))
        else:
            self._on_event(f"{service.name} {exit_description}; restarting in {delay_s:.1f} s")

    def _record_failure(self, service: Service, exit_description: str) -> None:
        """Keep the latest reason for the status. Report only the first, since the retries may go on for days."""
        reason = " ".join(self._read_error_message(service.name).split())
        reason = reason or self.tail(service.name).rpartition("\n")[2]
        is_first = not service.failure
        service.failure = make_printable(f"{exit_description}: {reason}")[:_FAILURE_CHARACTERS_MAX]
        if is_first:
            self._on_event(
                f"{service.name} keeps failing: it {service.failure}; the other services continue, and it is retried "
                f"at least every {RETRY_MAX_S:g} s (its log is {self.log_path(service.name)})"
            )

    def _rotate_logs(self) -> None:
        """Copy each oversized log to `.log.old`, replacing the previous copy, and truncate it in place."""
        for path in self.run_dir.glob("*.log"):
            with contextlib.suppress(OSError):
                if path.stat().st_size > LOG_BYTES_MAX:
                    shutil.copyfile(path, path.with_suffix(".log.old"))
                    os.truncate(path, 0)

    def describe_failure(self, name: str) -> str:
        """Return text to append to a child's name: its last error message, or else the end of its log."""
        if message := self._read_error_message(name):
            return f": {message}"
        return f"; last lines of {self.log_path(name)}:\n{self.tail(name)}"

    def _read_error_message(self, name: str) -> str:
        """Return the error message that ends the child's log, or "". That of an SQL error has several lines."""
        try:
            output = self._read_output(name, _ERROR_BYTES_MAX).decode(errors="replace")
        except OSError:
            return ""

        messages = _ERROR_START.split(output)[1:]
        if not messages or _LATER_OUTPUT.search(messages[-1]):
            return ""
        return messages[-1].strip()

    def tail(self, name: str) -> str:
        """Return the end of the log of the child's latest process, at most 2,000 bytes and 15 lines."""
        with contextlib.suppress(OSError):
            lines = self._read_output(name, _TAIL_BYTES).decode(errors="replace").strip().splitlines()
            return "\n".join(lines[-_TAIL_LINES:]) or "(no output)"
        return "(no log)"

    def _read_output(self, name: str, bytes_max: int) -> bytes:
        """Return the last `bytes_max` bytes that the child's latest process wrote to its log."""
        start = self.services[name].log_start if name in self.services else 0
        with self.log_path(name).open("rb") as log:
            end = log.seek(0, os.SEEK_END)
            log.seek(max(0, end - bytes_max, start if start <= end else 0))
            return log.read()

    def stop(self, name: str, timeout_s: float | None = None) -> int | None:
        """Stop a child permanently with SIGTERM, or SIGKILL after `timeout_s`.

        Return its exit status, or None if it was not running.
        """
        service = self.services[name]
        return self._stop_services([service], timeout_s)[0]

    def remove(self, *names: str) -> None:
        """Stop children and forget them, so that the status does not report them as ended. Their logs stay."""
        self._stop_services([self.services[name] for name in names])
        for name in names:
            del self.services[name]
            remove_status(self.run_dir / f"{name}.json")

    def restart(self, name: str, *, by_signal: bool = False) -> None:
        """Stop a child gracefully and start it again. With `by_signal`, a ready child gets SIGUSR1 instead."""
        service = self.services[name]
        if by_signal and service.process is not None and self.status(name, Status) is not None:
            service.process.send_signal(signal.SIGUSR1)
            return
        self._stop_services([service])
        service.restart = True
        service.failures = service.rapid_exits = 0
        service.failure = ""
        self._respawn(service)

    def _stop_services(self, services: Sequence[Service], timeout_s: float | None = None) -> list[int | None]:
        """Send SIGTERM to all `services`, then wait for each one. Their timeouts run at the same time."""
        started_s = time.monotonic()
        for service in services:
            service.restart = False
            if service.process is not None and service.process.poll() is None:
                service.process.send_signal(signal.SIGTERM)
        exit_statuses: list[int | None] = []
        for service in services:
            process = service.process
            if process is not None:
                deadline_s = started_s + (service.end_timeout_s if timeout_s is None else timeout_s)
                try:
                    process.wait(max(0.0, deadline_s - time.monotonic()))
                except subprocess.TimeoutExpired:
                    self._on_event(f"{service.name} did not stop in time; killing it")
                    process.kill()
                    process.wait()
                if self._follow_successor(service):
                    self._stop_services([service], timeout_s)
                service.process = None
            exit_statuses.append(None if process is None else process.returncode)
        return exit_statuses

    def stop_all(self) -> None:
        """Stop all children in reverse start order. Another Ctrl-C kills the remaining ones immediately."""
        stages: list[list[Service]] = []
        for service in reversed(self.services.values()):
            if stages and service.group and stages[-1][0].group == service.group:
                stages[-1].append(service)
            else:
                stages.append([service])
        try:
            for stage in stages:
                self._stop_services(stage)
        except KeyboardInterrupt:
            self._kill_all()
            raise
        finally:
            template, self.template = self.template, None
            if template is not None:
                template.close()

    def _kill_all(self) -> None:
        with block_interrupts():
            for service in self.services.values():
                service.restart = False
                if service.process is not None:
                    service.process.kill()
                    service.process.wait()
                    service.process = None
