"""Run the commands of a remote lake, and encode their results as Arrow (see `lake/query/remote_messages.py`).

Limits: queries and scans have the time and the memory of the console's own queries, or less if the client asks for it.
"""

import io
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from threading import Event

import pyarrow as pa

from edgewater.errors import EdgewaterError, LimitError
from edgewater.system.time_zones import check_timezone
from edgewater_server.console import network_sql
from lake.commits import Commits
from lake.handle import Lake
from lake.planner.expiry_notes import add_note, explain_expired
from lake.planner.scans import describe_table, explain_expired_scan
from lake.project_zone import find_timezone
from lake.query import remote_messages as messages
from lake.query.confined.client import check_tree_size
from lake.query.engine import ResultStream
from lake.query.limits import QueryLimits
from lake.query.parameters import decode_parameters
from lake.query.result import BatchStream
from lake.snapshot import unwrap_snapshot
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.snapshot_files import NO_VERSION

from . import query_api
from .kept_snapshots import KeptSnapshots

BATCH_ROWS = 32_768
_FIXED_LIMIT = "only on the server itself, because the console's limit is fixed"
_SNAPSHOT_SCHEMA = pa.schema(
    {"id": pa.string(), "transaction": pa.int64(), "versions": pa.map_(pa.string(), pa.int64())}
)


def run_command(
    command: messages.Command, commits: Commits, snapshots: KeptSnapshots, user: str, limits: QueryLimits
) -> AbstractContextManager[BatchStream]:
    """Return a context in which the command's result can be read."""
    if isinstance(command, messages.Open):
        return _provide(pa.table({"lake_id": [commits.lake_id], "timezone": [find_timezone(commits)]}))

    lake = Lake(commits)
    if isinstance(command, messages.TakeSnapshot):
        snapshots.release(command.release)
        snapshot = unwrap_snapshot(lake.snapshot(command.at))
        snapshot_id = snapshots.keep(snapshot, user, time.monotonic(), min(command.keep_s, messages.SNAPSHOT_KEPT_S))
        versions = dict.fromkeys(snapshot.tables, NO_VERSION) | snapshot.versions  # They also list the tables.
        columns = [[snapshot_id], [snapshot.transaction], [[*versions.items()]]]
        return _provide(pa.table(columns, schema=_SNAPSHOT_SCHEMA))
    if command.snapshot is None:
        snapshot = unwrap_snapshot(lake.snapshot())
    else:
        snapshot = snapshots.get(command.snapshot, time.monotonic())
    if isinstance(command, messages.Query):
        return _start_query(snapshot, command, limits)
    if isinstance(command, messages.CountRows):
        return _provide(pa.table({"rows": [snapshot.rows(command.table)]}))
    table = snapshot.table(command.table)
    if isinstance(command, messages.DescribeTable):
        return _provide(describe_table(snapshot, table.name, limits).empty_table())
    scan = snapshot.plan_scan(table.name, command.columns, command.device, command.start, command.end, limits)
    note = explain_expired_scan(snapshot.with_timezone(limits.timezone), table.name, command.start or command.end)
    return add_note(scan.stream(BATCH_ROWS), note)


def _start_query(
    snapshot: InternalSnapshot, command: messages.Query, limits: QueryLimits
) -> AbstractContextManager[BatchStream]:
    if len(command.sql) > query_api.SQL_CHARACTERS_MAX:
        advice = "pass long lists as parameters"
        raise LimitError("the query's length", len(command.sql), query_api.SQL_CHARACTERS_MAX, advice)
    parameters = decode_parameters(command.parameters)
    check_tree_size(command.sql, limits)

    if not command.schema_only:
        note = explain_expired(snapshot, command.sql, parameters, limits)
        return add_note(snapshot.plan_query(command.sql, parameters, limits).stream(BATCH_ROWS), note)
    schema = snapshot.with_timezone(limits.timezone).describe(
        command.sql,
        parameters,
        timeout_s=limits.timeout_s,
        memory_bytes=limits.memory_bytes,
        cancel=limits.cancel,
        is_confined=True,
    )
    return nullcontext(pa.RecordBatchReader.from_batches(schema, []))


def choose_limits(command: messages.Command, cancel: Event) -> QueryLimits:
    """Return the console's limits, lowered to those of the command."""
    timezone = check_timezone(command.timezone) if isinstance(command, messages.Query | messages.Scan) else "UTC"
    limits = QueryLimits(
        network_sql.TIMEOUT_S,
        network_sql.MEMORY_BYTES,
        timeout_option=_FIXED_LIMIT,
        memory_option=_FIXED_LIMIT,
        cancel=cancel,
        timezone=timezone,
        is_confined=True,
    )
    if not isinstance(command, messages.Query):
        return limits
    if command.timeout_s is not None and command.timeout_s < network_sql.TIMEOUT_S:
        limits = replace(limits, timeout_s=command.timeout_s, timeout_option="")
    if command.memory_bytes is not None and command.memory_bytes < network_sql.MEMORY_BYTES:
        limits = replace(limits, memory_bytes=command.memory_bytes, memory_option="")
    return limits


def _provide(table: pa.Table) -> AbstractContextManager[BatchStream]:
    return nullcontext(table.to_reader())


def encode_stream(result: BatchStream) -> Iterator[bytes]:
    """Yield the result as a compressed Arrow stream, whose last batch says whether the result is complete."""
    output = io.BytesIO()
    outcome = b""
    # Arrow's own threads would compete with the query's, and hold on to memory.
    options = pa.ipc.IpcWriteOptions(compression="zstd", use_threads=False)
    empty = pa.record_batch([pa.nulls(0, field.type) for field in result.schema], schema=result.schema)
    with pa.ipc.new_stream(output, result.schema, options=options) as writer:
        if isinstance(result, ResultStream) and result.note:
            writer.write_batch(empty, custom_metadata={messages.NOTE_KEY: result.note})
        try:
            for batch in result:
                writer.write_batch(batch)
                yield output.getvalue()
                output.seek(0)
                output.truncate()
        except EdgewaterError as error:
            outcome = messages.encode_error(error)
        writer.write_batch(empty, custom_metadata={messages.END_KEY: outcome})
    yield output.getvalue()
