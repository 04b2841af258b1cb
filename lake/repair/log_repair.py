"""Repair a lake's identity, records and checkpoints, so that it can be opened again.

A record is never skipped, because later ones may depend on it. If it cannot be recovered, the lake can only go back to
the state before it. The consumer positions go back too, so workers read the later rows from the message log again.
The tombstones of erased devices do not go back.
"""

import re
from collections.abc import Callable
from dataclasses import replace
from io import BytesIO

import pyarrow as pa

from edgewater.errors import RetryError, StopError
from edgewater.system.clock import Clock
from lake.damage.inspection import is_disk_error
from lake.repair.file_moves import replace_file, set_aside
from lake.repair.losses import LOSSES
from lake.repair.undone_erasures import carry_erasures
from lake.snapshots.progress import ProgressStore
from lake.stores import paths
from lake.stores.storage import Storage
from lake.tables.own_tables import RESTORED_POSITION
from lake.tables.staging import stage
from lake.transaction_log.checkpoint import decode_checkpoint, encode_checkpoint
from lake.transaction_log.identity import encode_identity, read_identity
from lake.transaction_log.log_files import correct_flipped_bit, find_missing_record, is_intact, list_log_files
from lake.transaction_log.log_state import LakeParameters, LogState, get_columns_by_table
from lake.transaction_log.records import RECORD_FORMAT, VERSION, Record, decode_record

_APPLICATION_ID = re.compile(rb'"appId":"edgewater/([0-9a-f]{32})"')


def recover_identity(storage: Storage, clock: Clock, announce: Callable[[str], None]) -> None:
    """Write `lake.json` again if it is damaged. The Delta logs have the id, and all lakes have the same parameters."""
    content = storage.read(paths.IDENTITY) or b""
    if is_intact(content):
        return

    identity = correct_flipped_bit(content) or encode_identity(_find_lake_id(storage) or paths.new_id(), clock)
    set_aside(storage, paths.IDENTITY)
    replace_file(storage, paths.IDENTITY, BytesIO(identity))
    announce(f"rebuilt {paths.IDENTITY}")


def _find_lake_id(storage: Storage) -> str | None:
    for folder in map(paths.delta_log_folder, storage.list(paths.TABLES)):
        for version in reversed(paths.parse_record_numbers(storage.list(folder))):
            if match := _APPLICATION_ID.search(storage.read(f"{folder}/{version:020d}.json") or b""):
                return match[1].decode()
    return None


def recover_log(storage: Storage, backup: Storage | None, announce: Callable[[str], None]) -> LogState | None:
    """Recover what can be recovered without loss. If a record remains unreadable, return the state before it.

    Raise StopError if no state at all can be read.
    """
    for path in list_log_files(storage):
        _recover_file(storage, backup, path, announce)

    last = _find_last_number(storage)
    state = load_intact_checkpoint(storage)
    while is_intact(content := read_or_empty(storage, paths.transaction_path(state.number + 1))):
        state.apply(decode_record(content, state.number + 1))
        path = paths.checkpoint_path(state.number)
        if storage.size(path) is not None and not is_intact(read_or_empty(storage, path)):
            replace_file(storage, path, BytesIO(encode_checkpoint(state)))
            announce(f"rebuilt {path}")

    if load_intact_checkpoint(storage).number > state.number:
        return None  # A running writer has replaced the records meanwhile.
    if state.number >= last and find_missing_record(storage) is None:
        return None
    if not state.number:
        raise StopError(
            "the transaction log has neither an intact checkpoint nor its first record, so it cannot be repaired; "
            "restore a backup with `edgewater restore`. Without one, move the lake away to start a new one; Delta "
            f"readers can still read the folders in {storage.location(paths.TABLES)}"
        )
    return state


def read_or_empty(storage: Storage, path: str) -> bytes:
    """Return a file's content, which is empty if the file is missing or on a bad sector."""
    try:
        return storage.read(path) or b""
    except RetryError as error:
        if not is_disk_error(storage, error):
            raise
        return b""


