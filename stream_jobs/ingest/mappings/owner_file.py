"""Keep the owners of presets' device names (`decoding/device_owners.py`) in a file of the run directory.

A second file has the verdicts on their clocks (`decoding/time_verdicts.py`), one in each line. New ones are appended,
because every sender of a Unix time gets one.

Only a mapping service writes its files. Previews, imports and replays read them, and backups copy them.

Guarantees: the service calls `save()` before it passes rows on, so a name or a verdict is synced before its first row
is stored. All the senders that are new in one flush share one write.

Limits: if the file cannot be read or written, that is reported, and the mappings go on. Without a run directory, the
names are given anew at each start.
"""

import os
import threading
from collections.abc import Callable
from pathlib import Path

import msgspec

from edgewater.errors import StopError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.settings.project import DATA_DIRECTORY
from edgewater.system.clock import Clock
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_folders import make_folder
from stream_jobs.ingest.mappings.decoding.device_owners import DeviceOwner, DeviceOwners
from stream_jobs.ingest.mappings.decoding.time_verdicts import TimeVerdict

OWNERS_SUFFIX = ".device-owners"
VERDICTS_SUFFIX = ".time-verdicts"


def find_run_dir(run_dir: str, config: Path) -> Path:
    """Return `[mapping] run_dir` if it is set, or else the run directory of the project of the settings file."""
    return Path(run_dir) if run_dir else config.parent / DATA_DIRECTORY / "run"


def read_owners(run_dir: Path) -> DeviceOwners:
    """Return the owners and verdicts that are saved in `run_dir`. Raise StopError if they cannot be read."""
    paths = sorted(run_dir.glob(f"*{OWNERS_SUFFIX}"))
    owners = DeviceOwners(owner for path in paths for owner in _read_file(path))
    for path in sorted(run_dir.glob(f"*{VERDICTS_SUFFIX}")):
        owners.verdicts.adopt(_read_verdicts(path))
    return owners


def _read_verdicts(path: Path) -> list[TimeVerdict]:
    try:
        complete_lines, _, _ = path.read_bytes().rpartition(b"\n")  # A crash may have cut the last line short.
        verdicts: list[TimeVerdict] = msgspec.json.Decoder(prepare_type(TimeVerdict)).decode_lines(complete_lines)
    except FileNotFoundError:
        return []
    except (OSError, *DECODE_ERRORS) as error:
        raise StopError(f"{path}, which says whose clock is right or wrong, cannot be read: {error}") from None
    return verdicts


def _read_file(path: Path) -> list[DeviceOwner]:
    try:
        owners: list[DeviceOwner] = msgspec.json.decode(path.read_bytes(), type=prepare_type(list[DeviceOwner]))
    except FileNotFoundError:
        return []
    except (OSError, *DECODE_ERRORS) as error:
        raise StopError(f"{path}, which says which sender has each device's name, cannot be read: {error}") from None
    return owners


class _VerdictFile:
    def __init__(self, path: Path, owners: DeviceOwners, alert: Callable[[str], None]) -> None:
        self._path = path
        self._verdicts = owners.verdicts
        self._alert = alert
        self._lock = threading.Lock()
        self._has_failed = False
        try:
            self._verdicts.adopt(_read_verdicts(path))
        except StopError as error:
            alert(f"{error}; the clocks are judged anew, so some late messages may be misdated")
        self._saved_version = self._verdicts.version

    def save(self) -> None:
        if self._verdicts.version == self._saved_version:
            return
        with self._lock:
            version = self._verdicts.version
            try:
                self._write(self._verdicts.take_additions())
            except OSError as error:
                if not self._has_failed:
                    self._alert(
                        f"{self._path} cannot be written ({error}); until it can, a restart may misdate late messages"
                    )
                self._has_failed = True
            else:
                self._saved_version = version
                self._has_failed = False

    def _write(self, additions: list[TimeVerdict] | None) -> None:
        encode = msgspec.json.Encoder().encode_lines
        if additions is None or self._has_failed or not self._path.exists():
            if not self._path.parent.is_dir():
                make_folder(self._path.parent)
            with open_replacement(self._path, Sync.FILE_AND_FOLDER) as file:
                file.write(encode(self._verdicts.list_verdicts()))
        elif additions:
            with self._path.open("ab") as log:
                log.write(encode(additions))
                log.flush()
                os.fsync(log.fileno())


class OwnerFile:
    """The `owners` of the service `name`. Any thread may save them."""

    def __init__(self, run_dir: str, name: str, alert: Callable[[str], None], clock: Clock) -> None:
        self._path = Path(run_dir, f"{name}{OWNERS_SUFFIX}") if run_dir else None
        self._alert = alert
        self._lock = threading.Lock()
        self._has_failed = False

        saved: list[DeviceOwner] = []
        try:
            saved = [] if self._path is None else _read_file(self._path)
        except StopError as error:
            alert(f"{error}; the names are given anew, so senders of the same name may swap their devices")
        self.owners = DeviceOwners(saved, alert, clock)
        self._saved_version = self.owners.version
        verdict_path = Path(run_dir, f"{name}{VERDICTS_SUFFIX}")
        self._verdict_file = _VerdictFile(verdict_path, self.owners, alert) if run_dir else None

    def save(self) -> None:
        """Write and sync the owners and the verdicts if they have changed."""
        if self._verdict_file is not None:
            self._verdict_file.save()
        if self._path is None or self.owners.version == self._saved_version:
            return
        with self._lock:
            version = self.owners.version
            try:
                if not self._path.parent.is_dir():
                    make_folder(self._path.parent)
                with open_replacement(self._path, Sync.FILE_AND_FOLDER) as file:
                    file.write(msgspec.json.encode(self.owners.list_owners()))
            except OSError as error:
                if not self._has_failed:
                    self._alert(
                        f"{self._path} cannot be written ({error}); until it can, new senders of the same name may "
                        "swap their devices at a restart"
                    )
                self._has_failed = True
            else:
                self._saved_version = version
                self._has_failed = False
