"""Keep the points of line protocol (`last_writes.py`) in the run directory from an orderly stop to the next start.

A stale point could hide a value that has changed back. So the start deletes the file, and backups omit it. Nor is it
used if readings were deleted meanwhile, or if a partner may have taken the writes.

Limits: after a kill, or if the file fails, the points are forgotten, and a line that is sent again is stored again.
"""

import hashlib
import logging
from pathlib import Path

import msgspec

from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_folders import sync_folder
from edgewater.system.files.file_versions import FileVersion, file_version
from stream_jobs.cluster.hosts import is_in_cluster
from stream_jobs.ingest.mappings.definition.rules import Mapping
from stream_jobs.ingest.mappings.deletion_mark import DELETION_MARK_FILE, read_deletion_mark
from stream_jobs.ingest.mappings.source import SourceContext

from .last_writes import LastWrites, SavedLines

_log = logging.getLogger(__name__)


class _Contents(msgspec.Struct):
    saved_us: int
    deletion_mark: bytes
    points: dict[str, list[SavedLines]]
    """By the digest of their mapping's definition, because an edited mapping may give other rows."""


class PointFile:
    """The file of one service, which must have a run directory. Creating the object reads and deletes the file."""

    def __init__(self, context: SourceContext) -> None:
        settings = context.settings
        self._clock = context.clock
        self._alert = context.alert
        self._run_dir = Path(settings.run_dir)
        self._path = self._run_dir / f"{settings.name}.last-writes"
        self._partner_path = self._run_dir / settings.partner_file_name
        self._mark_path = self._run_dir / DELETION_MARK_FILE
        self._mark_version: FileVersion = file_version(self._mark_path)
        self._restored: dict[str, LastWrites] = {}
        try:
            self._load()
        except (OSError, *DECODE_ERRORS) as error:
            self._alert(f"{self._path} cannot be read ({error}); a point that is sent again may be stored twice")

    def _load(self) -> None:
        try:
            data = self._path.read_bytes()
        except FileNotFoundError:
            return
        self._path.unlink()
        sync_folder(self._run_dir)

        contents: _Contents = msgspec.msgpack.decode(data, type=prepare_type(_Contents))
        if contents.deletion_mark != read_deletion_mark(self._run_dir):
            return
        stopped_s = max(0, self._clock.time_us() - contents.saved_us) / 1e6
        saved_at_s = self._clock.monotonic_s() - stopped_s
        self._restored = {digest: LastWrites.restore(lines, saved_at_s) for digest, lines in contents.points.items()}

    def take_points(self, mapping: Mapping) -> LastWrites | None:
        """Return the points that the previous process has saved for the mapping, but only once."""
        if not self._restored:
            return None
        points = self._restored.pop(_digest_definition(mapping), None)
        return None if is_in_cluster() or self._partner_path.exists() else points

    def poll_deletions(self) -> bool:
        """Return True if readings were deleted since the last call, so that all points must be forgotten."""
        version = file_version(self._mark_path)
        if version == self._mark_version:
            return False
        self._mark_version = version
        self._restored.clear()
        return True

    def save(self, points: list[tuple[Mapping, LastWrites]]) -> None:
        """Write these points, all of whose rows must be durable."""
        now_s = self._clock.monotonic_s()
        saved = {_digest_definition(mapping): memory.list_saved(now_s) for mapping, memory in points}
        try:
            mark = read_deletion_mark(self._run_dir)
            if any(saved.values()) and not self.poll_deletions():
                temporary = self._path.with_name(f".{self._path.name}.tmp")
                with open_replacement(self._path, Sync.FILE_AND_FOLDER, mode=0o600, temporary=temporary) as file:
                    file.write(msgspec.msgpack.encode(_Contents(self._clock.time_us(), mark, saved)))
        except OSError as error:
            _log.warning(
                "%s cannot be written (%s); a point that is sent again will be stored twice", self._path, error
            )


def _digest_definition(mapping: Mapping) -> str:
    return hashlib.sha256(ascii((mapping.name, mapping.definition)).encode()).hexdigest()
