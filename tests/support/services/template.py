"""Find the template process of a supervisor, and tell its copies from new interpreters."""

import contextlib
from pathlib import Path

import psutil

_MODULE = "edgewater_server.serving.template.process"


def find_template(supervisor_pid: int) -> int | None:
    """Return the id of the template, or None while there is none."""
    for child in psutil.Process(supervisor_pid).children():
        with contextlib.suppress(psutil.NoSuchProcess):
            if _MODULE in child.cmdline():
                return child.pid
    return None


def is_copy(pid: int) -> bool:
    """Return True if the process's command line is not on its stack, where `exec` would have put it."""
    arguments_start = int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[45])
    (stack,) = (line for line in Path(f"/proc/{pid}/maps").read_text().splitlines() if line.endswith("[stack]"))
    start, end = (int(address, 16) for address in stack.split()[0].split("-"))
    return not start <= arguments_start < end
