"""Store the histories of a step's keys as entries of the table `job_memory`.

    history <key>       the checkpoints with their small states, and the time from which rows are unread
    state <n> <key>     a large state, which is written once and read when it is needed; free numbers are reused
    rewound <key>       a time after which results were replaced, so that later checkpoints no longer count

An entry is written only by the owner of its key's slot, in a transaction that advances the slot's progress.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from itertools import count

import msgspec
import pyarrow as pa

from edgewater.errors import RejectError
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import Progress
from lake.staging.predicates import parse_predicate
from lake.staging.row_deletion import plan_deletion
from lake.tables.schema import JOB_MEMORY
from lake.tables.staging import Removal
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL
from stream_jobs.jobs.state_store import SCHEMA, TOMBSTONE, StateEntries

from .history import Checkpoint, History
from .step_input import StepInput, create_history

_INLINE_BYTES_MAX = 512
_ENCODER = msgspec.msgpack.Encoder()
_DECODER = msgspec.msgpack.Decoder(tuple[list[Checkpoint], int | None])


class StateTable:
    """The entries of the step with the id `step`, in the job with the id `job`."""

    def __init__(self, job: str, step: str) -> None:
        self.job = job
        self._step = step

    def load_states(self, snapshot: InternalSnapshot, checkpoints: Mapping[str, Checkpoint]) -> None:
        """Read the large states of these checkpoints, which are given by key."""
        unloaded = {}
        for key, checkpoint in checkpoints.items():
            if checkpoint.state is None and checkpoint.stored is not None:
                unloaded[f"state {checkpoint.stored} {key}"] = checkpoint
        if not unloaded:
            return

        values = self.read(snapshot, "entry IN (SELECT unnest(?))", [*unloaded])
        for entry, checkpoint in unloaded.items():
            if entry not in values:
                raise RejectError(f"{JOB_MEMORY} has lost its entry {entry}; run `edgewater jobs rerun`")
            checkpoint.state = values[entry]

    def read(self, snapshot: InternalSnapshot, condition: str, *parameters: object) -> StateEntries:
        """Return the entries that meet a condition."""
        if JOB_MEMORY not in snapshot.tables:
            return {}
        sql = f"""SELECT entry, arg_max(value, version) FROM {JOB_MEMORY}_partials
            WHERE job = ? AND step = ? AND {condition} GROUP BY entry"""  # noqa: S608 - conditions are constants
        rows = snapshot.query(sql, [self.job, self._step, *parameters]).arrow()
        return {entry: value for entry, value in zip(rows[0].to_pylist(), rows[1].to_pylist(), strict=True) if value}

    def has_state_before(self, snapshot: InternalSnapshot, horizon: int) -> bool:
        """Return True if the state of a key includes a row from before `horizon`."""
        histories = map(_DECODER.decode, self.read(snapshot, "starts_with(entry, 'history ')").values())
        return any(checkpoint.first < horizon for checkpoints, _ in histories for checkpoint in checkpoints)

    def list_entries(self, snapshot: InternalSnapshot) -> list[str]:
        """Return the names of the step's entries, without reading their values."""
        if JOB_MEMORY not in snapshot.tables:
            return []
        sql = f"""SELECT DISTINCT entry FROM {JOB_MEMORY}_partials
            WHERE job = ? AND step = ? AND split_part(entry, ' ', 1) IN ('history', 'state', 'rewound')"""  # noqa: S608
        return [*snapshot.query(sql, [self.job, self._step]).arrow()[0].to_pylist()]

    def plan_removal(self, snapshot: InternalSnapshot, keys: Collection[str]) -> Removal | None:
        """Plan the deletion of all versions of the entries of `keys`. Tombstones would keep a row for each for ever."""
        if not keys or JOB_MEMORY not in snapshot.tables:
            return None

        of_step = parse_predicate(
            JOB_MEMORY, "job = ? AND step = ?", [self.job, self._step], snapshot.columns(JOB_MEMORY)
        )
        # The parser is for users' conditions and takes no subquery, but list_contains() would take quadratic time.
        sql = f"{of_step.sql} AND substr(entry, strpos(entry, '[')) IN (SELECT unnest(?::JSON::VARCHAR[]))"
        of_keys = replace(of_step, sql=sql, parameters=(*of_step.parameters, msgspec.json.encode([*keys]).decode()))

        deletion = plan_deletion(snapshot, JOB_MEMORY, [of_keys])
        return None if deletion is None else deletion.removal

    def build_rows(self, snapshot: InternalSnapshot, entries: StateEntries) -> pa.Table:
        """Return the rows that replace these entries. `snapshot` must include their last change."""
        constants = {"job": self.job, "step": self._step, "version": snapshot.transaction + 1}
        columns = {name: pa.repeat(value, len(entries)) for name, value in constants.items()}
        return pa.table({**columns, "entry": [*entries], "value": [*entries.values()]}, SCHEMA)


