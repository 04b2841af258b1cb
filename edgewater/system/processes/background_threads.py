"""Start a thread that does not change how the process receives signals."""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable


def start_thread_without_signals(target: Callable[[], None], name: str) -> threading.Thread:
    """Start a daemon thread with all signals blocked, so that the main thread can still delay them by blocking them."""
    thread = threading.Thread(target=target, name=name, daemon=True)
    previous_mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        thread.start()
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, previous_mask)
    return thread
