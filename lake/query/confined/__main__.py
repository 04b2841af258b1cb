"""Start a query process. Its standard input is a socket to the service, and TMPDIR is a folder of its own."""

import os
import signal
import socket
import sys
from pathlib import Path

from lake.stores.spill import share_spill_folder

from . import landlock, memory_limit


def main() -> None:
    """Confine this process, and then serve queries until the service closes the socket."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is meant for the service.
    os.set_blocking(sys.stderr.fileno(), False)  # The service reads this pipe only after a crash.

    share_spill_folder(Path(os.environ["TMPDIR"]))
    memory_limit.limit_mappings()
    if not landlock.explain_missing_landlock():
        landlock.forbid_writes(os.environ["TMPDIR"])

    # Importing pyarrow starts a thread, and Landlock would not apply to a thread that exists already.
    from .server import QueryServer

    QueryServer(socket.socket(fileno=sys.stdin.fileno())).run()


if __name__ == "__main__":
    main()
