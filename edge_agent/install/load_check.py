"""Load one function file as the agent would, without calling its functions. `agent install` runs this module.

    python -m edge_agent.install.load_check FILE.py [FOLDER_TO_IMPORT_FROM] < function_config

If the file cannot load, print the reason and exit with 1. What the file itself prints goes to standard error.
"""

from __future__ import annotations

import os
import sys
import tempfile
from pathlib import Path

from edge_agent.functions.loader import load_file
from edge_agent.functions.user_errors import format_user_error, locate_error
from edge_agent.settings import parse_function_config
from edge_agent.working_folder import WORK_VARIABLE, enter_working_folder


def _main(path: str, *folders: str) -> int:
    result = os.dup(1)
    os.dup2(2, 1)
    sys.path[:0] = folders
    try:
        with tempfile.TemporaryDirectory(prefix="edgewater-state-", ignore_cleanup_errors=True) as scratch:
            os.environ[WORK_VARIABLE] = os.path.join(scratch, "work")
            enter_working_folder(path)
            load_file(Path(path), parse_function_config(sys.stdin.read()), os.path.join(scratch, "state"))
    except (Exception, SystemExit) as error:  # noqa: BLE001 - a user's file may raise anything when it is loaded
        reason = format_user_error(error) + (f" ({place})" if (place := locate_error(error, path)) else "")
        if isinstance(error, ModuleNotFoundError):
            reason += "; name its package under `dependencies` in the file's header, or install it with apt-get"
        os.write(result, reason.replace(f"{os.path.dirname(path)}/", "").encode(errors="replace"))
        return 1
    return 0


if __name__ == "__main__":
    # Threads that the file has started must not keep the process alive.
    os._exit(_main(*sys.argv[1:]))
