"""Byte-compile a folder, and find out later whether its bytecode is damaged.

Python trusts a `.pyc` file whose header matches the source, so an intact source does not help if the rest is damaged.
The checksums of a folder's bytecode are therefore kept in CHECKSUMS_FILE.
"""

from __future__ import annotations

import logging
import subprocess
import sys
import zlib
from pathlib import Path

import msgspec

from edgewater.protocol.decode_errors import DECODE_ERRORS

CHECKSUMS_FILE = "__pycache__/edgewater-checksums.json"
COMPILE_TIMEOUT_S = 1800.0

log = logging.getLogger("edgewater.deployments")


def compile_modules(folder: Path) -> None:
    """Write bytecode now, so that it is synced and no function pays for it. A child process keeps the agent small.

    A failure is not an error. Packages contain files that are never imported and do not compile.
    """
    command = [sys.executable, "-I", "-S", "-m", "compileall", "-qq", str(folder)]
    try:
        subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=COMPILE_TIMEOUT_S, check=False)
    except subprocess.TimeoutExpired:
        log.warning("byte-compiling took over %g s; the rest is compiled when it is imported", COMPILE_TIMEOUT_S)


def record_checksums(folder: Path) -> None:
    """Record the bytecode that `folder` has now as intact. Nothing is synced."""
    if checksums := _compute_checksums(folder):
        (folder / CHECKSUMS_FILE).parent.mkdir(exist_ok=True)
        with (folder / CHECKSUMS_FILE).open("wb") as file:
            file.write(msgspec.json.encode(checksums))


def find_damaged_bytecode(folder: Path) -> list[str]:
    """Return the paths of the bytecode files that have changed since they were recorded."""
    recorded = _read_checksums(folder)
    return [path for path, checksum in _compute_checksums(folder).items() if recorded.get(path, checksum) != checksum]


def delete_unknown_bytecode(folder: Path) -> bool:
    """Delete the bytecode that is damaged or was never recorded. Return True if there was any."""
    recorded = _read_checksums(folder)
    unknown = [path for path, checksum in _compute_checksums(folder).items() if recorded.get(path) != checksum]
    for path in unknown:
        (folder / path).unlink(missing_ok=True)
    return bool(unknown)


def _compute_checksums(folder: Path) -> dict[str, int]:
    checksums = {}
    for path in folder.glob("**/__pycache__/*.pyc"):
        try:
            checksum = zlib.crc32(path.read_bytes())
        except OSError:
            checksum = -1  # A bad sector is damage too.
        checksums[str(path.relative_to(folder))] = checksum
    return checksums


def _read_checksums(folder: Path) -> dict[str, int]:
    """Return the recorded checksums. There are none if an older agent made the folder, or if the record is damaged."""
    try:
        return msgspec.json.decode((folder / CHECKSUMS_FILE).read_bytes(), type=dict[str, int])
    except (OSError, *DECODE_ERRORS):
        return {}
