"""Clean up after the previous run of a stack: wait for its processes, kill those that hang, and remove their statuses.

The children of a killed `up` receive SIGTERM, but one that hangs in native code never handles it.

Guarantees: a process is killed only if an `up` that has ended recorded it as its child, in this very folder and PID
namespace, and it still has the recorded boot id and start time. Others, such as a job that was started by hand, are
only waited for.

Limits: each of the two waits lasts up to LEFTOVER_TIMEOUT_S. Killing needs Linux 5.3 or newer.
"""

import contextlib
import os
import signal
import time
from collections.abc import Callable
from pathlib import Path

from edgewater.errors import StopError
from edgewater.status.base import Status
from edgewater.status.decoding import DEVICES_SUFFIX, load_status
from edgewater.status.services import SupervisedService, UpStatus
from edgewater.status.status_file import identify_folder, remove_status
from edgewater.system.processes.pidfd import open_pidfd, send_signal
from edgewater.system.processes.process_state import read_process_start

LEFTOVER_TIMEOUT_S = 30.0
_POLL_INTERVAL_S = 0.1
_FRESH_S = 60.0
_AHEAD_MAX_S = 1.0


def read_origin(run_dir: Path) -> str:
    """Return a text that differs in a copy of `run_dir` and in another container, or "" if /proc cannot tell."""
    try:
        if os.readlink("/proc/self") != str(os.getpid()):
            return ""  # This /proc shows the processes of another namespace.
        return f"{identify_folder(run_dir)} {os.readlink('/proc/self/ns/pid')}"
    except OSError:
        return ""


def clean_up_previous_run(run_dir: Path, report: Callable[[str], None]) -> None:
    """Return once the previous run's processes have ended. Raise StopError if one cannot be ended.

    The caller must hold the lock of the data folder.
    """
    previous = _load_previous_up(run_dir)
    is_foreign = bool(previous.origin) and previous.origin != read_origin(run_dir)
    if previous.origin and not is_foreign and not previous.is_writer_alive():
        _end_children(previous, report)

    paths = sorted(run_dir.glob("*.json"))
    deadline_s = time.monotonic() + LEFTOVER_TIMEOUT_S
    for path in paths:
        # A copy of a running site has the statuses of the original's processes.
        _wait_for_writer(path, previous.at if is_foreign else None, deadline_s, report)

    for path in paths:
        if not path.stem.endswith(DEVICES_SUFFIX):  # Device lists are carried over to the next run.
            remove_status(path)


def _load_previous_up(run_dir: Path) -> UpStatus:
    try:
        return load_status(run_dir, "up", UpStatus) or UpStatus()
    except OSError:
        return UpStatus()


def _end_children(previous: UpStatus, report: Callable[[str], None]) -> None:
    """Give the recorded children time to stop by themselves, and kill the rest."""
    deadline_s = time.monotonic() + LEFTOVER_TIMEOUT_S
    for child in filter(_is_running, previous.services):
        report(f"waiting for {_describe(child['name'], child['pid'])} to end")
        _wait_for_child(child, deadline_s)

    killed = []
    for child in filter(_is_running, previous.services):
        try:
            _kill(child)
        except OSError as error:
            report(f"{_describe(child['name'], child['pid'])} cannot be killed: {error.strerror}")
        else:
            report(f"{_describe(child['name'], child['pid'])} did not stop in time, and was killed")
            killed.append(child)

    deadline_s = time.monotonic() + LEFTOVER_TIMEOUT_S
    for child in killed:
        _wait_for_child(child, deadline_s)


def _is_running(child: SupervisedService) -> bool:
    return "process_start" in child and read_process_start(child["pid"]) == child["process_start"]


def _wait_for_child(child: SupervisedService, deadline_s: float) -> None:
    while _is_running(child) and time.monotonic() < deadline_s:
        time.sleep(_POLL_INTERVAL_S)


def _kill(child: SupervisedService) -> None:
    # The descriptor stays with one process, so the pid cannot be reused between the check and the signal.
    with contextlib.suppress(ProcessLookupError):
        descriptor = open_pidfd(child["pid"])
        try:
            if _is_running(child):
                send_signal(descriptor, signal.SIGKILL)
        finally:
            os.close(descriptor)


def _wait_for_writer(path: Path, copied_at: float | None, deadline_s: float, report: Callable[[str], None]) -> None:
    is_reported = False
    while (pid := _find_leftover_process(path, copied_at)) is not None:
        if not is_reported:
            is_reported = True
            report(f"waiting for {_describe(path.stem, pid)} to end")
        if time.monotonic() > deadline_s:
            raise StopError(
                f"{_describe(path.stem, pid)} in {path.parent.parent} still runs; stop it (kill {pid}) and try again"
            )
        time.sleep(_POLL_INTERVAL_S)


def _find_leftover_process(path: Path, copied_at: float | None) -> int | None:
    """Return the pid of the process of an earlier run that still writes this status file, or None."""
    try:
        status = load_status(path.parent, path.stem, Status)
    except OSError:
        return None
    if status is None or not status.is_writer_alive():
        return None
    if status.pid == os.getpid():
        return None  # An unattended `up` is trying again, with its last good settings.
    if copied_at is not None and (status.started_at or 0.0) <= copied_at:
        return None

    age_s = time.time() - status.at
    if status.process_start is None and not -_AHEAD_MAX_S <= age_s <= _FRESH_S:
        return None  # The status is old, or the clock went back at a reboot, so the pid belongs to another process.
    return status.pid


def _describe(name: str, pid: int) -> str:
    return f"{name} (process {pid}) of an earlier start"
