"""What the log knows beside its records, in SQLite: topics, their settings, where each partition starts, producer ids.

Two files. `catalog.sqlite` is written seldom and synced with each change (synchronous=FULL). `offsets.sqlite` holds the
committed offsets of consumer groups, in a write-ahead log that is not synced with each commit: at a power loss the last
commits may be missing, and their records are read again. What is forgotten with a topic is synced.

**Delivery**: a topic, a setting, a log start or a block of producer ids that was answered survives any crash. A deleted
topic's directories are listed as doomed in the same transaction, and removed on the next start if not before.
**Bounds**: topic names have at most 249 characters; how many partitions there are is checked by the store.
"""

from __future__ import annotations

import sqlite3
import uuid
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from edgewater.errors import StopError
from edgewater.system.crash_points import crash_point

__all__ = ["Catalog", "CommittedOffset", "Offsets", "TopicRow"]

_PRODUCER_ID_BLOCK = 1000
_VERSION = 2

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
    """One topic as the catalog has it; `log_starts` and `cleaned` by partition, 0 where absent."""

    name: str
    id: uuid.UUID
    partitions: int
    configs: dict[str, str]
    log_starts: dict[int, int]
    cleaned: dict[int, tuple[int, int]]
    """How far compaction is (an offset), and when the next tombstones may go (ms since 1970, 0: none wait)."""


@dataclass(frozen=True)
class CommittedOffset:
    """One group's commit for one partition."""

    topic: str
    partition: int
    offset: int
    leader_epoch: int = -1
    metadata: str = ""


def _open(path: Path, schema: str, *, journal: str, synchronous: str) -> sqlite3.Connection:
    try:
        connection = sqlite3.connect(path, isolation_level=None)
        connection.execute(f"PRAGMA journal_mode = {journal}")
        connection.execute(f"PRAGMA synchronous = {synchronous}")
        connection.execute("PRAGMA cache_size = -256")
        (version,) = connection.execute("PRAGMA user_version").fetchone()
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
        raise StopError(f"{path} cannot be opened: {error}; restore it or move the whole log directory aside") from None
    return connection


class _Database:
    """A connection, and why the last transaction on it was refused."""

    def __init__(self, path: Path, schema: str, *, journal: str, synchronous: str) -> None:
        self._connection = _open(path, schema, journal=journal, synchronous=synchronous)
        self._name = path.name
        self.refusal = ""
        """Empty once a transaction was taken again."""

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        """BEGIN IMMEDIATE ... COMMIT; where any of it fails (a full disk: at the COMMIT), nothing of it happened."""
        try:
            self._connection.execute("BEGIN IMMEDIATE")
            yield self._connection
            self._connection.execute("COMMIT")
        except BaseException as error:
            if self._connection.in_transaction:
                self._connection.execute("ROLLBACK")
            if isinstance(error, sqlite3.OperationalError):
                self.refusal = f"{self._name} takes no changes: {error}; free some space or check the disk"
            raise
        self.refusal = ""

    def close(self) -> None:
        """Close the file; a write-ahead log is merged in."""
        self._connection.close()


class Catalog(_Database):
    """`catalog.sqlite` in the log's directory; each method is one transaction, synced before it returns.

    Its journal stays (PERSIST) instead of being made for each transaction, so that records can be deleted, which is a
    transaction too, when the disk has no room for a journal.
    """

    def __init__(self, directory: Path) -> None:
        super().__init__(directory / "catalog.sqlite", _CATALOG, journal="PERSIST", synchronous="FULL")
        self.cluster_id = str(self._fact("cluster_id", uuid.uuid4().hex[:22]))
        self._next_producer_id = self._reserved = int(str(self._fact("next_producer_id", 1)))

    def _fact(self, name: str, default: object) -> object:
        with self._transaction() as connection:
            connection.execute("INSERT OR IGNORE INTO facts VALUES (?, ?)", (name, default))
            row: tuple[object] = connection.execute("SELECT value FROM facts WHERE name = ?", (name,)).fetchone()
        return row[0]

    def producer_id(self) -> int:
        """An id never given before: blocks are reserved ahead, and the rest of one is lost with the process."""
        if self._next_producer_id >= self._reserved:
            reserved = self._reserved + _PRODUCER_ID_BLOCK
            with self._transaction() as connection:
                connection.execute("UPDATE facts SET value = ? WHERE name = 'next_producer_id'", (reserved,))
            self._reserved = reserved
        given = self._next_producer_id
        self._next_producer_id += 1
        return given

    def topics(self) -> list[TopicRow]:
        """All topics, by name."""
        configs: dict[str, dict[str, str]] = {}
        starts: dict[str, dict[int, int]] = {}
        for topic, name, value in self._connection.execute("SELECT topic, name, value FROM configs"):
            configs.setdefault(topic, {})[name] = value
        for topic, partition, offset in self._connection.execute("SELECT topic, partition, offset FROM log_starts"):
            starts.setdefault(topic, {})[partition] = offset
        cleaned: dict[str, dict[int, tuple[int, int]]] = {}
        for topic, partition, *known in self._connection.execute("SELECT * FROM cleaned"):
            cleaned.setdefault(topic, {})[partition] = (known[0], known[1])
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

    def create_topic(self, name: str, partitions: int, configs: Mapping[str, str]) -> TopicRow:
        """A new topic with a new id."""
        row = TopicRow(name, uuid.uuid4(), partitions, dict(configs), {}, {})
        with self._transaction() as connection:
            connection.execute("INSERT INTO topics VALUES (?, ?, ?)", (name, row.id.bytes, partitions))
            connection.executemany("INSERT INTO configs VALUES (?, ?, ?)", [(name, *item) for item in configs.items()])
        return row

    def set_partitions(self, name: str, partitions: int) -> None:
        """Raise a topic's number of partitions."""
        with self._transaction() as connection:
            connection.execute("UPDATE topics SET partitions = ? WHERE name = ?", (partitions, name))

    def set_configs(self, name: str, configs: Mapping[str, str]) -> None:
        """Replace a topic's own settings."""
        with self._transaction() as connection:
            connection.execute("DELETE FROM configs WHERE topic = ?", (name,))
            connection.executemany("INSERT INTO configs VALUES (?, ?, ?)", [(name, *item) for item in configs.items()])

    def set_log_start(self, name: str, partition: int, offset: int) -> None:
        """Records of the partition below `offset` are gone."""
        with self._transaction() as connection:
            connection.execute("INSERT OR REPLACE INTO log_starts VALUES (?, ?, ?)", (name, partition, offset))

    def set_cleaned(self, name: str, partition: int, offset: int, horizon_ms: int) -> None:
        """Compaction has looked at everything below `offset`; its next tombstones may go at `horizon_ms` (0: none)."""
        with self._transaction() as connection:
            row = (name, partition, offset, horizon_ms)
            connection.execute("INSERT OR REPLACE INTO cleaned VALUES (?, ?, ?, ?)", row)

    def delete_topic(self, name: str, directories: Iterable[str]) -> None:
        """Forget a topic; its `directories` are doomed until `removed` says that they are gone."""
        with self._transaction() as connection:
            connection.execute("DELETE FROM configs WHERE topic = ?", (name,))
            connection.execute("DELETE FROM log_starts WHERE topic = ?", (name,))
            connection.execute("DELETE FROM cleaned WHERE topic = ?", (name,))
            connection.execute("DELETE FROM topics WHERE name = ?", (name,))
            connection.executemany(
                "INSERT OR IGNORE INTO doomed VALUES (?)", [(directory,) for directory in directories]
            )

    def doomed(self) -> list[str]:
        """Names of directories that are to be removed."""
        return [name for (name,) in self._connection.execute("SELECT directory FROM doomed")]

    def removed(self, directories: Iterable[str]) -> None:
        """These directories are gone."""
        with self._transaction() as connection:
            connection.executemany("DELETE FROM doomed WHERE directory = ?", [(name,) for name in directories])


