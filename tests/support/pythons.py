"""Run `python -m`, `python -c` or a script in a forked process without `exec`, so that imported modules stay loaded.

The program gets the same command line (also in /proc), environment, directory, session and open files as after `exec`,
and it exits as the interpreter would. It starts its own Python children in the same way. A process with threads uses a
real `exec`, because a lock held by another thread would stay locked in the child. So does a child with LD_PRELOAD.
"""

import atexit
import ctypes
import fcntl
import gc
import io
import logging
import os
import runpy
import signal
import subprocess
import sys
import threading
import traceback
import types
import weakref
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, NoReturn

from edgewater_server.serving.template.copy_start import renew_imported_state
from lake.query.connection_cache import close_cached_databases

_FLAGS = frozenset({"-u", "-P"})
_ARGUMENTS_START, _ARGUMENTS_END = 47, 48
"""The zero-based fields of /proc/PID/stat that hold the addresses of the command line."""


def _program(command: Sequence[str]) -> tuple[str, str, list[str]] | None:
    """Split a command into (mode, target, arguments), or return None if it is not a program for this interpreter.

    The mode is `-m`, `-c`, or an empty string for a script.
    """
    if not command or command[0] != sys.executable:
        return None
    words = list(command[1:])
    while words and words[0] in _FLAGS:
        words.pop(0)
    if len(words) > 1 and words[0] in {"-m", "-c"}:
        return words[0], words[1], words[2:]
    return ("", words[0], words[1:]) if words and words[0].endswith(".py") else None


def runs_python(command: Sequence[str]) -> bool:
    """Return True if `become` can run this command."""
    return _program(command) is not None


def become(command: Sequence[str], environment: Mapping[str, str], directory: str) -> NoReturn:
    """Run `command` in this process and exit. The standard streams must already be set up."""
    status = 1
    try:
        status = _status(lambda: _run(command, environment, directory))
    finally:
        os._exit(status)


def _run(command: Sequence[str], environment: Mapping[str, str], directory: str) -> None:
    program = _program(command)
    assert program is not None, f"no Python program: {command}"
    mode, target, arguments = program
    _name(command)
    for signal_number in signal.valid_signals():
        if callable(signal.getsignal(signal_number)):
            signal.signal(signal_number, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.set_wakeup_fd(-1)
    logging.root.handlers.clear()
    logging.root.setLevel(logging.WARNING)
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        stream = open(number, "r" if number == 0 else "w", encoding="utf-8", closefd=False)  # noqa: SIM115
        assert isinstance(stream, io.TextIOWrapper)
        if number:
            errors = "backslashreplace" if number == 2 else "strict"
            at_once = "PYTHONUNBUFFERED" in environment or "-u" in command[:3]
            stream.reconfigure(line_buffering=number == 2 or os.isatty(1), write_through=at_once, errors=errors)
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environment)
    renew_imported_state()
    subprocess._fork_exec = _fork_exec  # type: ignore[attr-defined]
    sys.orig_argv = list(command)
    sys.argv = [target, *arguments]
    if mode == "-m":
        if "-P" not in command[:3]:
            sys.path.insert(0, "")
        sys.modules.pop(target, None)
        runpy.run_module(target, run_name="__main__", alter_sys=True)
    elif mode == "-c":
        sys.argv[0] = "-c"
        sys.path.insert(0, "")
        main = sys.modules["__main__"] = types.ModuleType("__main__")
        exec(compile(target, "<string>", "exec"), vars(main))  # noqa: S102
    else:
        sys.path.insert(0, str(Path(target).resolve().parent))
        main = sys.modules["__main__"] = types.ModuleType("__main__")
        main.__file__ = target
        exec(compile(Path(target).read_bytes(), target, "exec"), vars(main))  # noqa: S102


def _status(run: Callable[[], None]) -> int:
    """Call `run` and return the exit status that the interpreter would have."""
    status: int = 0
    try:
        run()
    except SystemExit as end:
        if end.code is not None and not isinstance(end.code, int):
            print(end.code, file=sys.stderr)
        status = 0 if end.code is None else end.code & 0xFF if isinstance(end.code, int) else 1
    except KeyboardInterrupt:
        traceback.print_exc()
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        os.kill(os.getpid(), signal.SIGINT)
    except BaseException:  # noqa: BLE001 - as the interpreter does
        traceback.print_exc()
        status = 1
    threading._shutdown()  # type: ignore[attr-defined]
    atexit._run_exitfuncs()
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except OSError, ValueError:
            status = status or 120
    return status


def _name(command: Sequence[str]) -> None:
    """Overwrite the command line that /proc shows, as far as it fits."""
    fields = Path("/proc/self/stat").read_text("ascii").rpartition(")")[2].split()
    start, end = (int(fields[number - 2]) for number in (_ARGUMENTS_START, _ARGUMENTS_END))
    words = "\0".join(command).encode()[: end - start - 1]
    ctypes.memmove(start, words.ljust(end - start, b"\0"), end - start)


_exec: Callable[..., int] = subprocess._fork_exec  # type: ignore[attr-defined]


def _fork_exec(
    command: Sequence[Any],
    programs: Any,
    close: bool,
    pass_fds: Sequence[int],
    directory: Any,
    variables: Any,
    *more: Any,
) -> int:
    """Replace the function that `subprocess.Popen` calls to start a process, avoiding `exec` where possible."""
    words = [os.fsdecode(word) for word in command]
    environment = (
        os.environ if variables is None else dict(os.fsdecode(variable).split("=", 1) for variable in variables)
    )
    has_threads = len(os.listdir("/proc/self/task")) > 1
    if not runs_python(words) or has_threads or "LD_PRELOAD" in environment or more[10] != -1:
        return _exec(command, programs, close, pass_fds, directory, variables, *more)
    sys.stdout.flush()
    sys.stderr.flush()
    if pid := os.fork():
        return pid
    try:
        _install_streams(more[0], more[3], more[5], {*pass_fds} - {more[7]})
        if more[9]:
            os.setsid()
        if more[15] is not None:
            more[15]()
        _drop_exit_handlers()
        gc.freeze()
    except BaseException:  # noqa: BLE001 - two processes must not go on from here
        traceback.print_exc()
        os._exit(255)
    become(words, dict(environment), os.fsdecode(directory or "."))


def _drop_exit_handlers() -> None:
    """Drop the parent's exit handlers, so that the child does not, for example, remove its temporary folders."""
    atexit._clear()
    weakref.finalize._registry.clear()  # type: ignore[attr-defined]
    weakref.finalize._registered_with_atexit = False  # type: ignore[attr-defined]
    atexit.register(close_cached_databases)


def _install_streams(read: int, write: int, errors: int, pass_fds: set[int]) -> None:
    """Install the standard streams, where -1 leaves a stream unchanged.

    Other descriptors are pointed at /dev/null, so that objects inherited from the parent cannot close the child's
    files.
    """
    moved = [
        (number, fcntl.fcntl(descriptor, fcntl.F_DUPFD, 3))
        for number, descriptor in enumerate((read, write, errors))
        if descriptor >= 0
    ]
    for number, descriptor in moved:
        os.dup2(descriptor, number)
    null = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
    for number in [int(name) for name in os.listdir("/proc/self/fd")]:
        if number > 2 and number != null and number not in pass_fds:
            try:
                os.fstat(number)
            except OSError:
                continue
            os.dup2(null, number, inheritable=False)
