"""End the pytest process whose id is the argument, with its descendants, if one of its tests does not finish.

Each line of standard input replaces the one before it. It has a test's seconds and id, or is empty between tests.
The watchdog exits when its input ends. `hangs.py` starts it.
"""

import contextlib
import os
import select
import signal
import sys

import psutil

_DUMP_S = 10


def wait_for_hang() -> tuple[float, str] | None:
    """Return the seconds and the id of the first test that outlasts them, or None when the input ends."""
    limit_s, test, unread = None, "", b""
    while select.select([sys.stdin], [], [], limit_s)[0]:
        if not (received := os.read(sys.stdin.fileno(), 65536)):
            return None

        *lines, unread = (unread + received).split(b"\n")
        if lines:
            seconds, _, test = lines[-1].decode().partition(" ")
            limit_s = float(seconds) if seconds else None
    return limit_s, test


def end_process_tree(pytest_process: psutil.Process) -> None:
    """Make pytest print the stacks of its threads and die. Its servers would outlive it, and keep its pipes open."""
    descendants = pytest_process.children(recursive=True)
    pytest_process.send_signal(signal.SIGABRT)
    for process in descendants:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.kill()

    for survivor in psutil.wait_procs([pytest_process], _DUMP_S)[1]:
        survivor.kill()


def main() -> None:
    pytest_process = psutil.Process(int(sys.argv[1]))
    if os.fork():
        return

    if (hang := wait_for_hang()) and pytest_process.is_running():
        limit_s, test = hang
        print(f"\nFAILED {test} - it still runs after {limit_s:g} s, so its process is ended", file=sys.stderr)
        end_process_tree(pytest_process)


if __name__ == "__main__":
    main()
