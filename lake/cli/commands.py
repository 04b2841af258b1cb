"""Register the subcommands of `edgewater lake`, and implement `tables`, `schema`, `drop` and `log`.

Guarantees: only `load`, `drop`, `maintain`, `minutes` and `doctor --repair` write to the lake or publish pending
transactions.

Limits: `log` shows RECORDS_SHOWN_MAX records by default. See `lake.cli.shared_options` and `lake.query.result` for the
limits on terminal output.
"""

import argparse
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from edgewater.cli.confirmation import add_yes_option, confirm
from edgewater.protocol.streams import PARTIALS_SUFFIX
from edgewater.text.plurals import count_of
from lake.cli.doctor import add_doctor_command
from lake.cli.keep_files import add_keep_files_command
from lake.cli.load import add_load_command
from lake.cli.maintain import add_maintain_command
from lake.cli.minutes import add_minutes_command
from lake.cli.query import add_query_command
from lake.cli.repair import add_repair_command
from lake.cli.shared_options import (
    add_command,
    add_json_option,
    open_selected_commits,
    print_json,
    print_table,
)
from lake.cli.show import add_show_command
from lake.cli.status import add_status_command

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot
    from lake.transaction_log.records import Record, RecordBody

RECORDS_SHOWN_MAX = 1000


def add_commands(parser: argparse.ArgumentParser) -> None:
    """Add the subcommands of `edgewater lake`."""
    commands = parser.add_subparsers(metavar="COMMAND", required=True)
    add_query_command(commands)
    add_json_option(
        add_command(
            commands,
            "tables",
            _run_tables,
            "list the tables with their rows, files and versions",
            "  edgewater lake tables\n  edgewater lake tables --dir /data/edgewater/lake --json\n",
            "For a table of partial aggregates, the count is that of the partial rows, which a query merges.",
        )
    )
    schema = add_command(
        commands,
        "schema",
        _run_schema,
        "list the columns of a table with their types and what they mean",
        "  edgewater lake schema readings\n  edgewater lake schema readings_1m --json\n",
        "For a table of partial aggregates, `fold` says how a query merges the partial rows of a group.",
    )
    schema.add_argument("table", metavar="TABLE", help="the name of a table, see `edgewater lake tables`")
    add_json_option(schema)
    add_load_command(commands)
    drop = add_command(
        commands,
        "drop",
        _run_drop,
        "delete all rows of one of your own tables, and hide it",
        "  edgewater lake drop prices\n",
        "The name can be used again, with any columns.",
    )
    drop.add_argument("table", metavar="TABLE", help="the name of a table, see `edgewater lake tables`")
    add_yes_option(drop)
    add_status_command(commands)
    add_maintain_command(commands)
    add_keep_files_command(commands)
    add_minutes_command(commands)
    log = add_command(
        commands,
        "log",
        _run_log,
        "show the records that are still in the lake's transaction log",
        "  edgewater lake log --limit 20\n",
    )
    log.add_argument(
        "--limit", type=int, default=RECORDS_SHOWN_MAX, metavar="N", help="the last N records; default: %(default)s"
    )
    add_json_option(log)
    add_show_command(commands)
    add_doctor_command(commands)
    add_repair_command(commands)


def _run_tables(arguments: argparse.Namespace) -> None:
    from lake.derived.catalog_listing import list_entries
    from lake.snapshots.catalog import KIND_NAMES

    snapshot = open_selected_commits(arguments).snapshot()
    rows = [
        {
            "table": name,
            "rows": snapshot.rows(name),
            "files": len(snapshot.as_stored().files(name)),
            "columns": len(snapshot.columns(name)),
            "version": snapshot.versions.get(name),
            "partials": any(column.fold for column in snapshot.columns(name)),
        }
        for name in snapshot.tables
    ]
    if arguments.json:
        print_json({**row, "transaction": snapshot.transaction} for row in rows)
        return
    if rows:
        print_table(rows, "")
    if snapshot.minutes_are_view:
        print("readings_1m: view over readings")
    for entry in list_entries(snapshot):
        # Scripts wait for a table to be listed here before they query it.
        if entry.name in snapshot.tables or entry.name in snapshot.saved_queries:
            print(f"{entry.name}: {KIND_NAMES[entry.kind]} of job {entry.job_name}")
    print(f"snapshot at transaction {snapshot.transaction}")


