"""Simulate power loss on a disk. Synced data survives, and unsynced data may be missing, torn or corrupt.

    disk = PowerDisk(root)                      # all that is in root now counts as synced
    with watch_files(root, disk.hook): ...      # the product works on real files in root
    disk.cut(target, generator)                 # writes one possible state after a power loss to `target`

The model gives only the guarantees of POSIX on a journalling file system.

A file keeps the contents of its last fsync. Of later changes it may keep nothing, everything, any prefix or any set of
sectors. One changed bit may be flipped, and the length may be anywhere between the old and the new one. This also
applies to a file whose name was synced but whose contents never were.

A directory keeps the entries of its last fsync and any subset of later changes. A rename is atomic.

Limits: the synced contents of every file are held in memory, with one open descriptor each. This suits a few thousand
files of a few MiB. The product's own files are only read.
"""

import os
import random
import stat
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Self

from tests.support.faults.failing_files import Call

SECTOR = 512
_NOT_KEPT = "-shm"
"""The suffix of SQLite's shared memory file, which SQLite recreates."""
_BITS_FLIPPED = 0.25


def tear_write(synced: bytes, present: bytes, generator: random.Random) -> bytes:
    """Return one possible content of a file after a power loss, given its `synced` and its `present` bytes."""
    if synced == present:
        return synced
    how = generator.choice(("nothing", "all", "prefix", "sectors", "sectors"))
    if how == "nothing":
        return synced
    length = max(len(synced), len(present))
    old, new = synced.ljust(length, b"\0"), present.ljust(length, b"\0")
    sectors = [at for at in range(0, length, SECTOR) if old[at : at + SECTOR] != new[at : at + SECTOR]]
    result = bytearray(old)
    if how == "prefix":
        first = sectors[0] if sectors else len(synced)
        end = generator.randint(first, length)
        result[:end] = new[:end]
        if len(present) > len(synced):
            # The file ends where the append was interrupted.
            del result[max(end, len(synced)) :]
        elif end >= len(present):
            del result[len(present) :]
    else:
        if how == "sectors":
            sectors = [at for at in sectors if generator.random() < 0.5]
        for at in sectors:
            result[at : at + SECTOR] = new[at : at + SECTOR]
        shortest = min(len(synced), len(present)) if how == "sectors" else len(present)
        size = generator.choice((len(present), generator.randint(shortest, length))) if how == "sectors" else shortest
        del result[size:]
    changed = [at for at in sectors if at < len(result)]
    if changed and generator.random() < _BITS_FLIPPED:
        at = generator.choice(changed)
        spot = generator.randrange(at, min(at + SECTOR, len(result)))
        if spot >= len(old) or old[spot : spot + 1] != bytes(result[spot : spot + 1]):
            result[spot] ^= 1 << generator.randrange(8)
    return bytes(result)