def encode_history(key: str, history: History, entries: StateEntries) -> None:
    """Add the entries that store `history`, and note in it that they are stored."""
    checkpoints = history.checkpoints
    resume = history.resume
    if checkpoints and checkpoints[-1].is_live:
        resume = checkpoints[-1].first
        checkpoints = checkpoints[:-1]
    if history.stored or _has_large_state(checkpoints):
        checkpoints = _encode_large_states(key, history, checkpoints, entries)

    is_empty = not checkpoints and resume is None
    entries[f"history {key}"] = TOMBSTONE if is_empty else _ENCODER.encode((checkpoints, resume))
    if history.is_marked:
        entries[f"rewound {key}"] = TOMBSTONE
    history.saved_until = checkpoints[-1].last if checkpoints else BEFORE_ALL - 1
    history.is_marked = False


def _has_large_state(checkpoints: Sequence[Checkpoint]) -> bool:
    for checkpoint in checkpoints:
        if checkpoint.stored is not None or len(checkpoint.state or b"") > _INLINE_BYTES_MAX:
            return True
    return False


def _encode_large_states(
    key: str, history: History, checkpoints: Sequence[Checkpoint], entries: StateEntries
) -> list[Checkpoint]:
    """Give each large state an entry of its own, and return the checkpoints without those states."""
    used = {item.stored for item in checkpoints if item.stored is not None}
    free = (number for number in count() if number not in used)
    for number in history.stored:
        if number not in used:
            entries[f"state {number} {key}"] = TOMBSTONE

    for item in checkpoints:
        if item.stored is None and item.state is not None and len(item.state) > _INLINE_BYTES_MAX:
            item.stored = next(free)
            entries[f"state {item.stored} {key}"] = item.state

    stored = [item if item.stored is None else msgspec.structs.replace(item, state=None) for item in checkpoints]
    history.checkpoints[: max(len(stored) - 1, 0)] = stored[:-1]  # Only the current state stays in memory.
    history.stored = tuple(item.stored for item in stored if item.stored is not None)
    return stored


def mark_rewound(histories: Mapping[str, History]) -> StateEntries:
    """Return an entry for each key that has been rewound to before its stored checkpoints."""
    entries = {}
    for key, history in histories.items():
        # Rows with the time of the last one add results that the checkpoint of that time does not account for.
        valid_until = history.last - bool(history.skip)
        if valid_until < history.saved_until:
            history.saved_until = valid_until
            history.is_marked = True
            entries[f"rewound {key}"] = msgspec.msgpack.encode(valid_until)
    return entries


def load_histories(source: StepInput, states: StateTable, slots: Collection[int], horizon: int) -> dict[str, History]:
    """Return the stored histories of the keys in `slots`."""
    marks = states.read(source.snapshot, "starts_with(entry, 'rewound ')")
    histories = {}
    store = source.snapshot.progress
    started = {slot for slot in slots if (store.read_progress(source.step.id, slot) or Progress()).definition}

    for entry, value in states.read(source.snapshot, "starts_with(entry, 'history ')").items():
        key = entry.removeprefix("history ")
        if (history := create_history(source.step, key)).slot not in slots:
            continue

        history.checkpoints, history.resume = _DECODER.decode(value)
        for checkpoint in history.checkpoints:
            history.saved_until = checkpoint.last
            if checkpoint.stored is not None:
                history.stored += (checkpoint.stored,)
        history.is_stale = True
        if history.resume is not None:
            history.unread_until = AFTER_ALL

        if marks and (mark := marks.get(f"rewound {key}")) is not None:
            history.saved_until = msgspec.msgpack.decode(mark)
            history.is_marked = True
            history.rewind(history.saved_until + 1, horizon)
        if history.slot not in started:  # The table has been dropped, and its name is used again.
            history.checkpoints = []
            history.resume = None
        if history.resume is not None:
            history.rewind(history.resume, horizon)
        histories[key] = history
    return histories
