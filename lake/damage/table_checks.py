"""Compare each table's Delta log with the transaction log, and word the doctor's findings about tables.

`LakeInspector` finds damage for every command, and calls `find_log_problem()` for a Delta log. `check_tables()` adds
what the doctor and backups check without reading a data file: the files' sizes, and the commits of other programs.

Limits: there is one finding per table and kind of problem, which names at most NAMES_MAX files.
"""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from edgewater.errors import RejectError
from edgewater.text.doctor_findings import Finding
from edgewater.text.plurals import count_of
from lake.damage.data_files import WRONG_ENTRY
from lake.stores import paths
from lake.stores.object_store_errors import summarize_store_error
from lake.stores.storage import Storage
from lake.tables.delta_files import read_file_list
from lake.tables.delta_handle import DELTA_ERRORS, DeltaHandle, open_stored_version
from lake.tables.delta_log_cache import checkpoint_name, read_checkpoint_hint
from lake.tables.file_checksums import MISSING
from lake.transaction_log.log_state import LogState
from lake.transaction_log.records import Column, Decision

NAMES_MAX = 3

REBUILD_ADVICE = "`edgewater lake repair` rebuilds it"
RESTORE_ADVICE = "`edgewater lake repair` takes such files from the newest backup, or gives them up (--yes)"


@dataclass(frozen=True, slots=True)
class PublishedTable:
    """A table's Delta version according to the transaction log. `columns` is None while a commit is being applied."""

    version: int
    through: int
    columns: tuple[Column, ...] | None
    files: Sequence[str]


@dataclass(frozen=True, slots=True)
class ExpectedTables:
    """The state of the tables according to the transaction log.

    `waiting` has the sizes of the files that committed but unpublished transactions add, by table and path.
    """

    transaction: int
    tables: dict[str, PublishedTable]
    waiting: dict[str, dict[str, int]]


def build_problem(check: str, subject: str, evidence: str, fix: str, act: Callable[[], None] | None = None) -> Finding:
    """Return a finding that reports a problem with `subject`. Calling `act` repairs it."""
    return Finding(check, "WRONG", evidence, fix, subject, act)


def get_expected_tables(log_state: LogState) -> ExpectedTables:
    unpublished: dict[str, dict[str, int]] = {}
    for record in log_state.pending.values():
        assert isinstance(record.body, Decision), "only decisions are pending"
        for name, change in record.body.changes.items():
            unpublished.setdefault(name, {}).update((file.path, file.size) for file in change.adds)
    for name, files in unpublished.items():
        for path in [path for path in files if path not in log_state.tables[name].files]:
            del files[path]

    through = log_state.published_through
    published_files = log_state.published_files()
    tables = {}
    for name, version in log_state.published.versions.items() if log_state.published else ():
        # A pending commit may have changed the columns.
        columns = None if name in unpublished else log_state.tables[name].schema
        tables[name] = PublishedTable(version, through, columns, published_files[name])
    return ExpectedTables(through, tables, unpublished)


def find_log_problem(storage: Storage, folder: str, lake_id: str, published: PublishedTable) -> str | None:
    """Return how a Delta log contradicts the transaction log, or None. Raise RetryError if the storage fails."""
    checkpoint = read_checkpoint_hint(storage, folder)
    names = storage.list(f"{folder}/_delta_log")
    versions = paths.parse_record_numbers(names)
    if (last := max(versions, default=-1)) < published.version:
        return f"ends with version {last}, published is {published.version}"
    if published.version not in versions:
        return f"lacks version {published.version}"

    # deltalake 1.8 reads a log without the hint's checkpoint, but 1.6 fails. The hint is read again, because
    # maintenance may have written a newer checkpoint and deleted this one in the meantime.
    is_missing = checkpoint is not None and checkpoint_name(checkpoint) not in names
    if is_missing and read_checkpoint_hint(storage, folder) == checkpoint:
        return f"lacks the checkpoint of version {checkpoint}, which `_last_checkpoint` names"

    try:
        with open_stored_version(storage, folder, published.version) as table:
            file_names = table.list_paths()
            transaction = table.get_last_transaction(f"edgewater/{lake_id}")
            columns = table.get_column_types()
        if storage.options() is None and last == published.version:
            # Writers open the newest version, for which they follow `_last_checkpoint`.
            DeltaHandle.open_latest(storage.location(folder))
    except DELTA_ERRORS as error:
        storage.size(paths.IDENTITY)  # If the store is unreachable, this raises the right error.
        return f"cannot be read ({summarize_store_error(error)})"

    if sorted(file_names) != sorted(published.files):
        return f"{_describe_difference(set(file_names), set(published.files))} in version {published.version}"
    if transaction > published.through:
        return f"claims to have transaction {transaction}, which is not published"
    if published.columns is not None and columns != {column.name: column.type for column in published.columns}:
        return "has other columns than the transaction log"
    return None


