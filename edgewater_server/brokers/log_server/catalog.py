"""The log's metadata in SQLite: topics, their settings, log start offsets, producer ids and committed offsets.

`catalog.sqlite` is rarely written and is synced on every change (synchronous=FULL). `offsets.sqlite` holds the
committed offsets of consumer groups. It uses a write-ahead log that is not synced on every commit, so a power loss can
drop the latest commits, and consumers then read those records again. Deleting a topic's offsets is synced.

Guarantees: a topic, setting, log start offset or block of producer ids survives any crash once it has been
acknowledged. The transaction that deletes a topic also lists its directories in the table `doomed`, so they are removed
at the next start at the latest.

Limits: the store checks the length of topic names (249 characters) and the number of partitions.
"""

import sqlite3
import uuid
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from edgewater.errors import StopError
from edgewater.system.crash_points import crash_point

from .damage import format_repair_advice

_PRODUCER_ID_BLOCK = 1000
_VERSION = 2
_OFFSETS_PAGE_BYTES = 1024
"""Each commit appends a whole page to the write-ahead log. An existing file keeps the size that it has."""

_CATALOG = """
CREATE TABLE IF NOT EXISTS topics (
    name TEXT PRIMARY KEY, id BLOB NOT NULL UNIQUE, partitions INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS configs (
    topic TEXT NOT NULL, name TEXT NOT NULL, value TEXT NOT NULL, PRIMARY KEY (topic, name)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS log_starts (
    topic TEXT NOT NULL, partition INTEGER NOT NULL, offset INTEGER NOT NULL,
    PRIMARY KEY (topic, partition)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS cleaned (
    topic TEXT NOT NULL, partition INTEGER NOT NULL, offset INTEGER NOT NULL, horizon_ms INTEGER NOT NULL,
    PRIMARY KEY (topic, partition)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS doomed (directory TEXT PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS facts (name TEXT PRIMARY KEY, value) WITHOUT ROWID;
"""
_OFFSETS = """
CREATE TABLE IF NOT EXISTS offsets (
    "group" TEXT NOT NULL, topic TEXT NOT NULL, partition INTEGER NOT NULL, offset INTEGER NOT NULL,
    leader_epoch INTEGER NOT NULL, metadata TEXT NOT NULL, PRIMARY KEY ("group", topic, partition)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS idle ("group" TEXT PRIMARY KEY, seconds INTEGER NOT NULL) WITHOUT ROWID;
"""


@dataclass(frozen=True)
class TopicRow:
    """A topic as stored in the catalog. `log_starts` and `cleaned` are keyed by partition; a missing entry means 0."""

    name: str
    id: uuid.UUID
    partitions: int
    configs: dict[str, str]
    log_starts: dict[int, int]
    cleaned: dict[int, tuple[int, int]]
    """The offset that compaction has reached, and the next delete horizon (ms since the epoch; 0 if there is none)."""


@dataclass(frozen=True)
class CommittedOffset:
    """The offset that a consumer group has committed for one partition."""

    topic: str
    partition: int
    offset: int
    leader_epoch: int = -1
    metadata: str = ""


def _open_database(path: Path, schema: str, *, journal: str, synchronous: str, page_bytes: int) -> sqlite3.Connection:
    try:
        connection = sqlite3.connect(path, isolation_level=None)
        connection.execute(f"PRAGMA page_size = {page_bytes}")
        connection.execute(f"PRAGMA journal_mode = {journal}")
        connection.execute(f"PRAGMA synchronous = {synchronous}")
        connection.execute("PRAGMA cache_size = -256")  # A negative size is in KiB.

        (version,) = connection.execute("PRAGMA user_version").fetchone()
        (integrity,) = connection.execute("PRAGMA integrity_check(1)").fetchone()
        if integrity != "ok":
            raise StopError(f"{path} is damaged; {format_repair_advice(path.parent)}")
        if version not in (0, _VERSION):  # 0: a new file
            raise StopError(
                f"{path} has version {version}, this program knows {_VERSION}; use the program that wrote it"
            )

        connection.executescript(schema)
        if version != _VERSION:
            connection.execute(f"PRAGMA user_version = {_VERSION}")
    except sqlite3.OperationalError as error:
        raise StopError(f"{path} cannot be opened: {error}; free some space or check the disk, then start") from None
    except sqlite3.DatabaseError as error:
        raise StopError(f"{path} cannot be opened: {error}; {format_repair_advice(path.parent)}") from None
    return connection


