"""A file in the run directory, in which the alarm service lists the ways from Kafka topics to its exports.

On those ways, rows wait only for the flush of their mapping. All other rows keep the slower rhythm, which spares the
disk and the CPU.

Guarantees: this only affects when rows move on. Without the file, nothing is hurried.
"""

import logging
from pathlib import Path

import msgspec

from edgewater.errors import DecodeError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.streams import MARKS
from edgewater.protocol.wire import decode_header
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.file_versions import FileVersion, file_version

_log = logging.getLogger(__name__)

_FILE_NAME = "alarms.hurried"
_FUNCTION_PREFIX = "mapping."


class HurriedPaths(msgspec.Struct):
    """What lies between the Kafka topics and the exports.

    Attributes:
        mappings: The Kafka mappings whose rows a job's workers write without delay, by the job's id.
        tables: The exported tables and views that those rows reach, and all that lie on the way.
    """

    mappings: dict[str, set[str]] = {}
    tables: set[str] = set()


def write_hurried_paths(run_dir: Path, paths: HurriedPaths) -> None:
    """Pass `paths` to the services that have this run directory. Raise OSError on failure."""
    if not paths.tables:
        (run_dir / _FILE_NAME).unlink(missing_ok=True)
        return
    with open_replacement(run_dir / _FILE_NAME, Sync.NOTHING) as file:
        file.write(msgspec.json.encode(paths))


class HurriedPathsFile:
    """Follows the file in `run_dir`."""

    def __init__(self, run_dir: Path) -> None:
        self._file = run_dir / _FILE_NAME
        self._version: FileVersion = None
        self._paths = HurriedPaths()

    def read(self) -> HurriedPaths:
        """Return the paths. The file is decoded again only if it has changed."""
        if self._version != (version := file_version(self._file)):
            self._version = version
            self._paths = HurriedPaths()
            try:
                if version is not None:
                    self._paths = msgspec.json.decode(self._file.read_bytes(), type=prepare_type(HurriedPaths))
            except (OSError, *DECODE_ERRORS) as error:
                _log.warning("exports may be a few seconds late, because %s cannot be read: %s", self._file, error)
        return self._paths


def find_mapping(message: bytes) -> str | None:
    """Return the name of the mapping whose rows a log record has, or None for a mark or any other record."""
    try:
        header, _ = decode_header(message)
    except DecodeError:
        return None  # The micro-batch stores this record as a dead letter, with the reason.
    if header.stream == MARKS or not header.function.startswith(_FUNCTION_PREFIX):
        return None
    return header.function.removeprefix(_FUNCTION_PREFIX)
