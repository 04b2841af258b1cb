"""Turn the state that b4a9e3b and earlier releases kept for each key into that key's first checkpoint.

Those releases did not record what retention has deleted. Where it may have deleted rows, the checkpoint is the key's
horizon: it is never undone, because the rows before it could not be replayed.
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Any

import msgspec
import pyarrow as pa

from edgewater.protocol.time_units import datetime_to_us
from lake.derived.horizons import find_keep_from, find_lost_horizon, read_retentions
from lake.derived.slicing import find_uncommitted_region
from lake.query.engine import QueryLimits
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import SLOTS, Progress, Retention
from lake.tables.sql_quoting import quote_identifier
from lake.tables.staging import PositionUpdate
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL, EVERYTHING, Span, merge_spans
from stream_jobs.jobs.job import Job
from stream_jobs.jobs.state_store import StateEntries

from .history import HASH_MODULUS, Checkpoint
from .local_runner import describe_job
from .results import list_result_keys
from .row_labels import HASH, KEY, TIME
from .state_entries import StateTable, encode_history
from .step_input import StepInput, create_history


def adopt_steps(
    snapshot: InternalSnapshot,
    job_id: str,
    job: Job,
    old: Mapping[tuple[str, str], StateEntries],
    retention_s: Mapping[str, int],
) -> tuple[pa.Table | None, list[PositionUpdate]]:
    """Return the rows to append to `job_memory`, and the progress of the steps that have state.

    `old` has the job's entries by (step name, kind). Raise RejectError if a step's input cannot be read.
    """
    rows = []
    links = []
    for step in describe_job(job).steps:
        if (step.name, "seq") not in old:
            continue  # The earlier release has not run this step.
        source = StepInput(snapshot, step, QueryLimits())
        if source.plan.missing:
            continue

        retentions = read_retentions(snapshot.progress, source.plan.tables, retention_s)
        entries, progress = _adopt_step(source, old.get((step.name, "key"), {}), old[step.name, "seq"], retentions)
        if entries:
            rows.append(StateTable(job_id, step.id).build_rows(snapshot, entries))
        links += [snapshot.progress.update_progress(step.id, progress, slot) for slot in range(SLOTS)]
    return pa.concat_tables(rows) if rows else None, links


def _adopt_step(
    source: StepInput, states: StateEntries, marks: StateEntries, retentions: Mapping[str, Retention]
) -> tuple[StateEntries, Progress | None]:
    checkpoints = _convert_states(source, states)
    oldest, unread = _count_read_rows(source, checkpoints, marks)
    has_lost_rows = (
        bool(retentions)
        or any(not checkpoint.count for checkpoint in checkpoints.values())
        or bool(list_result_keys(source, Span(BEFORE_ALL, oldest)))
    )
    horizon = max(find_lost_horizon(source.plan, retentions), BEFORE_ALL + has_lost_rows)

    if list_result_keys(source, EVERYTHING[0]) - checkpoints.keys():
        # Results have overridden their key, so they cannot be replaced key by key. Recompute them, or freeze them.
        if not has_lost_rows:
            return {}, None
        horizon = max([horizon, *(checkpoint.last + 1 for checkpoint in checkpoints.values())])

    entries: StateEntries = {}
    for key, checkpoint in checkpoints.items():
        history = create_history(source.step, key)
        history.checkpoints = [checkpoint]
        encode_history(key, history, entries)

    uncommitted = source.slicer.find_affected(lambda table: find_uncommitted_region(source.snapshot, table))
    return entries, Progress(
        definition=source.definition,
        processed=source.snapshot.transaction,
        provisional=merge_spans((*uncommitted, Span(unread, AFTER_ALL))),
        horizon=horizon,
        keep_from=find_keep_from(source.plan, horizon, retentions),
    )


def _convert_states(source: StepInput, states: StateEntries) -> dict[str, Checkpoint]:
    """Return a checkpoint for each entry `key <JSON>`, by the name that the key has now."""
    key = source.step.key
    values = [f"json_extract_string(old, '$[{index}]') AS {quote_identifier(name)}" for index, name in enumerate(key)]
    sql = f'SELECT {source.name_result_key(key)} FROM (SELECT {", ".join(values)} FROM "edgewater keys")'  # noqa: S608
    old = pa.table({"old": pa.array([entry.removeprefix("key ") for entry in states], pa.string())})

    checkpoints = {}
    for name, value in zip(source.query(sql, keys=old)[0].to_pylist(), states.values(), strict=True):
        position, state = msgspec.msgpack.decode(value, type=tuple[list[Any], msgspec.Raw])
        time: datetime = position[0]
        checkpoints[name] = Checkpoint(BEFORE_ALL, datetime_to_us(time), datetime_to_us(time), 0, 0, bytes(state))
    return checkpoints


def _count_read_rows(source: StepInput, checkpoints: Mapping[str, Checkpoint], marks: StateEntries) -> tuple[int, int]:
    """Give the checkpoints the count and hash of their rows. Return the times of the first row and first unread row."""
    sessions = []
    for entry, seq in marks.items():
        device, epoch = msgspec.json.decode(entry.removeprefix("seq "))
        sessions.append((device, epoch, msgspec.msgpack.decode(seq)))
    schema = pa.schema({"device": pa.string(), "epoch": pa.int64(), "seq": pa.int64()})
    last_seqs = pa.table([*zip(*sessions, strict=True)] or [(), (), ()], schema)

    sql = f"""SELECT "{KEY}", coalesce(input.seq <= marks.seq, false), count(*),
            (sum("{HASH}") % {HASH_MODULUS})::BIGINT, min("{TIME}")
        FROM ({source.select(EVERYTHING)}) input LEFT JOIN "edgewater marks" marks
            ON marks.device IS NOT DISTINCT FROM input.device AND marks.epoch = input.epoch
        GROUP BY 1, 2"""  # noqa: S608 - names are quoted

    oldest = unread = AFTER_ALL
    columns = (column.to_pylist() for column in source.query(sql, marks=last_seqs).columns)
    for key, is_read, count, hash_sum, first in zip(*columns, strict=True):
        oldest = min(oldest, first)
        if is_read and key in checkpoints:
            checkpoints[key].count = count
            checkpoints[key].hash = hash_sum
        else:
            unread = min(unread, first)
    return oldest, unread