def _recover_file(storage: Storage, backup: Storage | None, path: str, announce: Callable[[str], None]) -> None:
    content = read_or_empty(storage, path)
    if is_intact(content):
        return

    if corrected := correct_flipped_bit(content):
        set_aside(storage, path)
        replace_file(storage, path, BytesIO(corrected))
        announce(f"corrected a flipped bit in {path}")
    elif backup is not None and is_intact(copy := backup.read(path) or b""):
        replace_file(storage, path, BytesIO(copy))
        announce(f"restored {path} from the backup")


def _find_last_number(storage: Storage) -> int:
    names = [*storage.list(paths.TRANSACTIONS), *storage.list(paths.CHECKPOINTS)]
    return max(paths.parse_record_numbers(names), default=0)


def load_intact_checkpoint(storage: Storage) -> LogState:
    """Return the state in the newest intact checkpoint, or the empty state."""
    identity = read_identity(storage)
    assert identity is not None, "it is recovered first"
    parameters = LakeParameters(identity.staging_expires_after, identity.snapshots_kept_s)

    for number in reversed(paths.parse_record_numbers(storage.list(paths.CHECKPOINTS))):
        if is_intact(content := read_or_empty(storage, paths.checkpoint_path(number))):
            return decode_checkpoint(content, number, parameters)
    return LogState(parameters)


def roll_back(storage: Storage, state: LogState, loss_rows: pa.Table) -> None:
    """Make `state` the lake's newest, and set aside what came later. The Delta logs must be rebuilt afterwards.

    No record number or Delta version of a remaining table is used again, because other processes may have cached them.
    The new state has a commit of `loss_rows`, so that no crash can leave the rollback unrecorded. That commit also
    lists the devices that the caller must erase again, and pauses the controls, since a person's Off may be lost.
    """
    last = _find_last_number(storage)
    later_records = []
    for number in range(state.number + 1, last + 1):
        set_aside(storage, paths.transaction_path(number))
        if is_intact(content := read_or_empty(storage, paths.transaction_path(number))):
            later_records.append(decode_record(content, number))

    if links := carry_erasures(storage, state, later_records):
        # Erasing again would commit these rows, and remove those that came after the erasure. The message log has them.
        for name in storage.list(paths.HELD):
            storage.delete(f"{paths.HELD}/{name}")

    links.append(ProgressStore(storage, state.chains).update_state(*RESTORED_POSITION, b""))

    versions = dict(state.published.versions) if state.published else {}
    for table in storage.list(paths.TABLES):
        _set_aside_later_files(storage, state, table)
        folder = paths.delta_log_folder(table)
        names = storage.list(folder)
        if table in versions:
            versions[table] = max([versions[table], *paths.parse_record_numbers(names)]) + 1
        else:
            for name in names:
                storage.delete(f"{folder}/{name}")

    if len(state.publications) > 1:
        state.forgotten_through = state.publications[-2].through
    state.publications = [replace(snapshot, versions=versions) for snapshot in state.publications[-1:]]
    state.lease = None

    state.number = last
    prepared = stage(storage, paths.new_staging(last), get_columns_by_table(state), {LOSSES: loss_rows}, links, {})
    rejection = state.apply(
        Record(RECORD_FORMAT, VERSION, last + 1, paths.new_id(), state.clock_us, "repair", prepared.decision)
    )
    assert rejection is None, "it was staged against this state"

    # A process that has read further discards its state when it sees two checkpoints above it.
    for number in (last + 1, last + 2):
        state.number = number
        replace_file(storage, paths.checkpoint_path(number), BytesIO(encode_checkpoint(state)))


def _set_aside_later_files(storage: Storage, state: LogState, table: str) -> None:
    live = state.tables[table].files if table in state.tables else {}
    for name in storage.list(paths.table_folder(table)):
        path = paths.table_file(table, name)
        if paths.parse_staging_id(path) and name not in live and name not in state.removed.get(table, ()):
            set_aside(storage, path)