def is_catalog_lost(directory: Path) -> bool:
    """Return True if the log has segments, but no catalog. A new catalog would hide their records."""
    path = directory / "catalog.sqlite"
    has_catalog = path.exists() and path.stat().st_size > 0
    return not has_catalog and any(directory.glob(f"*-*/{'[0-9]' * 20}.*"))


class _Database:
    """A SQLite connection that remembers why its last transaction failed."""

    def __init__(self, path: Path, schema: str, *, journal: str, synchronous: str, page_bytes: int = 4096) -> None:
        self._connection = _open_database(path, schema, journal=journal, synchronous=synchronous, page_bytes=page_bytes)
        self._name = path.name
        self.write_error = ""
        """The error message of the last failed transaction. A successful transaction clears it."""

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        """Run the block in an immediate transaction, and roll back on any error. A full disk fails at the COMMIT."""
        try:
            self._connection.execute("BEGIN IMMEDIATE")
            yield self._connection
            self._connection.execute("COMMIT")
        except BaseException as error:
            if self._connection.in_transaction:
                self._connection.execute("ROLLBACK")
            if isinstance(error, sqlite3.OperationalError):
                self.write_error = f"{self._name} cannot be written: {error}; free some space or check the disk"
            raise
        self.write_error = ""

    def close(self) -> None:
        """Close the database, which also checkpoints its write-ahead log if it has one."""
        self._connection.close()