def _describe_difference(delta_files: set[str], expected_files: set[str]) -> str:
    """Return how two file lists differ. If they are equal as sets, the Delta log has a duplicate."""
    parts = []
    if missing := expected_files - delta_files:
        parts.append(
            f"lacks {count_of(len(missing), 'file')} that the transaction log has ({abbreviate_names(missing)})"
        )
    if extra := delta_files - expected_files:
        parts.append(f"has {count_of(len(extra), 'file')} that the transaction log lacks ({abbreviate_names(extra)})")
    return " and ".join(parts) or "lists a file twice"


def check_tables(storage: Storage, expected: ExpectedTables) -> Iterator[Finding]:
    """Yield the data files that are missing or have the wrong size, and the commits of other programs."""
    for name in sorted({*expected.waiting, *expected.tables}):
        yield from _check_file_sizes(storage, name, expected.waiting.get(name, {}))
        table = expected.tables.get(name)
        if table is None:
            continue
        if name not in expected.waiting:
            yield from _check_later_versions(storage, name, table.version)

        try:
            files = read_file_list(storage, paths.table_folder(name), table.version)
        except RejectError:
            continue  # `find_log_problem()` reports this.
        sizes = dict(zip(files["path"].to_pylist(), files["size_bytes"].to_pylist(), strict=True)) if len(files) else {}
        yield from _check_file_sizes(storage, name, sizes)


def _check_later_versions(storage: Storage, name: str, published: int) -> Iterator[Finding]:
    """Check that the Delta log has no version after the published one."""
    last = max(paths.parse_record_numbers(storage.list(paths.delta_log_folder(name))), default=-1)
    if last > published:
        yield build_problem(
            "tables",
            f"{name} ahead",
            f"the Delta log of {name} has version {last}, published is {published}: another program wrote "
            f"it ({', '.join(_describe_delta_commits(storage, name, published + 1, last))})",
            f"restore version {published} with the tool that wrote it; only Edgewater may write the lake's tables",
        )


def _describe_delta_commits(storage: Storage, name: str, first: int, last: int) -> list[str]:
    """Return the operation and the engine that each of the first few Delta commits records."""
    descriptions = []
    for number in range(first, min(last, first + NAMES_MAX - 1) + 1):
        content = storage.read(f"{paths.delta_log_folder(name)}/{number:020d}.json") or b""
        actions: list[Any] = []
        try:
            actions = [json.loads(line) for line in content.splitlines() if line.strip()]
        except ValueError:
            descriptions.append(f"{number}: cut short")
            continue
        commit_info: dict[str, Any] = next((action["commitInfo"] for action in actions if "commitInfo" in action), {})
        descriptions.append(
            f"{number}: {commit_info.get('operation', 'no operation')} "
            f"by {commit_info.get('engineInfo', 'an unknown engine')}"
        )
    return descriptions


def _check_file_sizes(storage: Storage, name: str, sizes: dict[str, int]) -> Iterator[Finding]:
    """Check that the files exist and have the expected sizes."""
    missing = []
    wrong_size = []
    for path, size in sorted(sizes.items()):
        actual_size = storage.size(f"{paths.table_folder(name)}/{path}")
        if actual_size is None:
            missing.append(path)
        elif actual_size != size:
            wrong_size.append(f"{path} ({count_of(actual_size, 'byte')}, not {size:,})")
    if missing:
        yield _build_file_problem(name, "missing", missing, "missing")
    if wrong_size:
        yield _build_file_problem(name, "size", wrong_size, "with the wrong size")


def describe_damage(damage: Mapping[str, str], findings: Sequence[Finding]) -> Iterator[Finding]:
    """Yield findings for the result of `LakeInspector.find_damage()`, apart from what `findings` already say."""
    evidence = " ".join(finding.evidence for finding in findings)
    files_by_table: dict[str, list[str]] = {}
    for path, problem in damage.items():
        match path.split("/"):
            case [paths.TABLES, table, paths.DELTA_LOG]:
                yield build_problem("tables", f"{table} log", f"the Delta log of {table} {problem}", REBUILD_ADVICE)
            case [paths.TABLES, table, name] if problem != WRONG_ENTRY:
                if problem != MISSING and name not in evidence:
                    files_by_table.setdefault(table, []).append(f"{name} ({problem})")
            case _ if path not in evidence:
                yield build_problem("files", path, f"{path} {problem}", REBUILD_ADVICE)

    for table, files in files_by_table.items():
        yield _build_file_problem(table, "content", files, "with damaged content")


def _build_file_problem(table: str, kind: str, files: Sequence[str], description: str) -> Finding:
    evidence = f"{count_of(len(files), 'live file')} of {table} {description}: {abbreviate_names(files)}"
    return build_problem("files", f"{table} {kind}", evidence, RESTORE_ADVICE)


def abbreviate_names(names: Sequence[str] | set[str]) -> str:
    """Join the first NAMES_MAX names in sorted order, and say how many more there are."""
    first_names = ", ".join(sorted(names)[:NAMES_MAX])
    return first_names if len(names) <= NAMES_MAX else f"{first_names} and {len(names) - NAMES_MAX} more"
