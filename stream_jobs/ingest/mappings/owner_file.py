"""Keep the owners of presets' device names (`decoding/device_owners.py`) in a file of the run directory.

Only a mapping service writes its file. Previews, imports and replays read it, and backups copy it.

Guarantees: the service calls `save()` before it passes rows on, so a name is synced before its first row is stored. All
the senders that are new in one flush share one write.

Limits: if the file cannot be read or written, that is reported, and the mappings go on. Without a run directory, the
names are given anew at each start.
"""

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

OWNERS_SUFFIX = ".device-owners"


def find_run_dir(run_dir: str, config: Path) -> Path:
    """Return `[mapping] run_dir` if it is set, or else the run directory of the project of the settings file."""
    return Path(run_dir) if run_dir else config.parent / DATA_DIRECTORY / "run"


def read_owners(run_dir: Path) -> DeviceOwners:
    """Return the owners that the services of `run_dir` have saved. Raise StopError if they cannot be read."""
    paths = sorted(run_dir.glob(f"*{OWNERS_SUFFIX}"))
    return DeviceOwners(owner for path in paths for owner in _read_file(path))


def _read_file(path: Path) -> list[DeviceOwner]:
    try:
        owners: list[DeviceOwner] = msgspec.json.decode(path.read_bytes(), type=prepare_type(list[DeviceOwner]))
    except FileNotFoundError:
        return []
    except (OSError, *DECODE_ERRORS) as error:
        raise StopError(f"{path}, which says which sender has each device's name, cannot be read: {error}") from None
    return owners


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

    def save(self) -> None:
        """Write and sync the owners if they have changed."""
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
