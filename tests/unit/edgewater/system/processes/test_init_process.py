"""Signals and exit statuses pass through the init process. tests/e2e/containers runs it as PID 1."""

import os
import pty
import signal
import subprocess
import sys

import pytest

from tests.support.wait import DEADLINE_S

PROGRAM = """
import fcntl, os, signal, sys, termios
from edgewater.system.processes.init_process import fork_below_init

if os.isatty(0):
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)
fork_below_init()
awaited = {signal.SIGINT, signal.SIGTERM}
signal.pthread_sigmask(signal.SIG_BLOCK, awaited)
print("ready", flush=True)
while signal.sigwait(awaited) == signal.SIGINT:
    print("interrupted", flush=True)
sys.exit(7)
"""


def start(stdin: int) -> subprocess.Popen[str]:
    init = subprocess.Popen(
        [sys.executable, "-c", PROGRAM], stdin=stdin, stdout=subprocess.PIPE, text=True, start_new_session=True
    )
    assert init.stdout.readline() == "ready\n"
    return init


@pytest.mark.parametrize(("number", "status"), [(signal.SIGTERM, 7), (signal.SIGUSR2, 128 + signal.SIGUSR2)])
def test_signal_reaches_the_child_whose_end_gives_the_exit_status(number: int, status: int) -> None:
    with start(subprocess.DEVNULL) as init:
        init.send_signal(number)
        assert init.wait(DEADLINE_S) == status


def test_ctrl_c_reaches_the_child_once() -> None:
    keyboard, terminal = pty.openpty()
    with open(keyboard, "wb", 0) as keys, open(terminal), start(terminal) as init:
        # While init is stopped, the child takes its own signal, so that a second one cannot merge with it.
        init.send_signal(signal.SIGSTOP)
        os.waitpid(init.pid, os.WUNTRACED)
        keys.write(b"\x03")
        assert init.stdout.readline() == "interrupted\n"
        init.send_signal(signal.SIGCONT)
        init.terminate()
        assert init.stdout.read() == ""
        assert init.wait(DEADLINE_S) == 7
