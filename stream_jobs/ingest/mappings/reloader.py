"""Watch the settings file and its schema files, and give the mappings to the running sources when one is saved.

Under `edgewater up`, their last good copies are read (see `edgewater/system/shared_files/last_good_files.py`).

Guarantees: a version that cannot be loaded or started leaves the last good one running, and is named in the status. A
new reader of a Kafka topic shows only in its thread whether it can start, so a version is on trial until it has.

Limits: a save is noticed within two polls. The sections in _RESTART_SECTIONS are read only at the start.
"""

import logging
import math
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

from edgewater.errors import EdgewaterError
from edgewater.settings.project import read_project_timezone
from edgewater.settings.toml_file import FILE_BYTES_MAX, TomlFile
from edgewater.status.ingest import MappingStatus
from edgewater.status.notices import Notice
from edgewater.system.error_messages import make_printable
from edgewater.system.files.file_versions import FileVersion, file_version
from edgewater.system.shared_files.last_good_files import locate, version_of
from edgewater.text.plurals import count_of
from stream_jobs.ingest.mappings.definition.config import parse_document
from stream_jobs.ingest.mappings.definition.mapping_files import list_schema_files
from stream_jobs.ingest.mappings.definition.rules import Mapping

from .source import SourceThread
from .sources import MappingSources

_log = logging.getLogger(__name__)

POLL_INTERVAL_S = 0.25
RETRY_S = 5.0
"""A rejected version is tried again this often, because the cause may be outside the file, such as a missing token."""
_RESTART_SECTIONS = ("mapping", "kafka_client")
_ERROR_CHARACTERS_MAX = 1000


class _Version(NamedTuple):
    digest: str
    mappings: Sequence[Mapping]
    document: TomlFile


def _read_versions(paths: Iterable[Path]) -> dict[Path, FileVersion]:
    return {path: file_version(locate(path), with_metadata=True) for path in paths}


class MappingReloader:
    """The versions of one settings file."""

    def __init__(self, path: Path) -> None:
        """Load the first version. Raise SettingsError if it is invalid."""
        self._path = path
        self._is_supervised = self.is_under_up
        self._stamp = self._get_stamp()
        self._schema_versions: dict[Path, FileVersion] = {}
        # `up` may restart this process after the last mapping was removed.
        self._first = self._good = self._load(self._read_digest(), allow_empty=self.is_under_up)
        self._trial: _Version | None = None
        self._threads_on_trial: list[SourceThread] = []
        self._must_restore = False
        self._rejected_digest = self._error = ""
        self._poll_at_s = 0.0
        self._load_at_s = math.inf

    @property
    def mappings(self) -> Sequence[Mapping]:
        """The mappings of the last good version."""
        return self._good.mappings

    @property
    def is_under_up(self) -> bool:
        return locate(self._path) != self._path

    @property
    def is_reloading(self) -> bool:
        """True if a saved version is waiting to be loaded, is on trial, or is being rolled back."""
        return self._load_at_s < math.inf or self._trial is not None or self._must_restore

    def tick(self, sources: MappingSources, now_s: float) -> None:
        """Apply the saved version if that is due. Handle the failure of a source, unless a version is on trial."""
        self._follow_trial()
        if self._must_restore:
            if not sources.is_draining:
                self._must_restore = False
                sources.set_mappings(self._good.mappings)
            return
        if self._trial is None:
            sources.handle_failures(is_supervised=self._is_supervised)

        if now_s < self._poll_at_s:
            return
        self._poll_at_s = now_s + POLL_INTERVAL_S
        if (stamp := self._get_stamp()) != self._stamp:
            self._stamp = stamp
            self._load_at_s = now_s  # An editor may still be writing, so the next poll reads it.
        elif (versions := _read_versions(self._schema_versions)) != self._schema_versions:
            self._schema_versions = versions
            self._load_at_s = now_s
        elif now_s >= self._load_at_s and not sources.is_draining:
            self._apply_saved_version(sources, now_s)

    def _get_stamp(self) -> FileVersion:
        return file_version(locate(self._path), with_metadata=True)

    def _read_digest(self) -> str:
        try:
            with locate(self._path).open("rb") as file:
                return version_of(file.read(FILE_BYTES_MAX + 1)).hex()
        except OSError:
            return ""  # `_load()` reports it.

    def _load(self, digest: str, *, allow_empty: bool) -> _Version:
        document = TomlFile.read(self._path)
        self._schema_versions = _read_versions(list_schema_files(document.tables, self._path.parent))
        mappings = parse_document(document, allow_empty=allow_empty, project_zone=read_project_timezone(self._path))
        return _Version(digest, mappings, document)

    def _apply_saved_version(self, sources: MappingSources, now_s: float) -> None:
        digest = self._read_digest()
        proven_threads = set(sources.list_threads()).difference(self._threads_on_trial)
        try:
            version = self._load(digest, allow_empty=True)
            if self._get_stamp() != self._stamp:
                return  # It was saved again while it was being read.
            sources.set_mappings(version.mappings)
        except EdgewaterError as error:
            self._load_at_s = now_s + RETRY_S
            self._reject(digest, error)
            return

        self._load_at_s = math.inf
        self._rejected_digest = self._error = ""
        self._trial = version
        # A mapping that was failing before says nothing about this version.
        proven_threads.update(sources.restarts.list_failing_threads())
        self._threads_on_trial = [thread for thread in sources.list_threads() if thread not in proven_threads]
        self._follow_trial()

    def _follow_trial(self) -> None:
        if self._trial is None:
            return

        # The states are read first, because a thread that fails sets `failure` before its state.
        is_starting = any(thread.is_starting for thread in self._threads_on_trial)
        failure = next((thread.failure for thread in self._threads_on_trial if thread.failure), None)
        if failure is not None:
            self._reject(self._trial.digest, failure)
            self._must_restore = True
        elif is_starting:
            return  # The trial continues.
        else:
            self._good = self._trial
            _log.info("%s was saved; running %s", self._path, count_of(len(self._good.mappings), "mapping"))
        self._trial = None
        self._threads_on_trial = []

    def _reject(self, digest: str, error: BaseException) -> None:
        reason = make_printable(str(error) or repr(error))[:_ERROR_CHARACTERS_MAX]
        is_known = (digest, reason) == (self._rejected_digest, self._error)
        self._rejected_digest = digest
        self._error = reason
        if not is_known:
            _log.error("the saved mappings cannot be loaded: %s; their last good version is in use", reason)

    def add_to_status(self, status: MappingStatus) -> None:
        """Say which version runs, and what of the saved one does not."""
        status.config_version = self._good.digest
        status.rejected_version = self._rejected_digest
        status.config_error = self._error

        first, latest = self._first.document.tables, self._good.document.tables
        changed = [f"[{name}]" for name in _RESTART_SECTIONS if first.get(name, {}) != latest.get(name, {})]
        if changed and not self.is_under_up:  # `up` reports all changes that need a restart.
            text = f"{self._path} changed: restart the mapping service to apply the changes to {', '.join(changed)}"
            status.notices = [*status.notices, Notice(level="warning", kind="file", name=str(self._path), text=text)]
