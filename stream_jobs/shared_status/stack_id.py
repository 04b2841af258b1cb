"""Tell the services of an `edgewater up` with an external log from the other users of that log.

Their names cannot do that, because every `up` calls its services `bridge`, `worker` and so on.
"""

import hashlib
import os
import socket
from pathlib import Path

STACK_ID_VARIABLE = "EDGEWATER_STACK_ID"


def compute_stack_id(directory: Path) -> str:
    """Return the id of the stack in `directory`. It survives a restart, and a copy of the folder gets another."""
    place = socket.gethostname(), os.path.realpath(directory)
    return hashlib.sha256(ascii(place).encode()).hexdigest()[:16]


def get_stack_id() -> str:
    """Return the id of this process's stack, or "" unless an `up` with an external log has started the process."""
    return os.environ.get(STACK_ID_VARIABLE, "")
