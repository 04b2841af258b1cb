"""Find the last good version of a function, job or settings file.

`edgewater up` keeps a checked copy of each such file, and names a folder of copies in the environment of each service.
Code that loads a user's file reads `locate(path)` instead of `path`. It uses `path` for everything else: messages,
`__file__`, the import path and relative paths. Without the variable, `locate` returns the path that it was given.

A service's folder holds the copies that only this service uses. The folder above it holds those that all share.
"""

from __future__ import annotations

import hashlib
import os
from pathlib import Path
from types import CodeType

from edgewater.limits import FUNCTION_VERSION_BYTES

__all__ = ["VARIABLE", "compile_source", "copy_path", "locate", "version_of"]

VARIABLE = "EDGEWATER_LAST_GOOD_DIR"


def copy_path(folder: Path, path: Path) -> Path:
    """Return the location of the copy of `path` in `folder`."""
    digest = hashlib.sha256(os.fsencode(os.path.abspath(path))).hexdigest()[:16]
    return folder / f"{digest}-{path.name[-50:]}"


def locate(path: Path) -> Path:
    """Return the file to read for `path`: its last good copy if there is one, otherwise `path` itself."""
    if own := os.environ.get(VARIABLE):
        for folder in (Path(own), Path(own).parent):
            if os.path.exists(copy := copy_path(folder, path)):
                return copy
    return path


def version_of(source: bytes) -> bytes:
    """Return the version that an agent reports for a function file with this content."""
    return hashlib.sha256(source).digest()[:FUNCTION_VERSION_BYTES]


def compile_source(source: bytes, path: Path) -> CodeType:
    """Compile the content of a user's Python file under the user's file name."""
    code = compile(source, str(path), "exec", dont_inherit=True)
    if locate(path) != path:
        # Imported here because an agent on a device has no copies, and its memory is counted.
        import linecache
        from importlib.util import decode_source

        # Tracebacks must quote the lines that run, not those saved since. An entry without a time never expires.
        lines = [f"{line}\n" for line in decode_source(source).split("\n")]
        linecache.cache[str(path)] = (len(source), None, lines, str(path))
    return code
