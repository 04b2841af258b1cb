"""Rename and delete jobs. Each is one transaction."""

from dataclasses import dataclass

from msgspec.structs import replace

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.names import check_stream
from edgewater.protocol.streams import DEAD_LETTERS
from lake.commits import Commits
from lake.dead_letters.search import count_dead_letters
from lake.derived.catalog_listing import list_entries
from lake.refresh.catalog_change import CatalogChange, change_catalog
from lake.refresh.release import drop_rows, forget_table, release_table
from lake.snapshots.catalog import CatalogEntry, find_job_id
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import CARRY
from lake.staging.predicates import parse_predicate
from lake.user_transactions.commit import TableEdits, commit_pending_rows
from stream_jobs.jobs.job import DEFAULT_JOB
from stream_jobs.jobs.step_coverage import COVERAGE

from .migration import has_old_state, remove_state


@dataclass(frozen=True, slots=True)
class JobDeletion:
    """The effects of deleting a job.

    Attributes:
        entries: Its catalog entries, without those of tables that steps of other jobs write too (`shared`).
        reads_log: Whether it has positions in the message log, and so a consumer group.
    """

    job_id: str
    entries: tuple[CatalogEntry, ...]
    shared: tuple[str, ...]
    reads_log: bool
    dead_letters: int


def _reads_log(snapshot: InternalSnapshot, job_id: str) -> bool:
    return job_id in snapshot.progress.list_log_consumers()


def _find_job(snapshot: InternalSnapshot, name: str) -> str:
    """Return the id of the job `name`. It may be one that has not run since an earlier release."""
    if name == DEFAULT_JOB:
        raise RejectError(f"job {DEFAULT_JOB} is Edgewater's own")
    entries = list_entries(snapshot)
    if (job_id := find_job_id(entries, name)) is not None:
        return job_id
    if all(entry.job != name for entry in entries) and (_reads_log(snapshot, name) or has_old_state(snapshot, name)):
        return name
    names = ", ".join(sorted({entry.job_name for entry in entries})) or "none"
    raise RejectError(f"there is no job {quote_value(name)}; the lake has {names}")


def rename_job(lake: Commits, old: str, new: str) -> None:
    """Change the name by which a job registers and is shown. Its id stays. Raise RejectError if a name is wrong."""

    def plan(change: CatalogChange) -> None:
        snapshot = change.snapshot
        job_id = _find_job(snapshot, old)
        if all(entry.job != job_id for entry in change.entries):
            raise RejectError(f"job {old} has not run since the upgrade; start it once, and then rename it")
        is_taken = any(new in (entry.job, entry.job_name) for entry in change.entries if entry.job != job_id)
        if is_taken or new == DEFAULT_JOB or (new != job_id and _reads_log(snapshot, new)):
            raise RejectError(f"another job has or had the name {new}; choose another name, or delete that job first")
        change.entries = [replace(entry, job_name=new) if entry.job == job_id else entry for entry in change.entries]

    check_stream(new)
    change_catalog(lake, plan)


def plan_job_deletion(snapshot: InternalSnapshot, name: str) -> JobDeletion:
    """Raise RejectError if there is no job `name`, or if another job reads one of its tables."""
    job_id = _find_job(snapshot, name)
    catalog = list_entries(snapshot)
    others = [entry for entry in catalog if entry.job != job_id]
    own = [entry for entry in catalog if entry.job == job_id]
    shared = {entry.name for entry in own} & {entry.name for entry in others if entry.kind != "paused"}
    entries = tuple(entry for entry in own if entry.name not in shared)

    readers = []
    for reader in others:
        inputs = [entry.name for entry in entries if reader.reads_table(entry.name)]
        readers += [f"table {reader.name} of job {reader.job_name} reads {table}" for table in inputs]
    if readers:
        raise RejectError(f"job {name} cannot be deleted: {', '.join(readers)}; change or delete those jobs first")
    dead_letters = count_dead_letters(snapshot, "job = ?", [job_id])
    return JobDeletion(job_id, entries, tuple(sorted(shared)), _reads_log(snapshot, job_id), dead_letters)


def delete_job(lake: Commits, name: str, *, data: bool = False) -> None:
    """Remove a job's definitions, state and positions in the log. With `data`, drop its tables too.

    Its dead letters go with `data`. Otherwise they stay, and the tables become the user's own.
    Raise RejectError as `plan_job_deletion()` does.
    """

    def plan(change: CatalogChange) -> None:
        store = change.snapshot.progress
        deletion = plan_job_deletion(change.snapshot, name)
        change.entries = [entry for entry in change.entries if entry.job != deletion.job_id]
        for entry in deletion.entries:
            if entry.kind in ("view", "paused"):
                continue  # It owns no table.
            release_table(change, entry)
            if data:
                drop_rows(change, entry.name)
            elif entry.kind == "keyed" or store.read_state(entry.name + CARRY):
                forget_table(change, entry.name)  # Without its state, the table cannot be taken up again.

        # A position without a topic tells the trimming of the log to ignore the job and its consumer group.
        for position in (deletion.job_id, deletion.job_id + COVERAGE):
            change.states |= {(position, partition): b"" for partition in store.list_slots(position)}
        remove_state(change, deletion.job_id)

        if data and deletion.dead_letters:
            columns = change.snapshot.columns(DEAD_LETTERS)
            letters = parse_predicate(DEAD_LETTERS, "job = ?", [deletion.job_id], columns)
            change.edits[DEAD_LETTERS] = TableEdits([letters])

    commit_pending_rows(lake)
    change_catalog(lake, plan)
