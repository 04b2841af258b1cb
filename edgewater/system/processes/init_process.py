"""Do the duties of PID 1, so that a container needs no separate init program.

PID 1 inherits every orphaned process and must reap it, and the kernel drops any signal for which it has no handler. So
the command runs in a child, while PID 1 only reaps and forwards signals.
"""

from __future__ import annotations

import os
import signal

_FORWARDED = {signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2}
_FROM_KEYBOARD = {signal.SIGINT, signal.SIGQUIT}
_SI_KERNEL = 0x80


def fork_below_init() -> None:
    """Fork, and return in the child. The parent exits when the child does, with its status or 128 plus its signal."""
    awaited = {*_FORWARDED, signal.SIGCHLD}
    previous_mask = signal.pthread_sigmask(signal.SIG_BLOCK, awaited)
    child = os.fork()
    if child == 0:
        signal.pthread_sigmask(signal.SIG_SETMASK, previous_mask)
        return
    while True:
        received = signal.sigwaitinfo(awaited)
        if received.si_signo == signal.SIGCHLD:
            _reap(child)
        # The terminal sends Ctrl-C to the child as well, and a second one would mean "stop immediately".
        elif not (received.si_signo in _FROM_KEYBOARD and received.si_code == _SI_KERNEL):
            os.kill(child, received.si_signo)


def _reap(child: int) -> None:
    """Collect all processes that have exited, and exit if `child` is one of them."""
    while (exited := os.waitpid(-1, os.WNOHANG))[0]:
        if exited[0] == child:
            status = os.waitstatus_to_exitcode(exited[1])
            os._exit(status if status >= 0 else 128 - status)
