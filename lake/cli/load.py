"""The command `edgewater lake load`, which creates a table from a file, for example to join with device data.

Guarantees: the table is written completely or not at all. One that a stream has entered is dropped first.
"""

import argparse
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.errors import RejectError, quote_value
from edgewater.text.escaping import escape_text
from edgewater.text.plurals import count_of
from lake.cli.shared_options import add_command, open_selected_commits, open_selected_lake

if TYPE_CHECKING:
    import pyarrow as pa

    from lake.snapshots.internal_snapshot import InternalSnapshot

_EXAMPLES = """\
  edgewater lake load boilers boilers.csv
  edgewater lake load boilers boilers.csv --replace
  edgewater query "SELECT site, avg(value) FROM readings JOIN boilers USING (device) GROUP BY site"
"""
_DESCRIPTION = """\
The first line names the columns. For measurements with times use `edgewater import`."""


def add_load_command(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    summary = "create a table from a CSV file, a spreadsheet or a Parquet file"
    parser = add_command(commands, "load", _run_load, summary, _EXAMPLES, _DESCRIPTION)
    parser.add_argument("table", metavar="TABLE", help="its name in queries")
    parser.add_argument("file", type=Path, metavar="FILE", help="CSV (also compressed), a spreadsheet or Parquet")
    parser.add_argument("--replace", action="store_true", help="replace the table if it exists")
    parser.add_argument("--sheet", default="", metavar="NAME", help="the sheet of a workbook that has several")
    parser.add_argument("--encoding", default="", metavar="NAME", help="such as cp1252 or utf-16 (default: UTF-8)")
    parser.add_argument("--delimiter", default="", metavar="CHAR", help="or tab, or spaces (default: detected)")
    parser.add_argument(
        "--decimal", default="", choices=(".", ","), metavar="SIGN", help="the decimal separator (default: detected)"
    )
    parser.add_argument(
        "--date-order",
        default="",
        choices=("dmy", "mdy"),
        metavar="ORDER",
        help="field order in dates such as 03/04/2024: dmy or mdy",
    )
    parser.add_argument(
        "--timezone",
        default="",
        metavar="NAME",
        help="zone of times without an offset, such as Europe/Berlin (default: the project's, or UTC)",
    )


def _run_load(arguments: argparse.Namespace) -> None:
    from edgewater.file_formats import FileOptions
    from edgewater.file_formats.reading.local_times import parse_timezone
    from edgewater.settings.project import find_settings_file
    from lake.file_tables.arrow_table import read_arrow_table
    from lake.project_zone import find_timezone
    from lake.refresh.reloading import may_have_been_loaded, reload_table
    from lake.snapshot import unwrap_snapshot
    from lake.tables.schema import BUILTIN_TABLES
    from lake.user_transactions.guard import check_user_append

    name: str = arguments.table
    options = FileOptions(
        sheet=arguments.sheet,
        encoding=arguments.encoding,
        delimiter=arguments.delimiter,
        decimal=arguments.decimal,
        date_order=arguments.date_order,
        timezone=arguments.timezone,
    )
    parse_timezone(options.timezone)
    with open_selected_commits(arguments) as commits:
        project_zone = find_timezone(commits, find_settings_file(None, arguments.dir))

    with open_selected_lake(arguments) as lake:
        snapshot = unwrap_snapshot(lake.snapshot())
        check_user_append(snapshot, name)
        types = {column.name: column.type for column in snapshot.columns(name)} if name in snapshot.tables else {}
        has_device_data = bool(types) and (name in BUILTIN_TABLES or {"epoch", "seq"} <= types.keys())
        if has_device_data and not may_have_been_loaded(snapshot, name):
            raise RejectError(f"table {name} holds device data and cannot be replaced; choose another name")
        if types and not arguments.replace:
            raise RejectError(f"there is a table {name} already; add --replace to overwrite it")
        texts = {column for column, kind in types.items() if kind == "string"}
        rows, notes = read_arrow_table(arguments.file, options, texts, project_zone)
        for note in [*notes, *_describe_padded_texts(rows)]:
            print(escape_text(note))
        for field in rows.schema:
            if field.type == "string" and types.get(field.name, "string") != "string":
                rows = _drop_empty_column(name, rows, field.name)
            elif field.name in texts:
                _check_text_column(name, field)

        if has_device_data:
            _check_loaded_columns(name, [*types], rows.column_names)
            with open_selected_commits(arguments) as commits:
                reload_table(commits, name, rows)
        else:
            with lake.transaction() as transaction:
                transaction.overwrite(name, rows)
        reader_notes = _describe_recomputing_steps(snapshot, name)
        if types:
            reader_notes += _describe_frozen_readers(snapshot, name)
    print(f"table {name} has {count_of(rows.num_rows, 'row')}: {', '.join(rows.column_names)}")
    for note in reader_notes:
        print(note)


def _describe_padded_texts(rows: pa.Table) -> list[str]:
    """Name the columns with spaces around a text. Only Parquet can have them, whose values are loaded as they are."""
    import pyarrow as pa
    import pyarrow.compute as pc

    notes = []
    for name, column in zip(rows.column_names, rows.columns, strict=True):
        kind = column.type.value_type if pa.types.is_dictionary(column.type) else column.type
        if kind not in (pa.string(), pa.large_string(), pa.string_view()):
            continue

        texts = column.cast(pa.large_string())
        trimmed = pc.utf8_trim_whitespace(texts)
        padded = texts.filter(pc.and_(pc.not_equal(texts, trimmed), pc.not_equal(trimmed, "")))
        if len(padded):
            notes.append(
                f"note: column {quote_value(name)} has {count_of(len(padded), 'text')} with surrounding spaces, "
                f"such as {quote_value(padded[0].as_py())}; a join compares the spaces too, so remove them from keys"
            )
    return notes


def _check_loaded_columns(table: str, stored: list[str], loaded: list[str]) -> None:
    """Raise RejectError unless the table begins with the file's columns, as it does if such a file created it."""
    if {*loaded} != {*stored[: len(loaded)]}:
        raise RejectError(
            f"table {table} holds device data and cannot be replaced; if you loaded it before a stream added rows, "
            f"give a file with the columns that it had then, which come first in: {', '.join(stored)}"
        )


def _describe_recomputing_steps(snapshot: InternalSnapshot, table: str) -> list[str]:
    """Name the steps that replay past rows when `table` changes, because that also applies their saved edits."""
    from lake.snapshots.catalog import find_readers

    # Final tables and the steps that read the log never change a result, so they pass no change on.
    following = [entry for entry in snapshot.catalog if entry.kind in ("view", "stored", "keyed")]
    tables_by_step: dict[tuple[str, str], list[str]] = {}
    for entry in find_readers(following, [table]):
        if entry.kind == "keyed" and entry.name in snapshot.tables and snapshot.rows(entry.name):
            tables_by_step.setdefault((entry.job_name, entry.progress_name), []).append(entry.name)

    return [
        f"note: job {job} will recompute past results in {', '.join(tables)} with the step's current code, "
        "if the step's input has changed"
        for (job, _), tables in tables_by_step.items()
    ]


def _describe_frozen_readers(snapshot: InternalSnapshot, table: str) -> list[str]:
    from lake.derived.readers import list_readers
    from lake.derived.status import describe_partial_change
    from lake.transaction_log.regions import BEFORE_ALL

    notes = []
    for reader in list_readers(snapshot):
        horizon = max(progress.horizon for progress in reader.slots)
        if reader.entry.kind != "final" and horizon > BEFORE_ALL and reader.needs_table(snapshot, table):
            notes.append(f"note: table {reader.entry.name}: {describe_partial_change(table, horizon)}")
    return notes


def _check_text_column(table: str, field: pa.Field) -> None:
    """Raise RejectError if a Parquet file has numbers, times or booleans where the table has text."""
    import pyarrow as pa

    if pa.types.is_decimal(field.type) or (pa.types.is_primitive(field.type) and not pa.types.is_null(field.type)):
        raise RejectError(
            f"column {quote_value(field.name)} is text in table {table} but {field.type} in this file, and --replace "
            f"keeps the types of a table; run `edgewater lake drop {table}`, and load the file again"
        )


def _drop_empty_column(table: str, rows: pa.Table, column: str) -> pa.Table:
    """Drop a column of text for which the table has another type, if it is empty. Raise RejectError otherwise."""
    if any(rows[column].unique().to_pylist()):
        raise RejectError(
            f"column {quote_value(column)} is text in this file but not in table {table}, and --replace keeps the "
            "types of a table; correct the file, or load it under another name"
        )
    return rows.drop_columns([column])
