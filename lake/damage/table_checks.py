"""Check each table's Delta log against the published snapshot, and its data files against both.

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
from lake.snapshots.snapshot_files import TableVersion
from lake.snapshots.time_travel import resolve_snapshot
from lake.stores import paths
from lake.stores.storage import Storage
from lake.tables.delta_files import read_file_list
from lake.tables.file_checksums import MISSING
from lake.transaction_log.log_state import LogState
from lake.transaction_log.records import Decision

NAMES_MAX = 3

REBUILD_ADVICE = "`edgewater lake repair` rebuilds it"
RESTORE_ADVICE = "`edgewater lake repair` takes such files from the newest backup, or gives them up (--yes)"


@dataclass(frozen=True, slots=True)
class ExpectedTables:
    """The state of the tables according to the transaction log.

    `tables` and `live` have the published snapshot's tables and their files. `waiting` has the sizes of the files that
    committed but unpublished transactions add, by table and path.
    """

    transaction: int
    tables: dict[str, TableVersion]
    live: dict[str, frozenset[str]]
    waiting: dict[str, dict[str, int]]


def build_problem(check: str, subject: str, evidence: str, fix: str, act: Callable[[], None] | None = None) -> Finding:
    """Return a finding that reports a problem with `subject`. Calling `act` repairs it."""
    return Finding(check, "WRONG", evidence, fix, subject, act)


def get_expected_tables(log_state: LogState) -> ExpectedTables:
    transaction, tables = resolve_snapshot(log_state, None, 0)
    unpublished: dict[str, dict[str, int]] = {}
    for record in log_state.pending.values():
        assert isinstance(record.body, Decision), "only decisions are pending"
        for name, change in record.body.changes.items():
            unpublished.setdefault(name, {}).update((file.path, file.size) for file in change.adds)
    for name, files in unpublished.items():
        for path in [path for path in files if path not in log_state.tables[name].files]:
            del files[path]
    live = {name: frozenset(files) for name, files in log_state.published_files().items()}
    return ExpectedTables(transaction, tables, live, unpublished)


def check_tables(storage: Storage, expected: ExpectedTables) -> Iterator[Finding]:
    """Yield the problems of all tables that the transaction log knows."""
    for name in sorted({*expected.live, *expected.tables}):
        yield from _check_file_sizes(storage, name, expected.waiting.get(name, {}))
        table = expected.tables.get(name)
        if table is None:
            continue
        yield from _check_delta_version(storage, name, table.version, name in expected.waiting)
        try:
            files = read_file_list(storage, paths.table_folder(name), table.version)
        except RejectError as error:
            yield build_problem(
                "tables",
                f"{name} log",
                f"the Delta log of {name} is damaged: {error}",
                REBUILD_ADVICE,
            )
            continue
        sizes = dict(zip(files["path"].to_pylist(), files["size_bytes"].to_pylist(), strict=True)) if len(files) else {}
        yield from _check_file_list(name, table.version, set(sizes), set(expected.live.get(name, ())))
        yield from _check_file_sizes(storage, name, sizes)


def _check_delta_version(storage: Storage, name: str, published: int, has_unpublished: bool) -> Iterator[Finding]:
    """Check that the Delta log ends at the published version."""
    last = max(paths.parse_record_numbers(storage.list(paths.delta_log_folder(name))), default=-1)
    if last < published:
        yield build_problem(
            "tables",
            f"{name} behind",
            f"the Delta log of {name} ends with version {last}, published is {published}",
            REBUILD_ADVICE,
        )
    if last > published and not has_unpublished:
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


def _check_file_list(name: str, version: int, delta: set[str], log: set[str]) -> Iterator[Finding]:
    """Check that the published Delta version lists the same files as the transaction log."""
    if delta == log:
        return
    parts = []
    if missing := log - delta:
        parts.append(
            f"lacks {count_of(len(missing), 'file')} that the transaction log has ({abbreviate_names(missing)})"
        )
    if extra := delta - log:
        parts.append(f"has {count_of(len(extra), 'file')} that the transaction log lacks ({abbreviate_names(extra)})")
    yield build_problem(
        "tables",
        f"{name} content",
        f"version {version} of {name} {' and '.join(parts)}",
        REBUILD_ADVICE,
    )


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
    tables_with_bad_log = {finding.subject.split()[0] for finding in findings if finding.check == "tables"}
    files_by_table: dict[str, list[str]] = {}
    for path, problem in damage.items():
        match path.split("/"):
            case [paths.TABLES, table, paths.DELTA_LOG]:
                if table not in tables_with_bad_log:
                    yield build_problem("tables", f"{table} log", f"{path} {problem}", REBUILD_ADVICE)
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
