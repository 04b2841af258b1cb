"""Repair the files and the embedded log of a stopped stack, from a backup where one is given."""

import os
import shutil
from collections import defaultdict
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from edgewater.errors import StopError
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_copies import compute_checksum
from edgewater_server.brokers.log_server.catalog import TopicCatalog, is_catalog_lost
from edgewater_server.brokers.log_server.store import lock_directory
from edgewater_server.fleet.controller import store as controller_store
from edgewater_server.stack_files.damage.file_checks import MISSING, DamagedFile, FileChecks
from edgewater_server.stack_files.damage.file_kinds import AGENT_SPOOLS, Response, is_sound_database
from edgewater_server.stack_files.damage.set_aside import SetAsideFolder
from edgewater_server.stack_files.manifest import read_manifest
from lake.commits import open_commits

from .log_catalog import CATALOG, read_copied_topics, rebuild_catalog
from .message_log import LakePositions, LogRepair


class FolderRepair:
    """One repair of the data folder `directory`, which the caller has locked."""

    def __init__(
        self, directory: Path, lake: str, backup: Path | None, report: Callable[[str], None], *, is_confirmed: bool
    ) -> None:
        """Raise StopError if `backup` is not a backup of this stack."""
        self._directory = directory
        self._backup = backup
        self._manifest = None if backup is None else read_manifest(backup)
        self._report = report
        self._is_confirmed = is_confirmed
        self._aside = SetAsideFolder(directory)
        self._positions: LakePositions | None = None
        try:
            lake_id, self._positions = _read_lake(lake)
        except StopError as error:
            report(f"the lake cannot be read: {error}")
        else:
            if self._manifest is not None and self._manifest.lake_id not in ("", lake_id):
                raise StopError(f"{backup} is a backup of another lake than {lake}; name one of this stack")

    def run(self, log: Path) -> bool:
        """Return True if damage remains, because giving something up was not confirmed."""
        if not log.is_dir():
            return self._repair_files()

        lock = lock_directory(log)
        try:
            has_damaged_files = self._repair_files()
            return self._repair_log(log) or has_damaged_files
        finally:
            os.close(lock)

    def _repair_files(self) -> bool:
        checks = FileChecks(self._directory)
        has_damage = False
        for damaged in checks.find_damage(is_thorough=True):
            self._report(str(damaged))
            if damaged.kind.response in (Response.RECREATE, Response.REISSUE):
                self._report(f"  at the next start, {damaged.kind.loss}")
            elif self._repair_file(damaged):
                checks.forget(damaged.path)
                checks.save()
            else:
                has_damage = True

        if has_damage:
            checks.save()  # After a kill of the stack, only this lets a later check see that a database was replaced.
        return has_damage

    def _repair_file(self, damaged: DamagedFile) -> bool:
        path, kind, problem = damaged
        if path.name == CATALOG:
            self._aside.move(path)
            return True

        if copy := self._find_copy(str(path.relative_to(self._directory))):
            if path.name == controller_store.DATABASE:
                controller_store.mark_restored(path.parent)
            with (
                copy.open("rb") as source,
                open_replacement(
                    path, Sync.FILE_AND_FOLDER, mode=0o600, before_rename=lambda _: self._aside.move(path)
                ) as target,
            ):
                shutil.copyfileobj(source, target)
            self._report("  restored from the backup; repeat later changes, such as revocations and new passwords")
            return True

        self._report(f"  without it, {kind.loss}")
        is_recreated = problem == MISSING and path.exists() and path.stat().st_size > 0
        if self._is_confirmed and not is_recreated:
            self._aside.move(path)
            if kind.pattern == AGENT_SPOOLS:
                # The user has accepted the loss. An agent reports it for a day if this file shows an earlier spool.
                path.with_name("spool.lock").unlink(missing_ok=True)
            self._report(f"  what was left of it is in {self._aside.path}")
        return self._is_confirmed

    def _find_copy(self, name: str) -> Path | None:
        """Return the backup's copy of a file, if there is one. Raise StopError if it is damaged too."""
        if self._backup is None or self._manifest is None:
            return None
        copy = self._backup / name
        entry = self._manifest.files.get(name)  # The first format of backups lists no files.
        if entry is not None and (not copy.is_file() or compute_checksum(copy) != entry.checksum):
            raise StopError(f"{copy} is damaged too; use another backup")
        return copy if copy.is_file() else None

    def _repair_log(self, log: Path) -> bool:
        copied_catalog = self._find_copy(f"log/{CATALOG}")
        copied_topics = read_copied_topics(copied_catalog) if copied_catalog else {}
        if is_catalog_lost(log) or not is_sound_database(log / CATALOG):
            self._aside.move(log / CATALOG)
            unknown_topics = rebuild_catalog(log, copied_topics, self._find_batches_id())
            self._report(f"built {log / CATALOG} again from the log's folders")
            for topic in unknown_topics:
                self._report(f"  the topic {topic} has the default settings now; set its own again")

        with closing(TopicCatalog(log)) as catalog:
            topics = catalog.load_topics()
        repair = LogRepair(log, topics, self._positions, self._aside, self._report)
        if copied_catalog is not None:
            repair.use_backup(copied_catalog.parent, copied_topics)
        return repair.run(is_confirmed=self._is_confirmed)

    def _find_batches_id(self) -> str:
        """Return the topic id in the lake's newest position, or "" if there is none."""
        positions = [position for of_partition in (self._positions or {}).values() for position in of_partition]
        return max(positions, key=lambda position: position.transaction).topic_id if positions else ""


def _read_lake(location: str) -> tuple[str, LakePositions]:
    """Return the lake's id and its positions in the log."""
    positions = defaultdict(list)
    with open_commits(location) as commits:
        for job, partition in commits.list_positions():
            position = commits.read_position(job, partition)
            if position.topic_id and position.state:
                positions[partition].append(position)
        return commits.lake_id, positions
