"""Remember what `up` ran in a data folder, so that the next start notices a missing lake, job or function.

Running less is often intended, so it is only a warning, which lasts for one run. A missing lake is refused.
The record is in `run/`, which no backup has, so a restored folder starts with the lake that it was given.
`restore` writes one that marks the folder as a working site's, until `up` has run there.
"""

import contextlib
import json
import os
from collections.abc import Collection, Iterable
from pathlib import Path

import msgspec

from edgewater.errors import StopError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.status.decoding import load_status
from edgewater.status.notices import Notice
from edgewater.status.services import UpStatus
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.text.escaping import escape_text
from edgewater_server.stack_files.data_folder import BEFORE_MIGRATION
from lake.stores.location import LAKE_SUBFOLDER
from lake.stores.object_store_url import is_url

from .up_options import name_job_workers

_RECORD_FILE = "run/last-run"
_FUNCTIONS = "its functions"
_PARTS_BY_SERVICE = {"mapping": "its mappings", "alarms": "its alarms", "ca": "access for other machines (--host)"}


class _Record(msgspec.Struct, frozen=True):
    """`lake` is empty until there is one. A lake inside the data folder has a relative path, so the folder can move."""

    lake: str = ""
    parts: tuple[str, ...] = ()
    is_restored: bool = False


def list_parts(services: Collection[str], function_files: Iterable[Path] = ()) -> tuple[str, ...]:
    """Return the optional parts of a stack with these services, in words."""
    parts = {f"function file {escape_text(file.name)}" for file in function_files}
    for name in services:
        if name in _PARTS_BY_SERVICE:
            parts.add(_PARTS_BY_SERVICE[name])
        elif name.startswith("agent-"):
            parts.add(_FUNCTIONS)
        elif name.startswith("worker-") and "+" not in name:  # A job's further processes end in +2 and so on.
            parts.add(f"job file {name.removeprefix('worker-')}")

    if "worker" in services and "log" not in services:
        parts.add("your Kafka ([kafka_client])")
    return tuple(sorted(parts))


class LastRun:
    """The previous run in a data folder. Read it before a stack removes that run's status files."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._saved = _read_record(directory)
        self._previous = self._saved or _infer_record(directory)
        self._missing = set(self._previous.parts)
        self.notices: list[Notice] = []

    @property
    def lake(self) -> str:
        """The URL or absolute path of that run's lake, or an empty string if it had none."""
        lake = self._previous.lake
        if not lake or is_url(lake):
            return lake
        return str((self._directory / lake).absolute())

    @property
    def has_worked(self) -> bool:
        """Whether the site has run before, in this folder or in the one that it was restored from."""
        return bool(self._previous.lake) or self._previous.is_restored

    def list_kinds(self, file: Path) -> set[str]:
        """Return whether that run had a "function" or a "job" file of this name, or both."""
        parts_by_kind = {"function": list_parts((), [file]), "job": list_parts(name_job_workers((file,)))}
        return {kind for kind, (part,) in parts_by_kind.items() if part in self._previous.parts}

    def refuse_new_lake(self, location: str) -> None:
        """Raise StopError if there was a lake. Call this if `location`, which the settings name, has none."""
        if not self.lake:
            return

        if _normalize(location, self._directory) == self._previous.lake:
            problem = f"the lake of the last run, {self.lake}, is gone; check its disk or bucket"
        else:
            problem = f"there is no lake at {location}, and the last run used {self.lake}; name that in [worker] lake"
        raise StopError(f"{problem}, or restore a backup; to begin with empty tables, start once with --new-lake")

    def keep(self, moved_lake: str = "") -> None:
        """Keep the previous run for the next start, with the new place of its lake if that has moved."""
        lake = _normalize(moved_lake, self._directory) if moved_lake else self._previous.lake
        self._save(msgspec.structs.replace(self._previous, lake=lake))

    def mark_restored(self, moved_lake: str = "") -> None:
        """Record that the folder comes from a backup, with the place of its lake if that is elsewhere."""
        self._previous = _Record(is_restored=True)
        self.keep(moved_lake)

    def update(self, lake: str, parts: tuple[str, ...]) -> None:
        """Record what runs now, and update `notices`. A part that the user removes while `up` runs is not missed."""
        record = _Record(_normalize(lake, self._directory), parts)
        self._save(record)

        self._missing -= set(parts)
        changes = {}
        if self._missing:
            changes["parts"] = (
                f"`up` runs less than last time, without {', '.join(sorted(self._missing))}; check its command line "
                "and settings, and that [project] lists your files"
            )
        if self._previous.lake not in ("", record.lake):
            changes["lake"] = f"`up` uses the lake {lake}, but the last run used {self.lake}; check [worker] lake"

        ending = "If that is intended, the next start ends this warning"
        self.notices = [
            Notice(level="warning", kind="startup", name=name, text=f"{text}. {ending}")
            for name, text in changes.items()
        ]

    def _save(self, record: _Record) -> None:
        if record == self._saved:
            return

        # A stack must run on a full disk too. The next call tries again.
        with contextlib.suppress(OSError):
            with open_replacement(self._directory / _RECORD_FILE, Sync.FILE_AND_FOLDER) as file:
                file.write(json.dumps(msgspec.structs.asdict(record)).encode())  # A path need not be valid UTF-8.
            self._saved = record


def _normalize(lake: str, directory: Path) -> str:
    if is_url(lake):
        return lake.rstrip("/")
    return os.path.abspath(lake).removeprefix(os.path.abspath(directory) + os.sep)


def _read_record(directory: Path) -> _Record | None:
    try:
        return msgspec.convert(json.loads((directory / _RECORD_FILE).read_bytes()), type=prepare_type(_Record))
    except (OSError, ValueError, *DECODE_ERRORS):
        return None


def _infer_record(directory: Path) -> _Record:
    """Return what the last status of `up` shows. Releases before 0.5 kept no record, and it may be damaged."""
    try:
        status = load_status(directory / "run", "up", UpStatus)
    except OSError:
        status = None  # The stack reports a folder that it cannot use.
    if status is None or not status.lake:
        return _Record()

    services = [service["name"] for service in status.services]
    has_run = "worker" in services and not status.failure
    has_migrated = (directory / BEFORE_MIGRATION / LAKE_SUBFOLDER).exists()
    # A first start that has failed names a lake too, which it may not have created.
    lake = _normalize(status.lake, Path(status.directory or directory)) if has_run or has_migrated else ""
    return _Record(lake, list_parts(services))