class Offsets(_Database):
    """`offsets.sqlite`: the commits of consumer groups."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory / "offsets.sqlite", _OFFSETS, journal="WAL", synchronous="NORMAL")

    def commit(self, group: str, offsets: Iterable[CommittedOffset]) -> None:
        """Replace the group's offsets of these partitions, all or none."""
        rows = [(group, each.topic, each.partition, each.offset, each.leader_epoch, each.metadata) for each in offsets]
        with self._transaction() as connection:
            # Idle consumers commit the same again and again; an update that changes nothing writes nothing.
            connection.executemany(
                'INSERT INTO offsets VALUES (?, ?, ?, ?, ?, ?) ON CONFLICT ("group", topic, partition) DO UPDATE '
                "SET offset = excluded.offset, leader_epoch = excluded.leader_epoch, metadata = excluded.metadata",
                rows,
            )
            crash_point("log.offsets.before_commit")
        crash_point("log.offsets.after_commit")

    def committed(self, group: str) -> dict[tuple[str, int], CommittedOffset]:
        """Everything the group has committed, by topic and partition."""
        rows = self._connection.execute(
            'SELECT topic, partition, offset, leader_epoch, metadata FROM offsets WHERE "group" = ?', (group,)
        )
        return {(row[0], row[1]): CommittedOffset(*row) for row in rows}

    def groups(self) -> list[str]:
        """Names of the groups that have commits."""
        return [name for (name,) in self._connection.execute('SELECT DISTINCT "group" FROM offsets')]

    def delete(self, group: str, partitions: Iterable[tuple[str, int]]) -> None:
        """Forget the group's commits of these partitions, all or none."""
        rows = [(group, topic, number) for topic, number in partitions]
        with self._transaction() as connection:
            connection.executemany('DELETE FROM offsets WHERE "group" = ? AND topic = ? AND partition = ?', rows)

    def expire(self, idle: Iterable[str], more_s: int, kept_s: int) -> set[str]:
        """These groups, and no others, were idle for `more_s` more; those with `kept_s` are forgotten, and named."""
        with self._transaction() as connection:
            known: dict[str, int] = dict(connection.execute('SELECT "group", seconds FROM idle'))
            now = {name: known.get(name, 0) + more_s for name in idle}
            ended = {name for name, seconds in now.items() if seconds >= kept_s}
            connection.execute("DELETE FROM idle WHERE true")  # without WHERE an empty table is written, too
            connection.executemany("INSERT INTO idle VALUES (?, ?)", [(n, s) for n, s in now.items() if n not in ended])
            connection.executemany('DELETE FROM offsets WHERE "group" = ?', [(name,) for name in ended])
        return ended

    def delete_group(self, group: str) -> None:
        """Forget a group's commits."""
        self._connection.execute('DELETE FROM offsets WHERE "group" = ?', (group,))

    def delete_topic(self, topic: str) -> None:
        """Forget all groups' commits for a topic, synced: the next topic of this name must not get them back."""
        self._connection.execute("PRAGMA synchronous = FULL")
        try:
            self._connection.execute("DELETE FROM offsets WHERE topic = ?", (topic,))
        finally:
            self._connection.execute("PRAGMA synchronous = NORMAL")