def _print_view_columns(snapshot: InternalSnapshot, view: str, *, as_json: bool) -> None:
    from lake.query.syntax.sql_parser import name_sql_types
    from lake.tables.sql_quoting import quote_identifier

    types = name_sql_types(snapshot.describe(f"FROM {quote_identifier(view)}", timezone="UTC"))
    rows = [{"column": name, "type": sql_type} for name, sql_type in types.items()]
    if as_json:
        print_json({"table": view, **row, "meaning": ""} for row in rows)
        return
    print_table(rows, "")
    print(f"{view} is a view, which plain Delta readers do not see; its types are those of SQL")


def _run_schema(arguments: argparse.Namespace) -> None:
    from edgewater.text.tables import escape_text
    from lake.tables.aggregate import is_mergeable
    from lake.tables.column_docs import describe_column
    from lake.views.table_listing import is_view

    snapshot = open_selected_commits(arguments).snapshot()
    if arguments.table not in snapshot.tables and is_view(snapshot, arguments.table):
        _print_view_columns(snapshot, arguments.table, as_json=arguments.json)
        return

    table = arguments.table.removesuffix(PARTIALS_SUFFIX)
    columns = snapshot.columns(table)
    mergeable = is_mergeable(columns)
    has_provenance = {"device", "epoch", "seq", "row"} <= {column.name for column in columns}
    if arguments.table != table and not mergeable:
        snapshot.columns(arguments.table)  # This raises an error that lists the existing tables.
    rows: list[dict[str, Any]] = [
        {
            "column": column.name,
            "type": column.type,
            **({"fold": column.fold} if mergeable else {}),
            "meaning": describe_column(table, column.name, has_provenance),
        }
        for column in columns
    ]
    if arguments.json:
        print_json({"table": arguments.table, **row} for row in rows)
        return
    print_table(rows, "")
    if snapshot.get_source(table) != table:
        print(f"{table} is a view over {snapshot.get_source(table)}, whose rows plain Delta readers do not see")
    elif mergeable:
        keys = ", ".join(escape_text(column.name) for column in columns if column.fold == "key")
        print(
            f"{table} is merged when it is read: one row for each {keys}; its partial rows are "
            f"{table}{PARTIALS_SUFFIX}, which is also what plain Delta readers see"
        )
    if table not in snapshot.tables:
        print(f"{table} has no rows yet")


def _run_drop(arguments: argparse.Namespace) -> None:
    from lake.refresh.dropping import describe_drop, drop_table

    with open_selected_commits(arguments) as lake:
        description = describe_drop(lake.snapshot(merged=False), arguments.table)
        confirm(f"Drop {description}?", arguments.yes)
        drop_table(lake, arguments.table)
    print(f"dropped {description}")


def _run_log(arguments: argparse.Namespace) -> None:
    rows = list(_describe_records(open_selected_commits(arguments).records()))
    latest = rows[max(0, len(rows) - max(0, arguments.limit)) :]
    if arguments.json:
        print_json(latest)
        return
    print_table(latest, "no records", whole=("record",))
    if len(latest) < len(rows):
        print(f"({len(latest):,} of {len(rows):,} records; --limit {len(rows)} shows all)")


def _describe_records(records: list[tuple[Record, str | None]]) -> Iterator[dict[str, Any]]:
    from lake.snapshots.time_travel import format_record_time

    for record, reason in records:
        yield {
            "number": record.number,
            "time": format_record_time(record.at_us),
            "record": type(record.body).__name__.lower(),
            "what": _summarize_record(record.body),
            "writer": record.writer,
            "void": reason,
        }


def _summarize_record(body: RecordBody) -> str:
    from lake.transaction_log.records import Abort, Decision, Lease

    if isinstance(body, Lease):
        return "given back" if body.duration_ms == 0 else f"for {body.duration_ms / 1000:g} s, replaces {body.replaces}"
    if isinstance(body, Abort):
        return f"staging {body.staging}"
    if isinstance(body, Decision):
        parts = []
        for name, change in sorted(body.changes.items()):
            count = sum(int(file.stats.get("numRecords", 0)) for file in change.adds)
            parts.append(
                f"{name} +{count_of(count, 'row')}"
                + (f" -{count_of(len(change.removes), 'file')}" if change.removes else "")
            )
        parts += [f"{link.job}/{link.partition} to offset {link.offset}" for link in body.links if "/" not in link.job]
        # A position such as `<table>/refresh` has a state instead of an offset, often in several slots.
        states = dict.fromkeys(link.job.rpartition("/") for link in body.links if "/" in link.job)
        parts += [f"{kind} state of {name}" for name, _, kind in states]
        return ", ".join(parts) or "nothing"
    return f"snapshot through {body.through}"
