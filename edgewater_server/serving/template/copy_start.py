"""Turn a fork of the template into the process that a new interpreter would be for the requested command.

A copy that would differ from such an interpreter exits instead, and its requester then starts one.
"""

import gc
import json
import os
import runpy
import socket
import sys
import time
from collections.abc import Mapping, Sequence
from importlib.machinery import PathFinder

from edgewater.system.crash_points import arm_from_environment
from edgewater.system.operating_system import set_orphan_signal
from stream_jobs.template_requests import LIFELINE_VARIABLE, CopyRequest

from .kernel import die_at_end_of, show_in_proc
from .shared_modules import list_folder
from .variables import build_template_environment, list_differences

_MODULE_OPTIONS = ["-P", "-m"]
_STREAMS = 3


def accept_request(connection: socket.socket, up_pid: int, variables: Mapping[str, str]) -> Sequence[str] | None:
    """Prepare this process and return its command, or None if it must not run one.

    `variables` is the environment that the template started with.
    """
    with connection.makefile("rb") as lines:
        line = lines.readline()
    if not line.endswith(b"\n"):
        return None
    fields, descriptor_names = json.loads(line)
    request = CopyRequest(*fields)

    os.setsid()
    set_orphan_signal(request.orphan_signal)
    if os.getppid() != up_pid or not _can_run(request, variables):
        return None

    show_in_proc(request.command, request.environment)
    connection.sendall(b"%d" % os.getpid())
    _, descriptors, _, _ = socket.recv_fds(connection, 1, _STREAMS + len(descriptor_names))
    if not descriptors:
        return None  # The requester has given up.

    _install_environment(request.environment, variables)
    _install_descriptors(descriptors, descriptor_names)
    return request.command


def _can_run(request: CopyRequest, variables: Mapping[str, str]) -> bool:
    if request.command[:3] != [sys.executable, *_MODULE_OPTIONS]:
        return False
    # A copy that requests another one passes on the variables that libraries have set at their import.
    needed = build_template_environment(request.environment)
    if list_differences(needed, variables) & list_differences(needed, os.environ):
        return False
    return not any(map(_has_hidden_module, request.user_folders))


def _has_hidden_module(folder: str) -> bool:
    """Return True if the user has a module there, such as `calendar.py`, with the name of an imported one."""
    names = {name.partition(".")[0] for name in list_folder(folder)} & sys.modules.keys()
    specs = [PathFinder.find_spec(name, [folder]) for name in names]
    return any(spec is not None and spec.has_location for spec in specs)


def _install_environment(environment: Mapping[str, str], variables: Mapping[str, str]) -> None:
    for name in list_differences(environment, variables):
        if name in environment:
            os.environ[name] = environment[name]
        else:
            os.environ.pop(name, None)


def _install_descriptors(descriptors: Sequence[int], names: Sequence[str]) -> None:
    for number, descriptor in enumerate(descriptors[:_STREAMS]):
        os.dup2(descriptor, number)
        os.close(descriptor)
    for name, descriptor in zip(names, descriptors[_STREAMS:], strict=True):
        os.environ[name] = str(descriptor)

    if LIFELINE_VARIABLE in names:
        die_at_end_of(int(os.environ.pop(LIFELINE_VARIABLE)))


def renew_imported_state() -> None:
    """Redo what modules derive from their process when they are imported. Python itself reseeds `random` at a fork."""
    arm_from_environment()
    time.tzset()
    if (numpy_random := sys.modules.get("numpy.random")) is not None:
        numpy_random.seed()


def run_command(command: Sequence[str]) -> None:
    """Run `python -P -m MODULE ...` in this interpreter."""
    renew_imported_state()
    gc.enable()
    sys.orig_argv = list(command)
    sys.argv = list(command[3:])
    sys.modules.pop(command[3], None)
    runpy.run_module(command[3], run_name="__main__", alter_sys=True)