class TopicCatalog(_Database):
    """The file `catalog.sqlite`. Each method is one transaction and is synced before it returns.

    The journal file is kept between transactions (journal_mode=PERSIST). Deleting records needs a transaction, and must
    work when the disk is too full to create a journal.
    """

    def __init__(self, directory: Path) -> None:
        if is_catalog_lost(directory):
            raise StopError(f"{directory / 'catalog.sqlite'} is missing or empty; {format_repair_advice(directory)}")
        super().__init__(directory / "catalog.sqlite", _CATALOG, journal="PERSIST", synchronous="FULL")
        self.cluster_id = str(self._get_or_create_fact("cluster_id", uuid.uuid4().hex[:22]))
        self._next_producer_id = self._reserved = int(str(self._get_or_create_fact("next_producer_id", 1)))

    def _get_or_create_fact(self, name: str, default: object) -> object:
        with self._transaction() as connection:
            connection.execute("INSERT OR IGNORE INTO facts VALUES (?, ?)", (name, default))
            row: tuple[object] = connection.execute("SELECT value FROM facts WHERE name = ?", (name,)).fetchone()
        return row[0]

    def allocate_producer_id(self) -> int:
        """Return a new producer id. Ids are reserved in blocks; a restart skips the unused rest of a block."""
        if self._next_producer_id >= self._reserved:
            reserved = self._reserved + _PRODUCER_ID_BLOCK
            with self._transaction() as connection:
                connection.execute("UPDATE facts SET value = ? WHERE name = 'next_producer_id'", (reserved,))
            self._reserved = reserved
        producer_id = self._next_producer_id
        self._next_producer_id += 1
        return producer_id

    def skip_producer_ids(self, first_unused: int) -> None:
        """Allocate no id below `first_unused`, because a lost catalog may have done so."""
        self._next_producer_id = self._reserved = first_unused
        self.allocate_producer_id()

    def load_topics(self) -> list[TopicRow]:
        """Return all topics, sorted by name."""
        configs: dict[str, dict[str, str]] = {}
        for topic, name, value in self._connection.execute("SELECT topic, name, value FROM configs"):
            configs.setdefault(topic, {})[name] = value

        starts: dict[str, dict[int, int]] = {}
        for topic, partition, offset in self._connection.execute("SELECT topic, partition, offset FROM log_starts"):
            starts.setdefault(topic, {})[partition] = offset

        cleaned: dict[str, dict[int, tuple[int, int]]] = {}
        for topic, partition, clean_offset, horizon_ms in self._connection.execute("SELECT * FROM cleaned"):
            cleaned.setdefault(topic, {})[partition] = (clean_offset, horizon_ms)

        rows = self._connection.execute("SELECT name, id, partitions FROM topics ORDER BY name")
        return [
            TopicRow(
                name,
                uuid.UUID(bytes=topic_id),
                partitions,
                configs.get(name, {}),
                starts.get(name, {}),
                cleaned.get(name, {}),
            )
            for name, topic_id, partitions in rows
        ]

    def create_topic(
        self, name: str, partitions: int, configs: Mapping[str, str], topic_id: uuid.UUID | None = None
    ) -> TopicRow:
        """Store a new topic, by default under a random id."""
        row = TopicRow(name, topic_id or uuid.uuid4(), partitions, dict(configs), {}, {})
        with self._transaction() as connection:
            connection.execute("INSERT INTO topics VALUES (?, ?, ?)", (name, row.id.bytes, partitions))
            connection.executemany("INSERT INTO configs VALUES (?, ?, ?)", [(name, *item) for item in configs.items()])
        return row

    def set_partitions(self, name: str, partitions: int) -> None:
        """Increase a topic's partition count."""
        with self._transaction() as connection:
            connection.execute("UPDATE topics SET partitions = ? WHERE name = ?", (partitions, name))

    def set_configs(self, name: str, configs: Mapping[str, str]) -> None:
        """Replace a topic's own settings."""
        with self._transaction() as connection:
            connection.execute("DELETE FROM configs WHERE topic = ?", (name,))
            connection.executemany("INSERT INTO configs VALUES (?, ?, ?)", [(name, *item) for item in configs.items()])

    def set_log_start(self, name: str, partition: int, offset: int) -> None:
        """Record that the partition's records below `offset` are deleted."""
        with self._transaction() as connection:
            connection.execute("INSERT OR REPLACE INTO log_starts VALUES (?, ?, ?)", (name, partition, offset))

    def set_cleaned(self, name: str, partition: int, offset: int, horizon_ms: int) -> None:
        """Record that compaction has reached `offset`, and the next delete horizon (0 if there is none)."""
        with self._transaction() as connection:
            row = (name, partition, offset, horizon_ms)
            connection.execute("INSERT OR REPLACE INTO cleaned VALUES (?, ?, ?, ?)", row)

    def delete_topic(self, name: str, directories: Iterable[str]) -> None:
        """Delete a topic, and list its `directories` for removal until `mark_removed()` is called."""
        with self._transaction() as connection:
            connection.execute("DELETE FROM configs WHERE topic = ?", (name,))
            connection.execute("DELETE FROM log_starts WHERE topic = ?", (name,))
            connection.execute("DELETE FROM cleaned WHERE topic = ?", (name,))
            connection.execute("DELETE FROM topics WHERE name = ?", (name,))
            connection.executemany(
                "INSERT OR IGNORE INTO doomed VALUES (?)", [(directory,) for directory in directories]
            )

    def list_pending_removals(self) -> list[str]:
        """Return the names of deleted topics' directories that still have to be removed."""
        return [name for (name,) in self._connection.execute("SELECT directory FROM doomed")]

    def mark_removed(self, directories: Iterable[str]) -> None:
        """Take `directories` off the list of pending removals."""
        with self._transaction() as connection:
            connection.executemany("DELETE FROM doomed WHERE directory = ?", [(name,) for name in directories])


