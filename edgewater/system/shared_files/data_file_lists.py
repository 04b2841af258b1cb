"""Tell `edgewater up` which data files, such as models, a process has loaded with a user's file.

The process writes the list to its folder of last good copies (see `last_good_files.py`). The list has the version of
each file from before it was read, so `up` also notices a change that overlaps the loading.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path

from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.file_versions import FileVersion

from .last_good_files import copy_path


def write_data_file_list(folder: Path, script: Path, versions: Mapping[Path, FileVersion]) -> None:
    """Replace the list of the files that `script` has loaded. Raise OSError if it cannot be written."""
    with open_replacement(_locate_list(folder, script), Sync.NOTHING, mode=0o600) as file:
        file.write(json.dumps({str(path): version for path, version in versions.items()}).encode())


def read_data_file_list(folder: Path, script: Path) -> dict[Path, FileVersion]:
    """Return the files that `script` has loaded, each with the version that it had then."""
    try:
        listed = json.loads(_locate_list(folder, script).read_bytes())
    except FileNotFoundError:
        return {}
    return {Path(name): None if version is None else tuple(version) for name, version in listed.items()}


def has_data_file_list(folder: Path, script: Path) -> bool:
    """Return True if `script` has finished or failed loading since its list was removed."""
    return _locate_list(folder, script).exists()


def remove_data_file_list(folder: Path, script: Path) -> None:
    """Forget the files that `script` has loaded. Raise OSError if the list cannot be removed."""
    _locate_list(folder, script).unlink(missing_ok=True)


def _locate_list(folder: Path, script: Path) -> Path:
    return copy_path(folder, Path(f"{script}:data"))
