"""What is left of the process of a job whose tables are all queries: it has nothing to run, and says so.

`edgewater up` wants a process for each of its parts, to end it and to start it again when the file is saved. Loaded
with the libraries of a lake that would take 100 MB; so that process becomes this one, which keeps up its status.

**Bounds**: one look a second.
"""

from __future__ import annotations

import json
import os
import signal
import sys
from typing import Any, NoReturn

from edgewater.system.status_file import StatusFile

__all__ = ["stand_by"]

_INTERVAL_S = 1.0
_ENDS = {signal.SIGTERM, signal.SIGINT}


def stand_by(run_dir: str, name: str, fields: dict[str, Any]) -> NoReturn:
    """Become a process that writes `fields` as the status of `name` until SIGTERM or SIGINT."""
    signal.pthread_sigmask(signal.SIG_BLOCK, _ENDS)
    arguments = [sys.executable, "-P", "-m", __name__, run_dir, name, json.dumps(fields)]
    os.execv(sys.executable, arguments)  # noqa: S606 - this very interpreter


def _main(run_dir: str, name: str, fields: str) -> None:
    status = StatusFile(run_dir, name)
    found = json.loads(fields)
    while True:
        status.write(**found)
        if signal.sigtimedwait(_ENDS, _INTERVAL_S) is not None:
            return


if __name__ == "__main__":
    _main(*sys.argv[1:])