class OffsetStore(_Database):
    """The file `offsets.sqlite`, which holds the committed offsets of consumer groups."""

    def __init__(self, directory: Path) -> None:
        super().__init__(
            directory / "offsets.sqlite", _OFFSETS, journal="WAL", synchronous="NORMAL", page_bytes=_OFFSETS_PAGE_BYTES
        )

    def commit(self, group: str, offsets: Iterable[CommittedOffset]) -> None:
        """Store the group's offsets for these partitions atomically."""
        rows = [
            (group, entry.topic, entry.partition, entry.offset, entry.leader_epoch, entry.metadata) for entry in offsets
        ]
        with self._transaction() as connection:
            # Idle consumers keep committing the same offsets. SQLite writes nothing for an update that changes nothing.
            connection.executemany(
                'INSERT INTO offsets VALUES (?, ?, ?, ?, ?, ?) ON CONFLICT ("group", topic, partition) DO UPDATE '
                "SET offset = excluded.offset, leader_epoch = excluded.leader_epoch, metadata = excluded.metadata",
                rows,
            )
            crash_point("log.offsets.before_commit")
        crash_point("log.offsets.after_commit")

    def load_committed(self, group: str) -> dict[tuple[str, int], CommittedOffset]:
        """Return the group's committed offsets, keyed by (topic, partition)."""
        rows = self._connection.execute(
            'SELECT topic, partition, offset, leader_epoch, metadata FROM offsets WHERE "group" = ?', (group,)
        )
        return {(row[0], row[1]): CommittedOffset(*row) for row in rows}

    def list_groups(self) -> list[str]:
        """Return the names of the groups that have committed offsets."""
        return [name for (name,) in self._connection.execute('SELECT DISTINCT "group" FROM offsets')]

    def delete(self, group: str, partitions: Iterable[tuple[str, int]]) -> None:
        """Delete the group's offsets for these partitions atomically."""
        rows = [(group, topic, number) for topic, number in partitions]
        with self._transaction() as connection:
            connection.executemany('DELETE FROM offsets WHERE "group" = ? AND topic = ? AND partition = ?', rows)

    def expire(self, idle: Iterable[str], elapsed_s: int, retention_s: int) -> set[str]:
        """Add `elapsed_s` to the idle time of the `idle` groups, and reset that of all others.

        Delete the offsets of groups that have been idle for `retention_s`, and return their names.
        """
        with self._transaction() as connection:
            previous_idle_s: dict[str, int] = dict(connection.execute('SELECT "group", seconds FROM idle'))
            idle_s = {name: previous_idle_s.get(name, 0) + elapsed_s for name in idle}
            expired = {name for name, seconds in idle_s.items() if seconds >= retention_s}
            # Without a WHERE clause, SQLite writes to disk even if the table is empty.
            connection.execute("DELETE FROM idle WHERE true")
            connection.executemany(
                "INSERT INTO idle VALUES (?, ?)", [(n, s) for n, s in idle_s.items() if n not in expired]
            )
            connection.executemany('DELETE FROM offsets WHERE "group" = ?', [(name,) for name in expired])
        return expired

    def delete_group(self, group: str) -> None:
        """Delete all offsets of a group."""
        self._connection.execute('DELETE FROM offsets WHERE "group" = ?', (group,))

    def delete_topic(self, topic: str) -> None:
        """Delete all groups' offsets for a topic. This is synced, so a new topic with the same name cannot inherit
        them.
        """
        self._connection.execute("PRAGMA synchronous = FULL")
        try:
            self._connection.execute("DELETE FROM offsets WHERE topic = ?", (topic,))
        finally:
            self._connection.execute("PRAGMA synchronous = NORMAL")
