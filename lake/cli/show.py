"""The command `edgewater lake show N`, which shows what one transaction changed and whether it is visible.

Limits: the transaction must still be in the transaction log. Without `--json`, FILES_SHOWN_MAX files are listed.
"""

import argparse
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from edgewater.errors import EdgewaterError, RejectError
from lake.cli.shared_options import add_command, add_json_option, open_selected_commits, print_json, print_table

if TYPE_CHECKING:
    from lake.commits import Commits
    from lake.transaction_log.records import Blob, Decision, Record, TableChange

FILES_SHOWN_MAX = 20

_REJECTION_REASONS = {
    "expired": "too many other transactions were committed after it was staged",
    "decided": "it had already been committed",
    "aborted": "it had already been aborted",
    "chain": "another process had advanced one of its partitions",
    "files": "a file that it removes had already been removed",
    "schema": "it does not match the schema of a table",
}

type Records = list[tuple[Record, str | None]]


def add_show_command(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = add_command(
        commands,
        "show",
        _run_show,
        "show one transaction: its files and rows, its partitions, when it became visible",
        "  edgewater lake show 17\n  edgewater lake show 17 --json\n",
        "`edgewater lake log` lists the transactions that are still in the log.",
    )
    parser.add_argument("number", type=int, metavar="N", help="the number of a transaction")
    add_json_option(parser)


def _run_show(arguments: argparse.Namespace) -> None:
    from edgewater.text.tables import escape_text

    commits = open_selected_commits(arguments)
    transaction = describe_transaction(commits, arguments.number)
    if arguments.json:
        print_json([transaction])
        return
    print(f"transaction {transaction['number']}, {transaction['time']}, by {escape_text(transaction['writer'])}")
    print(
        f"staged as {transaction['staging']}" + (f"; {escape_text(transaction['note'])}" if transaction["note"] else "")
    )
    tables = [
        {key: value for key, value in table.items() if key not in ("added", "removed")}
        for table in transaction["tables"]
    ]
    if tables:
        print()
        print_table(tables, "")
    files = [
        {"table": table["table"], "file": f"{sign} {file['path']}", "rows": file["rows"], "bytes": file["bytes"]}
        for table in transaction["tables"]
        for sign, key in (("+", "added"), ("-", "removed"))
        for file in table[key]
    ]
    if files:
        print()
        print_table(files[:FILES_SHOWN_MAX], "", whole=("file",))
        if len(files) > FILES_SHOWN_MAX:
            print(f"({FILES_SHOWN_MAX} of {len(files):,} files; --json gives all)")
    if transaction["links"]:
        print()
        print_table(transaction["links"], "")
    print()
    if transaction["void"]:
        print(f"rejected ({transaction['void']}): {_REJECTION_REASONS[transaction['void']]}")
    elif transaction["published"]:
        publication = transaction["published"]
        print(
            f"visible since {publication['time']}: record {publication['number']}, "
            f"the snapshot through {publication['through']}"
        )
    else:
        print("committed, but not visible yet")


def describe_transaction(commits: Commits, number: int) -> dict[str, Any]:
    """Return the details of a transaction as a JSON-serializable dict.

    Raise RejectError if the record is not a transaction or is not in the transaction log.
    """
    from lake.snapshots.time_travel import format_record_time
    from lake.transaction_log.records import Decision, Publication

    records = commits.records()
    by_number = {record.number: (record, reason) for record, reason in records}
    if number not in by_number:
        raise RejectError(_explain_missing_record(number, sorted(by_number)))
    record, rejection = by_number[number]
    body = record.body
    if not isinstance(body, Decision):
        raise RejectError(
            f"record {number} is not a transaction but a {type(body).__name__.lower()}; `edgewater lake log` lists all"
        )
    published = next(
        (
            candidate
            for candidate, reason in records
            if reason is None and isinstance(candidate.body, Publication) and candidate.body.through >= number
        ),
        None,
    )
    rows = _collect_row_counts(commits, records, record, body)
    return {
        "number": number,
        "time": format_record_time(record.at_us),
        "writer": record.writer,
        "staging": body.staging,
        "note": body.note,
        "void": rejection,
        "tables": [_describe_table_change(name, change, rows) for name, change in sorted(body.changes.items())],
        "links": [
            {
                "job": link.job,
                "partition": link.partition,
                "origin": link.origin,
                "offset": link.offset,
                "topic id": link.topic_id,
                "state bytes": sum(_get_blob_size(blob) for blob in (link.state.base, *link.state.deltas)),
                "outbox": link.outbox.count if link.outbox else 0,
            }
            for link in body.links
        ],
        "published": None
        if published is None or rejection is not None
        else {
            "number": published.number,
            "time": format_record_time(published.at_us),
            "writer": published.writer,
            "through": published.body.through,  # type: ignore[union-attr]
        },
    }


def _explain_missing_record(number: int, existing: list[int]) -> str:
    if number < 1:
        return f"transactions are numbered from 1, there is no {number}"
    if not existing:
        return f"there is no transaction {number}: the log has no records" + (", it was cleaned" if number else "")
    if number > existing[-1]:
        return f"there is no transaction {number} yet, the last record is {existing[-1]}"
    return f"transaction {number} was cleaned from the log, which begins with record {existing[0]}"


def _get_blob_size(blob: Blob | None) -> int:
    return blob.size if blob else 0


def _collect_row_counts(commits: Commits, records: Records, record: Record, decision: Decision) -> dict[str, int]:
    """Return the row counts by path of the files that the commit adds or removes, as far as they are still known."""
    from lake.transaction_log.records import Decision

    row_counts: dict[str, int] = {}
    for other, _ in records:
        if isinstance(other.body, Decision):
            for change in other.body.changes.values():
                row_counts.update((file.path, int(file.stats.get("numRecords", 0))) for file in change.adds)
    if all(file.path in row_counts for change in decision.changes.values() for file in change.removes):
        return row_counts
    try:
        before = commits.snapshot(datetime.fromtimestamp(record.at_us / 1e6, UTC))
    except EdgewaterError:
        # The earlier snapshot is unavailable, so the row counts of files that predate the log stay unknown.
        return row_counts
    # With clock skew, the snapshot may already include this transaction, and so lack the removed files.
    for table in decision.changes:
        if table in before.tables and before.transaction < record.number:
            files = before.as_stored().file_list(table)
            row_counts.update(zip(files["path"].to_pylist(), files["num_records"].to_pylist(), strict=True))
    return row_counts


def _describe_table_change(name: str, change: TableChange, rows: dict[str, int]) -> dict[str, Any]:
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
