"""Move shards between partitions: reload the shard tables and append the markers that are due.

Guarantees: a marker is appended repeatedly until it shows up in the deduplication state. If the topic of the shard
tables was truncated, the missing tables are rewritten from memory. A bridge that started after the truncation
reconstructs them from the markers in the partitions.

Limits: that topic is checked once per TABLE_POLL_INTERVAL_S, and less often while no message arrives. The tables are
reloaded only if its end offset or last record has changed.
"""

import logging
from collections.abc import Callable

from edgewater import limits
from edgewater.errors import RetryError
from edgewater.protocol.shard_tables import ShardTable
from edgewater.protocol.topics import LOG_BATCHES, LOG_TABLES
from edgewater.protocol.wire import Kind, parse_message_header
from edgewater.system.crash_points import crash_point
from stream_jobs.kafka.client import LogChangedError, Producer
from stream_jobs.kafka.log_clients import ServiceLogClient

from .partition_state import AppendTicket
from .shard_moves import MARKER_BYTES_MAX, DedupStates, DueMarker, ShardMoveTracker, reconstruct_lost_tables

_log = logging.getLogger(__name__)

TABLE_POLL_INTERVAL_S = 1.0


class ShardMover:
    """Performs the I/O for the moves that `moves` tracks. `first_table` is None until the tables have been read."""

    def __init__(self, alarm: Callable[[str], None]) -> None:
        self.moves = ShardMoveTracker()
        self.first_table: ShardTable | None = None
        self.partition_count = 0
        self._alarm = alarm
        self._loaded_at: tuple[int, int] | None = None
        """The end offset of the shard-table topic and the checksum of its last record, as of the last reload."""
        self._reported_too_large: set[tuple[int, int]] = set()

    def has_same_end(self, client: ServiceLogClient) -> bool:
        """Return True if the tables' topic ends where it did at the last reload. This reads no record."""
        return self._loaded_at is not None and self._loaded_at[0] == client.end(LOG_TABLES, 0)

    def reload_tables(self, client: ServiceLogClient, producer: Producer) -> None:
        """Reload the shard tables and the partition count if the tables have changed. Raise the log client's errors."""
        end = _read_tables_end(client)
        if end == self._loaded_at:
            return

        tables = client.all_tables()
        cached = self.moves.tables
        was_truncated = len(tables) < len(cached) and tables == cached[: len(tables)]
        if was_truncated:
            self._rewrite_tables(cached[len(tables) :], "from this bridge's memory", client, producer)
            end = _read_tables_end(client)
            tables = client.all_tables()
        if not tables:
            raise RetryError(f"log topic {LOG_TABLES} has no table; reading it again")

        # Partitions are created before the table that refers to them.
        count = client.partition_count(LOG_BATCHES)
        if max(tables[-1].partitions) >= count:
            raise RetryError(f"shard table {len(tables)} names partitions that {LOG_BATCHES} does not have yet")

        self.first_table = tables[0]
        self.partition_count = count
        self._loaded_at = end
        self.moves.set_tables(tables)
        _log.info("shard table %d, %d partitions", len(tables), count)

    def repair_tables(self, dedups: DedupStates, client: ServiceLogClient, producer: Producer) -> None:
        """Rewrite shard tables that the deduplication states refer to but that the topic has lost.

        Raise RetryError if the states do not contain enough information to reconstruct them.
        """
        if reconstruct_lost_tables(self.moves.tables, dedups) == []:
            return

        # The markers may belong to a table that was written after the last reload.
        self._loaded_at = None
        self.reload_tables(client, producer)
        tables = reconstruct_lost_tables(self.moves.tables, dedups)
        if tables is None:
            raise RetryError(
                f"log topic {LOG_TABLES} ends with table {self.moves.number}, and markers of later tables are in the "
                "partitions: it was truncated while shards moved; start a bridge that knows the tables, or restore the "
                "topic from a backup"
            )
        if tables:
            self._rewrite_tables(tables, "from the markers in the partitions", client, producer)
            self.reload_tables(client, producer)

    def _rewrite_tables(
        self, tables: list[ShardTable], source: str, client: ServiceLogClient, producer: Producer
    ) -> None:
        self._alarm(
            f"log topic {LOG_TABLES} was truncated and lacks tables {tables[0].number} to {tables[-1].number}: "
            f"they are written again, {source}; see `edgewater shards status`"
        )
        for table in tables:
            if not client.write_table(table, producer):
                break  # Another process wrote a table with that number first, and the first one wins.

    def on_disconnect(self) -> None:
        """Force a reload of the tables, because the log may have changed by the time it is back."""
        self._loaded_at = None

    def append_due_markers(
        self, dedups: DedupStates, serves: Callable[[int], bool], append: Callable[[int, bytes, AppendTicket], None]
    ) -> None:
        """Call `append(partition, message, ticket)` for each due marker of a shard that this bridge serves."""
        for marker in self.moves.take_due_markers(dedups, serves):
            if marker.message:
                name = marker.kind.name
                crash_point(f"bridge.move.{name.lower()}.before")
                _log.info(
                    "shard %d, table %d: %s into partition %d", marker.shard, marker.number, name, marker.partition
                )
                append(marker.partition, marker.message, AppendTicket(parse_message_header(marker.message), 0))
            elif (marker.shard, marker.number) not in self._reported_too_large:
                self._reported_too_large.add((marker.shard, marker.number))
                self._alarm(describe_oversized_marker(marker))


def describe_oversized_marker(marker: DueMarker) -> str:
    """Return the error message for a marker that is too large to be written."""
    if marker.kind is Kind.OUT:
        return (
            f"shard {marker.shard} stays in partition {marker.partition}: moving it needs a marker of "
            f"{marker.in_bytes} bytes, at most {MARKER_BYTES_MAX} are allowed; move it back, and "
            "spread devices over more names"
        )
    return (
        f"shard {marker.shard} cannot move to partition {marker.partition}: its state grew to {marker.in_bytes} "
        f"bytes before the old one released it, and a record has at most {limits.LOG_RECORD_BYTES_MAX}; "
        "its devices keep their rows"
    )


def _read_tables_end(client: ServiceLogClient) -> tuple[int, int]:
    end = client.end(LOG_TABLES, 0)
    try:
        last = list(client.read(LOG_TABLES, 0, max(0, end - 1), end))
    except LogChangedError:
        last = []  # The record is gone, so the result differs from that of the last reload.
    return end, last[-1].crc32 if last else 0
