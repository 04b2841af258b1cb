"""Generate the files that an installer adds to a wheel or changes in it: scripts and RECORD."""

from __future__ import annotations

import re
from collections.abc import Iterator

from edge_agent.functions.runner.release_packages import PREFIX_FOLDER, PYTHON_VARIABLE

SCHEME_FOLDERS = {"purelib": "", "platlib": "", "scripts": f"{PREFIX_FOLDER}/bin/", "data": f"{PREFIX_FOLDER}/"}
"""Where the folders in a wheel's `.data` folder go."""
LAUNCHER_NAME = "function-python"
LAUNCHER = f'#!/bin/sh\nexec "${{{PYTHON_VARIABLE}:-python3}}" "$@"\n'.encode()

_SHEBANG = f"#!/usr/bin/env {LAUNCHER_NAME}\n"
_ENTRY_POINT = re.compile(r"(\w[\w.+-]{0,200})\s*=\s*([\w.]+)\s*:\s*([\w.]+)\s*(\[.*\])?")
_DATA_PATH = re.compile(rb'(?m)^("?)[^/\n]+\.data/(purelib|platlib|scripts|data)/')


def generate_scripts(entry_points: bytes) -> Iterator[tuple[str, bytes]]:
    """Yield the name and the content of each script that the content of an `entry_points.txt` declares."""
    section = ""
    for line in map(str.strip, entry_points.decode(errors="replace").splitlines()):
        if line.startswith("["):
            section = line
        elif section in ("[console_scripts]", "[gui_scripts]") and (match := _ENTRY_POINT.fullmatch(line)):
            name, module, function = match.group(1, 2, 3)
            imported = function.partition(".")[0]
            code = (
                f'import sys\nfrom {module} import {imported}\nif __name__ == "__main__":\n    sys.exit({function}())\n'
            )
            yield name, (_SHEBANG + code).encode()


def fix_shebang(script: bytes) -> bytes:
    """Return a script whose first line is `#!python` with a line that starts the function's interpreter."""
    return _SHEBANG.encode() + script.partition(b"\n")[2]


def fix_record(record: bytes) -> bytes:
    """Return a RECORD with the paths that the files have after unpacking, for `importlib.metadata.files()`."""
    return _DATA_PATH.sub(lambda match: match[1] + SCHEME_FOLDERS[match[2].decode()].encode(), record)