class PowerDisk:
    """Tracks which data under a folder has been synced.

    Inodes are identified by number. Each tracked inode is kept open, so that its number cannot be reused.
    """

    def __init__(self, root: Path, ignore: Callable[[Call], bool] = lambda _: False) -> None:
        """`ignore` selects the syncs that the disk only pretends to perform."""
        self.root = root
        self.sites: dict[str, int] = {}
        """The number of syncs by calling function."""
        self.calls = 0
        self.before: Callable[[Call], None] = lambda _: None
        """Called before each call is carried out; may raise."""
        self._ignore = ignore
        self._contents: dict[int, bytes] = {}
        self._names: dict[int, dict[str, int]] = {}
        self._open: dict[int, int] = {}
        self._begin(root)

    def _begin(self, folder: Path) -> None:
        for entry in os.scandir(folder):
            if entry.is_dir(follow_symlinks=False):
                self._begin(Path(entry.path))
            elif not entry.is_symlink():
                self._sync_file(entry.path)
        self._sync_folder(str(folder))

    def sync_all(self) -> None:
        """Record a call of `os.sync`, which `watch_files` does not intercept."""
        if not self._ignore(Call("sync", str(self.root), "os.sync")):
            self._begin(self.root)

    def hook(self, call: Call) -> bool:
        """Record syncs and skip the real ones, which would only cost time. Pass this method to `watch_files`."""
        self.calls += 1
        self.before(call)
        if call.operation not in ("sync", "sync-folder"):
            return True
        site = f"{call.site} ({'folder' if call.operation == 'sync-folder' else 'file'})"
        self.sites[site] = self.sites.get(site, 0) + 1
        if not self._ignore(call):
            if call.operation == "sync":
                self._sync_file(call.path)
            else:
                self._sync_folder(call.path)
        # SQLite syncs a folder within its sync of a file; others need no real sync.
        return call.site.startswith("sqlite ")

    def _track(self, path: str) -> int:
        status = os.stat(path, follow_symlinks=False)
        if status.st_ino not in self._open:
            is_link = stat.S_ISLNK(status.st_mode)
            self._open[status.st_ino] = os.open(path, os.O_PATH | os.O_NOFOLLOW if is_link else os.O_RDONLY)
        return status.st_ino

    def _sync_file(self, path: str) -> None:
        with suppress(FileNotFoundError):  # The file has been deleted in the meantime.
            inode = self._track(path)
            self._contents[inode] = self._present(inode)

    def _sync_folder(self, path: str) -> None:
        with suppress(FileNotFoundError):
            names = {entry.name: self._track(entry.path) for entry in os.scandir(path)}
            self._names[self._track(path)] = {name: at for name, at in names.items() if not name.endswith(_NOT_KEPT)}

    def _present(self, inode: int) -> bytes:
        descriptor = self._open[inode]
        return os.pread(descriptor, os.fstat(descriptor).st_size, 0)

    def cut(self, target: Path, generator: random.Random) -> None:
        """Write to `target` one state that the disk could have if the power failed now."""
        self._build(self._track(str(self.root)), self.root, target, generator)

    def _build(self, inode: int, folder: Path | None, target: Path, generator: random.Random) -> None:
        target.mkdir(parents=True)
        synced = self._names.get(inode, {})
        present = {} if folder is None else {entry.name: self._track(entry.path) for entry in os.scandir(folder)}
        present = {name: at for name, at in present.items() if not name.endswith(_NOT_KEPT)}
        for name, at in self._choose_entries(synced, present, generator).items():
            if stat.S_ISDIR(os.fstat(self._open[at]).st_mode):
                self._build(at, folder / name if folder and present.get(name) == at else None, target / name, generator)
            elif stat.S_ISLNK(os.fstat(self._open[at]).st_mode):
                (target / name).symlink_to(os.readlink("", dir_fd=self._open[at]))
            else:
                content = tear_write(self._contents.get(at, b""), self._present(at), generator)
                (target / name).write_bytes(content)

    @staticmethod
    def _choose_entries(synced: dict[str, int], present: dict[str, int], generator: random.Random) -> dict[str, int]:
        """Choose the directory entries that survive a power loss.

        Unchanged entries always do. The others are taken from either the synced or the present state. All names of one
        file come from the same state, so a rename is atomic.
        """
        chosen = {name: at for name, at in synced.items() if present.get(name) == at}
        groups: dict[int, set[str]] = {}
        for name in synced.keys() | present.keys() - chosen.keys():
            if name in chosen:
                continue
            together = {name}
            for at in {synced.get(name), present.get(name)} - {None}:
                together |= groups.get(at, set())  # type: ignore[arg-type]
            for other in together:
                for at in {synced.get(other), present.get(other)} - {None}:
                    groups[at] = together  # type: ignore[index]
        # Keep no change, all changes, or a random subset.
        survival_chance = generator.choice((0.0, 1.0, 0.5, 0.5))
        for names in sorted({tuple(sorted(names)) for names in groups.values()}):
            source = present if generator.random() < survival_chance else synced
            chosen |= {name: source[name] for name in names if name in source}
        return chosen

    def close(self) -> None:
        """Release the tracked inodes."""
        for descriptor in self._open.values():
            os.close(descriptor)
        self._open.clear()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
