"""Run a check that executes a user's file in a process of its own, because the file may hang, crash or print.

Limits: the process is killed after TIMEOUT_S for each file, together with the processes that it has started.
"""

import contextlib
import faulthandler
import os
import pkgutil
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import get_type_hints

import msgspec

from edgewater.errors import StopError
from edgewater.protocol.decoding_types import prepare_type

TIMEOUT_S = 60.0
_EXIT_TIMEOUT_S = 10.0
_FRAME = re.compile(r'File "(.+)", line (\d+) in <module>')


def run_isolated[T](
    function: str, arguments: Mapping[str, object], result_type: type[T], file: Path, file_count: int = 1
) -> T:
    """Call `module:function` and return its result. Both are passed as JSON, and decoded by their annotations.

    Raise StopError, naming `file`, if the function hangs or its process exits.
    """
    timeout_s = TIMEOUT_S * max(file_count, 1)
    with tempfile.TemporaryDirectory(prefix="edgewater-check-") as name:
        folder = Path(name)
        (folder / "request").write_bytes(msgspec.json.encode((function, arguments, timeout_s), enc_hook=os.fspath))
        status = _run_process(folder, timeout_s)
        if (folder / "result").exists():
            return msgspec.json.decode((folder / "result").read_bytes(), type=prepare_type(result_type))
        stacks = (folder / "stacks").read_text(errors="replace") if (folder / "stacks").exists() else ""

    if status is not None and not stacks:
        raise StopError(f"{file}: the process exited with status {status} while loading; see its output above")
    raise StopError(
        f"{_find_hanging_line(stacks, file)}: loading takes more than {timeout_s:g} s; move slow work from module "
        "level into the functions"
    )


def _run_process(folder: Path, timeout_s: float) -> int | None:
    """Return the exit status, or None if the process had to be killed."""
    command = [sys.executable, "-P", "-m", "edgewater_server.operations.check.isolation", str(folder)]
    # What a file prints goes to stderr, so that stdout has only the report.
    process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=2, start_new_session=True)
    try:
        return process.wait(timeout_s + _EXIT_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        return None
    finally:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def _find_hanging_line(stacks: str, file: Path) -> str:
    """Return the line at which the user's file was executing, or else `file`. Stacks list the innermost frame first."""
    module_frames = [(path, line) for path, line in _FRAME.findall(stacks) if path != __file__]
    if not module_frames:
        return str(file)
    path, line = module_frames[-1]
    is_users_file = Path(path).resolve().is_relative_to(file.resolve().parent) and "site-packages" not in path
    return f"{path}:{line}" if is_users_file else str(file)


def _serve(folder: Path) -> None:
    name, arguments, timeout_s = msgspec.json.decode((folder / "request").read_bytes())
    function = pkgutil.resolve_name(name)
    types = get_type_hints(function)
    for key, value in arguments.items():
        arguments[key] = msgspec.convert(value, type=prepare_type(types[key]), dec_hook=lambda _, text: Path(text))

    with (folder / "stacks").open("w") as stacks:
        # This also ends the process if its parent has been killed.
        faulthandler.dump_traceback_later(timeout_s, file=stacks, exit=True)
        result = msgspec.json.encode(function(**arguments))
        faulthandler.cancel_dump_traceback_later()

    (folder / "result").write_bytes(result)
    sys.stdout.flush()
    os._exit(0)  # The file may have started threads that never end.


if __name__ == "__main__":
    _serve(Path(sys.argv[1]))
