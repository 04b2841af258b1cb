"""The start of a function's process: load the file, and run one of its functions or its WSGI app.

The process is forked by the fork server or started as a new interpreter, and talks to the agent over a socket. It
imports neither SQLite nor MQTT. It exits on Stop or when the socket closes. If the agent dies while user code is busy,
it is killed (see `set_orphan_signal()`).
"""

from __future__ import annotations

import ctypes
import os
import signal
import socket
import sys
from pathlib import Path
from typing import Protocol

from edge_agent.functions.ipc_messages import AgentChannel, FunctionFailure, Load, Loaded
from edge_agent.functions.load_warning import describe_load_effects
from edge_agent.functions.loader import FunctionModule, load_builtin, load_file
from edge_agent.functions.tracebacks import TracebackFilter
from edge_agent.functions.user_errors import format_user_error, locate_error
from edge_agent.working_folder import enter_working_folder
from edgewater.system.clock import SystemClock
from edgewater.system.operating_system import set_orphan_signal

from .background_failures import BackgroundFailures
from .function_runner import FunctionRunner

_AGENT_GONE = (EOFError, BrokenPipeError, ConnectionResetError)
_LOAD_POLL_S = 60.0
_malloc_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)  # Only glibc has it.


class _Runnable(Protocol):
    def run(self) -> None:
        """Run until the agent sends Stop."""


def exit_with_parent(parent_pid: int) -> None:
    """Ask the kernel to kill this process when its parent exits. Raise SystemExit if `parent_pid` is already gone."""
    set_orphan_signal(signal.SIGKILL)
    if os.getppid() != parent_pid:
        raise SystemExit(0)


def main(descriptor: int, agent_pid: int, background: BackgroundFailures | None = None) -> None:
    """Serve the agent on the socket `descriptor` until it sends Stop. A given `background` already watches threads."""
    exit_with_parent(agent_pid)

    # The agent notices an exit by the closed socket, so the function's own children must not keep it open.
    connection = socket.socket(fileno=descriptor)
    connection.set_inheritable(False)
    os.register_at_fork(after_in_child=connection.close)

    if background is None:
        background = BackgroundFailures()
        background.watch_threads()

    channel = AgentChannel(connection)
    try:
        serve(channel, background)
    except _AGENT_GONE:
        raise SystemExit(0) from None


def _create_runner(
    channel: AgentChannel, load: Load, program: FunctionModule, name: str, background: BackgroundFailures
) -> _Runnable:
    if program.functions[name].declaration.http:
        from edge_agent.functions.wsgi.http_runner import HttpRunner

        return HttpRunner(channel, load.path, program.functions[name].call, background)
    return FunctionRunner(channel, load, program, SystemClock(), background)


def _prepare_process(load: Load, output_descriptor: int) -> None:
    """Prepare this process for a user's file. This follows the fork, so each release can have its own packages."""
    os.dup2(output_descriptor, 1)
    os.dup2(output_descriptor, 2)
    os.close(output_descriptor)

    if load.deployed:
        os.chdir(os.path.dirname(load.path))
    elif load.installed:
        enter_working_folder(load.path)

    if load.import_paths:
        from .release_packages import activate_packages

        activate_packages(load.import_paths)


def serve(channel: AgentChannel, background: BackgroundFailures) -> None:
    """Load the function that the first message names, and run it until Stop."""
    while (load := channel.receive(_LOAD_POLL_S)) is None:
        pass  # A frame with a large configuration arrives in parts.
    if not isinstance(load, Load):
        return

    try:
        if channel.descriptors:
            _prepare_process(load, channel.descriptors.pop(0))
        program = (
            load_builtin(load.path)
            if load.builtin
            else load_file(Path(load.path), load.config, load.state_dir, load.folder)
        )
        name, _ = program.get_function(load.name)
        warning = describe_load_effects(load.path, len(program.functions))
        runner = None if load.check else _create_runner(channel, load, program, name, background)
    except BaseException as error:  # noqa: BLE001 - a user's file may raise anything when it is loaded
        _report_last_error(channel, error, load.path, loading=True)
        raise SystemExit(1) from None

    channel.send(Loaded(name, program.declarations, program.version, warning))
    if _malloc_trim is not None:
        _malloc_trim(0)  # Return the memory that compiling and importing have freed.
    if runner is None:
        return

    background.stop_printing()
    try:
        runner.run()
    except _AGENT_GONE:
        raise
    except BaseException as error:  # noqa: BLE001 - a user's signal handler may raise anything between calls
        _report_last_error(channel, error, load.path, loading=False)
        sys.excepthook(type(error), error, error.__traceback__)
        os._exit(1)  # The function's threads must not delay the restart.


def _report_last_error(channel: AgentChannel, error: BaseException, path: str, *, loading: bool) -> None:
    traceback = TracebackFilter(path).format_if_new(error) if loading else None
    channel.send(
        FunctionFailure(loading, format_user_error(error), locate_error(error, path), traceback, is_fatal=True)
    )
