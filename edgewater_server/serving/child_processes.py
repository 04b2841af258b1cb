"""Start a child that does not outlive its parent, and describe how it has ended."""

import contextlib
import os
import signal
import subprocess
from collections.abc import Callable, Iterator

from edgewater.system.operating_system import prepare_orphan_signal
from stream_jobs.template_requests import Copy

_INTERRUPTS = {signal.SIGINT, signal.SIGTERM}

type Child = subprocess.Popen[bytes] | Copy


def exit_with_parent(orphan_signal: signal.Signals = signal.SIGTERM) -> Callable[[], None]:
    """Return a `preexec_fn` that makes the child receive `orphan_signal` when this process exits for any reason."""
    parent = os.getpid()
    # Prepared before the fork: between fork and exec the child makes only a few system calls.
    request_signal = prepare_orphan_signal(orphan_signal)

    def prepare() -> None:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _INTERRUPTS)
        request_signal()
        if os.getppid() != parent:
            os.kill(os.getpid(), signal.SIGKILL)

    return prepare


@contextlib.contextmanager
def block_interrupts() -> Iterator[None]:
    """Delay SIGINT and SIGTERM, so that they cannot arrive between starting a child and recording its pid."""
    previous_mask = signal.pthread_sigmask(signal.SIG_BLOCK, _INTERRUPTS)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, previous_mask)


def describe_exit(returncode: int) -> str:
    """Return a phrase such as `exited with status 1`."""
    if returncode >= 0:
        return f"exited with status {returncode}"
    with contextlib.suppress(ValueError):
        return f"was killed by {signal.Signals(-returncode).name}"
    return f"was killed by signal {-returncode}"
