"""Keep what a repair removes in the folder `damaged` of the data folder. Only the user deletes it."""

import functools
import shutil
import tempfile
import time
from pathlib import Path

from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_folders import make_folder, sync_folder

_SQLITE_SUFFIXES = ("-wal", "-shm", "-journal")


class SetAsideFolder:
    """The private folder of one repair, which is created when it is first needed. Methods may raise OSError."""

    def __init__(self, directory: Path) -> None:
        self._parent = directory / "damaged"

    @functools.cached_property
    def path(self) -> Path:
        make_folder(self._parent)
        path = tempfile.mkdtemp(prefix=time.strftime("%Y%m%dT%H%M%SZ-", time.gmtime()), dir=self._parent)
        sync_folder(self._parent)
        return Path(path)

    def write(self, name: str, content: bytes) -> None:
        with open_replacement(self.path / name, Sync.FILE_AND_FOLDER, mode=0o600) as file:
            file.write(content)

    def move(self, path: Path) -> None:
        """Move a file or folder here if it exists. A database's journals go first, since they would spoil a new one."""
        for suffix in (*_SQLITE_SUFFIXES, ""):
            source = path.with_name(path.name + suffix)
            if source.exists():
                # The ending keeps backups from treating the file as a database that must be intact.
                name = "-".join(part for part in source.parts[-3:] if part != source.anchor)
                shutil.move(source, self.path / f"{name}.damaged")
        sync_folder(self.path)
        sync_folder(path.parent)
