"""What the doctor looks at in a table: its Delta log beside the published snapshot, and its files beside both.

**Bounds**: a finding for each table and kind, which names `NAMES_MAX` files; `deep` reads one file at a time.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from edgewater.errors import RejectError
from edgewater.text.doctor_findings import Finding
from lake.query.engine import run
from lake.query.raw_rows import stored_as
from lake.snapshot import Snapshot, TableAt
from lake.stores import paths
from lake.stores.storage import Storage
from lake.time_travel import pinned
from lake.transaction_log.log_state import LogState
from lake.transaction_log.records import Decision

__all__ = ["Looked", "few", "looked_at", "table_findings", "wrong"]

NAMES_MAX = 3

_COPY = "restore from a copy of the lake"


@dataclass(frozen=True, slots=True)
class Looked:
    """What the log says of the tables: the snapshot's, files live in it, and files that waiting decisions add."""

    transaction: int
    tables: dict[str, TableAt]
    live: dict[str, frozenset[str]]
    waiting: dict[str, dict[str, int]]


def wrong(check: str, subject: str, evidence: str, fix: str, act: Callable[[], None] | None = None) -> Finding:
    """What the doctor found wrong with `subject`; `act` fixes it."""
    return Finding(check, "WRONG", evidence, fix, subject, act)


def looked_at(log_state: LogState) -> Looked:
    """What `log_state` says of the tables."""
    transaction, tables = pinned(log_state, None, 0)
    waiting: dict[str, dict[str, int]] = {}
    for record in log_state.pending.values():
        assert isinstance(record.body, Decision), "only decisions are pending"
        for name, change in record.body.changes.items():
            waiting.setdefault(name, {}).update((file.path, file.size) for file in change.adds)
    for name, files in waiting.items():
        for path in [path for path in files if path not in log_state.tables[name].files]:
            del files[path]
    live = {name: frozenset(files) for name, files in log_state.published_files().items()}
    return Looked(transaction, tables, live, waiting)


def table_findings(storage: Storage, looked: Looked, *, deep: bool) -> Iterator[Finding]:
    """What is wrong with the tables that the log knows."""
    snapshot = Snapshot(storage, looked.transaction, looked.tables)
    for name in sorted({*looked.live, *looked.tables}):
        yield from _sizes(storage, name, looked.waiting.get(name, {}))
        at = looked.tables.get(name)
        if at is None:
            continue
        yield from _log(storage, name, at.version, name in looked.waiting)
        try:
            files = snapshot.file_list(name)
        except RejectError as error:
            yield wrong(
                "tables", f"{name} log", f"the Delta log of {name} is damaged: {error}", f"{_COPY}: {_logs(name)}"
            )
            continue
        sizes = dict(zip(files["path"].to_pylist(), files["size_bytes"].to_pylist(), strict=True)) if len(files) else {}
        yield from _content(name, at.version, set(sizes), set(looked.live.get(name, ())))
        yield from _sizes(storage, name, sizes)
        if deep:
            yield from _read(storage, snapshot, name)


def _logs(name: str) -> str:
    return f"{paths.table_folder(name)}/_delta_log"


def _log(storage: Storage, name: str, published: int, is_waited_for: bool) -> Iterator[Finding]:
    """Whether the Delta log ends where the last publication says."""
    last = max(paths.numbers_in(storage.list(_logs(name))), default=-1)
    if last < published:
        yield wrong(
            "tables",
            f"{name} behind",
            f"the Delta log of {name} ends with version {last}, published is {published}",
            f"{_COPY}: {_logs(name)}",
        )
    if last > published and not is_waited_for:
        yield wrong(
            "tables",
            f"{name} ahead",
            f"the Delta log of {name} has version {last}, published is {published}: somebody else than the lake wrote "
            f"it ({', '.join(_operations(storage, name, published + 1, last))})",
            f"bring version {published} back with the tool that wrote it; nothing but the lake may write its tables",
        )


def _operations(storage: Storage, name: str, first: int, last: int) -> list[str]:
    """What commits say of themselves."""
    found = []
    for number in range(first, min(last, first + NAMES_MAX - 1) + 1):
        content = storage.read(f"{_logs(name)}/{number:020d}.json") or b""
        actions: list[Any] = []
        try:
            actions = [json.loads(line) for line in content.splitlines() if line.strip()]
        except ValueError:
            found.append(f"{number}: cut short")
            continue
        told: dict[str, Any] = next((action["commitInfo"] for action in actions if "commitInfo" in action), {})
        found.append(f"{number}: {told.get('operation', 'no operation')} by {told.get('engineInfo', 'nobody named')}")
    return found


def _content(name: str, version: int, delta: set[str], log: set[str]) -> Iterator[Finding]:
    """Whether the published version has the files that the lake's log says."""
    if delta == log:
        return
    parts = []
    if missing := log - delta:
        parts.append(f"lacks {len(missing)} that the lake's log has ({few(missing)})")
    if more := delta - log:
        parts.append(f"has {len(more)} that it has not ({few(more)})")
    yield wrong(
        "tables",
        f"{name} content",
        f"of the files, version {version} of {name} {' and '.join(parts)}",
        f"{_COPY}: {_logs(name)}; what the lake's log says is right",
    )


def _sizes(storage: Storage, name: str, sizes: dict[str, int]) -> Iterator[Finding]:
    """Whether live files are there, with their size."""
    missing, wrong = [], []
    for path, size in sorted(sizes.items()):
        found = storage.size(f"{paths.table_folder(name)}/{path}")
        if found is None:
            missing.append(path)
        elif found != size:
            wrong.append(f"{path} ({found} bytes, not {size})")
    if missing:
        yield _damaged(name, "missing", missing, "are missing")
    if wrong:
        yield _damaged(name, "size", wrong, "have a wrong size")


def _read(storage: Storage, snapshot: Snapshot, name: str) -> Iterator[Finding]:
    """Whether all values of the files can be read, and are as many as their statistics say."""
    files = snapshot.file_list(name)
    bad = []
    for at in range(len(files)):
        path, rows = str(files["path"][at].as_py()), files["num_records"][at].as_py()
        if storage.size(f"{paths.table_folder(name)}/{path}") is None:
            continue  # found by its size
        relation = snapshot.stored(name, files.slice(at, 1))
        # A hash of each whole row, so that every value is read and none need be held.
        sql = f'SELECT count(*) AS rows, bit_xor(hash("{name}")) AS hash FROM {stored_as(relation)}'  # noqa: S608
        try:
            found = run([relation], sql).arrow()["rows"][0].as_py()
        except RejectError as error:
            bad.append(f"{path} ({str(error).splitlines()[0]})")
            continue
        if found != rows:
            bad.append(f"{path} ({found} rows, not {rows})")
    if bad:
        yield _damaged(name, "content", bad, "cannot be read as written")


def _damaged(table: str, what: str, files: Sequence[str], how: str) -> Finding:
    evidence = f"{len(files)} live files of {table} {how}: {few(files)}"
    return wrong("files", f"{table} {what}", evidence, f"{_COPY}: into {paths.table_folder(table)}")


def few(names: Sequence[str] | set[str]) -> str:
    """The first names, and how many more there are."""
    shown = ", ".join(sorted(names)[:NAMES_MAX])
    return shown if len(names) <= NAMES_MAX else f"{shown} and {len(names) - NAMES_MAX} more"
