"""Carries out the moves of shards between partitions: follows the shard tables and writes the markers that are due.

**Delivery**: a marker is written again until the dedup states show it. Tables that are missing because their topic was
truncated are written again: from memory, or by a bridge started since, from the markers in the partitions. **Bounds**:
tables are read again only when their topic ends at another offset or with another record; once in FOLLOW_INTERVAL_S.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from edgewater import limits
from edgewater.errors import RetryError
from edgewater.protocol.shard_tables import Table
from edgewater.protocol.topics import LOG_BATCHES, LOG_TABLES
from edgewater.protocol.wire import Kind, message_header
from edgewater.system.crash_points import crash_point
from stream_jobs.kafka_client import Producer

from .log_connections import Client
from .partition_state import Ticket
from .shard_moves import MARKER_BYTES_MAX, Dedups, Due, Moves, missing

__all__ = ["FOLLOW_INTERVAL_S", "Mover", "too_large"]

_log = logging.getLogger(__name__)

FOLLOW_INTERVAL_S = 1.0


class Mover:
    """`moves` is what is known; `first_table` is None before the tables were read."""

    def __init__(self, alarm: Callable[[str], None]) -> None:
        self.moves = Moves()
        self.first_table: Table | None = None
        self.partition_count = 0
        self._alarm = alarm
        self._read: tuple[int, int] | None = None
        """End offset of the tables' topic and checksum of its last record, when the tables were read."""
        self._too_large: set[tuple[int, int]] = set()

    def follow(self, client: Client, producer: Producer) -> None:
        """The tables and the partitions as they are now. Raises what the log client raises."""
        end = _end_of_tables(client)
        if end == self._read:
            return
        tables, known = client.all_tables(), self.moves.tables
        if len(tables) < len(known) and tables == known[: len(tables)]:
            self._write(known[len(tables) :], "as this bridge knows them", client, producer)
            end, tables = _end_of_tables(client), client.all_tables()
        if not tables:
            raise RetryError(f"log topic {LOG_TABLES} has no table; reading it again")
        # Partitions are made before the table that names them.
        count = client.partition_count(LOG_BATCHES)
        if max(tables[-1].partitions) >= count:
            raise RetryError(f"shard table {len(tables)} names partitions that {LOG_BATCHES} does not have yet")
        self.first_table, self.partition_count, self._read = tables[0], count, end
        self.moves.follow(tables)
        _log.info("shard table %d, %d partitions", len(tables), count)

    def fix(self, dedups: Dedups, client: Client, producer: Producer) -> None:
        """Write the tables that must have been there by the dedup states of all partitions. RetryError where these do
        not say enough."""
        if missing(self.moves.tables, dedups) == []:
            return
        self._read = None
        self.follow(client, producer)
        tables = missing(self.moves.tables, dedups)
        if tables is None:
            raise RetryError(
                f"log topic {LOG_TABLES} ends with table {self.moves.number}, and markers of later tables are in the "
                "partitions: it was truncated while shards moved; start a bridge that knows the tables, or restore the "
                "topic from a copy"
            )
        if tables:
            self._write(tables, "as markers in the partitions tell", client, producer)
            self.follow(client, producer)

    def _write(self, tables: list[Table], source: str, client: Client, producer: Producer) -> None:
        self._alarm(
            f"log topic {LOG_TABLES} was truncated and lacks tables {tables[0].number} to {tables[-1].number}: "
            f"they are written again, {source}; see `edgewater shards status`"
        )
        for table in tables:
            if not client.write_table(table, producer):
                break  # somebody else wrote that number, and that one counts

    def disconnected(self) -> None:
        """The log may come back as another: the tables are read again."""
        self._read = None

    def append_due(
        self, dedups: Dedups, serves: Callable[[int], bool], append: Callable[[int, bytes, Ticket], None]
    ) -> None:
        """Append (partition, message, ticket) for each marker that is due of a shard that this bridge serves."""
        for due in self.moves.due(dedups, serves):
            if due.message:
                name = due.kind.name
                crash_point(f"bridge.move.{name.lower()}.before")
                _log.info("shard %d, table %d: %s into partition %d", due.shard, due.number, name, due.partition)
                append(due.partition, due.message, Ticket(message_header(due.message), 0))
            elif (due.shard, due.number) not in self._too_large:
                self._too_large.add((due.shard, due.number))
                self._alarm(too_large(due))


def too_large(due: Due) -> str:
    """What to say where a marker cannot be written."""
    if due.kind is Kind.OUT:
        return (
            f"shard {due.shard} stays in partition {due.partition}: to move it takes a marker of {due.in_bytes} bytes, "
            f"at most {MARKER_BYTES_MAX} are allowed; move it back, and spread devices over more names"
        )
    return (
        f"shard {due.shard} does not come to partition {due.partition}: its state grew to {due.in_bytes} bytes before "
        f"the old one had given it up, a record has at most {limits.LOG_RECORD_BYTES_MAX}; its devices keep their rows"
    )


def _end_of_tables(client: Client) -> tuple[int, int]:
    start, end = client.offsets(LOG_TABLES, 0)
    last = 0
    for record in client.read(LOG_TABLES, 0, max(start, end - 1), end):
        last = record.crc32
    return end, last
