"""`edgewater lake show N`: one transaction, what it changed, what became of it.

**Bounds**: what is still in the log; a terminal shows `FILES_SHOWN_MAX` files.
"""

from __future__ import annotations

import argparse
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from edgewater.errors import EdgewaterError, RejectError
from lake.cli.shared_options import add_command, add_json_option, opened_commits, print_json, print_table

if TYPE_CHECKING:
    from lake.commits import Commits
    from lake.transaction_log.records import Blob, Change, Decision, Record

__all__ = ["FILES_SHOWN_MAX", "add_show_command"]

FILES_SHOWN_MAX = 20

_VOID = {
    "expired": "too many transactions came between its staging and its decision",
    "decided": "it was decided before",
    "aborted": "it was given up before",
    "chain": "another process had moved on one of its partitions",
    "files": "a file that it removes was removed before",
    "schema": "it does not go with the columns of a table",
}

Records = list[tuple["Record", str | None]]


def add_show_command(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add `show`."""
    parser = add_command(
        commands,
        "show",
        _show,
        "show one transaction: its files and rows, its partitions, when it became visible",
        "  edgewater lake show 17\n  edgewater lake show 17 --json\n",
        "`edgewater lake log` lists the transactions that are still in the log.",
    )
    parser.add_argument("number", type=int, metavar="N", help="the number of a transaction")
    add_json_option(parser)


def _show(arguments: argparse.Namespace) -> None:
    from edgewater.text.tables import escaped

    here = opened_commits(arguments)
    found = described(here, arguments.number)
    if arguments.json:
        print_json([found])
        return
    print(f"transaction {found['number']}, {found['time']}, by {escaped(found['writer'])}")
    print(f"staged as {found['staging']}" + (f"; {escaped(found['note'])}" if found["note"] else ""))
    tables = [
        {key: value for key, value in each.items() if key not in ("added", "removed")} for each in found["tables"]
    ]
    if tables:
        print()
        print_table(tables, "")
    files = [
        {"table": each["table"], "file": f"{sign} {file['path']}", "rows": file["rows"], "bytes": file["bytes"]}
        for each in found["tables"]
        for sign, key in (("+", "added"), ("-", "removed"))
        for file in each[key]
    ]
    if files:
        print()
        print_table(files[:FILES_SHOWN_MAX], "", whole=("file",))
        if len(files) > FILES_SHOWN_MAX:
            print(f"({FILES_SHOWN_MAX} of {len(files):,} files; --json gives all)")
    if found["links"]:
        print()
        print_table(found["links"], "")
    print()
    if found["void"]:
        print(f"does not count ({found['void']}): {_VOID[found['void']]}")
    elif found["published"]:
        seen = found["published"]
        print(f"visible since {seen['time']}: record {seen['number']}, the snapshot through {seen['through']}")
    else:
        print("counts, and is not visible yet")


def described(here: Commits, number: int) -> dict[str, Any]:
    """What there is to say about transaction `number`. RejectError: it is none, or not in the log any more."""
    from lake.time_travel import time_text
    from lake.transaction_log.records import Decision, Publication

    records = here.records()
    by_number = {record.number: (record, reason) for record, reason in records}
    if number not in by_number:
        raise RejectError(_absent(number, sorted(by_number)))
    record, void = by_number[number]
    body = record.body
    if not isinstance(body, Decision):
        raise RejectError(
            f"record {number} is no transaction but a {type(body).__name__.lower()}; `edgewater lake log` lists all"
        )
    published = next(
        (
            each
            for each, reason in records
            if reason is None and isinstance(each.body, Publication) and each.body.through >= number
        ),
        None,
    )
    rows = _known_rows(here, records, record, body)
    return {
        "number": number,
        "time": time_text(record.at_us),
        "writer": record.writer,
        "staging": body.staging,
        "note": body.note,
        "void": void,
        "tables": [_table(name, change, rows) for name, change in sorted(body.changes.items())],
        "links": [
            {
                "job": link.job,
                "partition": link.partition,
                "origin": link.origin,
                "offset": link.offset,
                "topic id": link.topic_id,
                "state bytes": sum(_size(blob) for blob in (link.state.base, *link.state.deltas)),
                "outbox": link.outbox.count if link.outbox else 0,
            }
            for link in body.links
        ],
        "published": None
        if published is None or void is not None
        else {
            "number": published.number,
            "time": time_text(published.at_us),
            "writer": published.writer,
            "through": published.body.through,  # type: ignore[union-attr]
        },
    }


def _absent(number: int, known: list[int]) -> str:
    if number < 1:
        return f"transactions are numbered from 1, there is no {number}"
    if not known:
        return f"there is no transaction {number}: the log has no records" + (", it was cleaned" if number else "")
    if number > known[-1]:
        return f"there is no transaction {number} yet, the last record is {known[-1]}"
    return f"transaction {number} was cleaned from the log, which begins with record {known[0]}"


def _size(blob: Blob | None) -> int:
    return blob.size if blob else 0


def _known_rows(here: Commits, records: Records, record: Record, decision: Decision) -> dict[str, int]:
    """Path -> rows, of the files that the decision adds or removes, as far as anything still tells."""
    from lake.transaction_log.records import Decision

    found: dict[str, int] = {}
    for each, _ in records:
        if isinstance(each.body, Decision):
            for change in each.body.changes.values():
                found.update((file.path, int(file.stats.get("numRecords", 0))) for file in change.adds)
    if all(file.path in found for change in decision.changes.values() for file in change.removes):
        return found
    try:
        before = here.snapshot(datetime.fromtimestamp(record.at_us / 1e6, UTC))
    except EdgewaterError:
        return found  # it is not kept, or not there: the rows of files from before the log are not known
    # By clocks that go wrong it may hold this transaction already; then it tells nothing about what was removed.
    for table in decision.changes:
        if table in before.tables and before.transaction < record.number:
            files = before.file_list(table)
            found.update(zip(files["path"].to_pylist(), files["num_records"].to_pylist(), strict=True))
    return found


def _table(name: str, change: Change, rows: dict[str, int]) -> dict[str, Any]:
    removed = [rows.get(file.path) for file in change.removes]
    return {
        "table": name,
        "files added": len(change.adds),
        "rows added": sum(rows.get(file.path) or 0 for file in change.adds),
        "bytes added": sum(file.size for file in change.adds),
        "files removed": len(change.removes),
        "rows removed": None if None in removed else sum(count for count in removed if count is not None),
        "bytes removed": sum(file.size for file in change.removes),
        "columns": len(change.schema) if change.schema else None,
        "rows change": change.data_change,
        "added": [{"path": file.path, "bytes": file.size, "rows": rows.get(file.path)} for file in change.adds],
        "removed": [{"path": file.path, "bytes": file.size, "rows": rows.get(file.path)} for file in change.removes],
    }
