"""Hand a waiting service's port over to a copy of the template, now that a client has connected.

    python -P -m edgewater_server.serving.template.hand_over STATUS_FILE COMMAND...

This process names the copy in the status file, where the supervisor finds it, and exits. If there is no copy, or the
file cannot be written, it runs the command itself.
"""

import json
import os
import sys
from pathlib import Path

from edgewater.system.processes.process_state import read_process_start
from edgewater_server.serving.listener import LISTENER_VARIABLE
from stream_jobs.template_requests import TEMPLATE_VARIABLE, CopyRequest, request_copy


def _name_in_status(path: Path, pid: int) -> None:
    status = json.loads(path.read_bytes()) | {"pid": pid, "process_start": read_process_start(pid)}
    temporary = Path(f"{path}.tmp")
    temporary.write_text(json.dumps(status), "ascii")
    temporary.replace(path)


def _main(status_path: str, *command: str) -> None:
    descriptors = {name: int(os.environ[name]) for name in (LISTENER_VARIABLE, TEMPLATE_VARIABLE)}
    try:
        request_copy(
            descriptors[TEMPLATE_VARIABLE],
            CopyRequest(command, dict(os.environ)),
            (0, 1, 2),
            descriptors,
            lambda pid: _name_in_status(Path(status_path), pid),
        )
    except OSError, ValueError:
        os.execv(command[0], command)  # noqa: S606 - the command comes from `edgewater up`


if __name__ == "__main__":
    _main(*sys.argv[1:])
