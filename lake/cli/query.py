"""The command `edgewater query`, which runs one SELECT and outputs a table, CSV, JSON, Parquet, Excel or charts.

Guarantees: `--output` replaces its file only once the complete result has been written.

Limits: CSV, JSON and Parquet are streamed, so they can have any size. A table counts up to ROWS_COUNTED_MAX rows and
shows ROWS_SHOWN_MAX. Charts accept ROWS_CHARTED_MAX rows, and Excel as many as a sheet holds.
"""

import argparse
import io
import os
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

from edgewater.cli.parser import parse_wait
from edgewater.errors import EdgewaterError, RejectError, StopError, quote_value
from edgewater.system.files.atomic_files import Sync, open_replacement
from lake.cli.query_source import add_sign_in_options, take_selected_snapshot
from lake.cli.shared_options import (
    configure_command,
    get_binary_stdout,
    get_ellipsis,
    get_terminal_width,
    is_stdout_utf8,
)

if TYPE_CHECKING:
    from lake.query.engine import ResultStream
    from lake.snapshot import Snapshot

ROWS_SHOWN_MAX = 1000
ROWS_COUNTED_MAX = 1_000_000
ROWS_CHARTED_MAX = 1_000_000

_FORMATS = ("table", "csv", "json", "xlsx", "parquet")
_FORMAT_BY_SUFFIX = {
    ".csv": "csv",
    ".json": "json",
    ".jsonl": "json",
    ".ndjson": "json",
    ".parquet": "parquet",
    ".txt": "table",
    ".xlsx": "xlsx",
}
_BINARY_FORMATS = {"parquet": "Parquet", "xlsx": "An Excel workbook"}
_DEFAULT_CHART_WIDTH = 80
_SIZE_PATTERN = re.compile(r"(\d+(?:\.\d+)?)\s*([KMGT]?)i?B?", re.IGNORECASE)

_HELP = "run a SQL query over the lake's tables"
_EXAMPLES = """\
  edgewater query "SELECT device, count(*) FROM readings GROUP BY device"
  edgewater query "FROM readings WHERE device = 'pi4' ORDER BY ts DESC LIMIT 10"
  edgewater query "SELECT minute, mean FROM readings_1m WHERE name = 'temperature'" --chart
  edgewater query "FROM readings" --output readings.parquet
  edgewater query "FROM latest" --dir https://server:8088 --user anna --ca authorities.pem
  edgewater query "FROM wide" --timezone Europe/Berlin --output readings.xlsx
"""
_DESCRIPTION = """\
The SQL is DuckDB's. A query sees one consistent snapshot of all tables, never part of a transaction.
`edgewater lake tables` lists them, `edgewater lake schema TABLE` their columns; readings_1m is merged to one row
per device, name and minute. A query can only read the lake's tables. It cannot access files or the network.

CSV contains strings exactly as they were stored, in quotes. Spreadsheet programs run strings that begin with
= + - or @ as formulas; add --spreadsheet to prevent that. JSON has one object per line.
An Excel workbook (xlsx) has real dates, never has formulas, and holds up to 1,048,575 rows."""


def add_query_command(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add `query` to `edgewater lake`."""
    add_query_options(commands.add_parser("query", help=_HELP))


def add_query_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that `edgewater query` and `edgewater lake query` share."""
    examples = _EXAMPLES.replace("edgewater query", parser.prog)
    configure_command(parser, _run_query, _HELP, examples, _DESCRIPTION, remote=True)
    parser.add_argument("sql", metavar="SQL", help="one SELECT statement in DuckDB's SQL")
    parser.add_argument(
        "--format", choices=_FORMATS, help="default: from the extension of the --output file, otherwise table"
    )
    parser.add_argument("--output", metavar="FILE", help="write to FILE atomically; default: standard output")
    parser.add_argument("--chart", action="store_true", help="plot the numeric columns against the first column")
    parser.add_argument(
        "--at",
        metavar="WHEN",
        help="transaction N (the first snapshot that holds it), a time as 2026-01-01T00:00Z or '10 minutes ago' (the "
        "last snapshot by then); default: now",
    )
    parser.add_argument(
        "--timezone",
        metavar="NAME",
        help="show times, and begin calendar days, in this zone, such as Europe/Berlin; default: the project's, or UTC",
    )
    parser.add_argument("--spreadsheet", action="store_true", help="escape CSV strings that look like formulas")
    parser.add_argument("--timeout-s", type=parse_wait, metavar="N", help="time out after N seconds; default: never")
    parser.add_argument(
        "--memory", metavar="SIZE", help="memory limit, such as 500MB or 2GB; default: 80 %% of the machine's"
    )
    add_sign_in_options(parser)


def _run_query(arguments: argparse.Namespace) -> None:
    target = None if arguments.output is None else Path(arguments.output)
    output_format = _choose_format(arguments, target)
    snapshot = take_selected_snapshot(arguments)
    memory_bytes = None if arguments.memory is None else _parse_memory_size(arguments.memory)
    sql = _decode_sql_argument(arguments.sql)
    with snapshot.stream(sql, timeout_s=arguments.timeout_s, memory_bytes=memory_bytes) as result:
        writer = _ResultWriter(sql, result, snapshot, spreadsheet=arguments.spreadsheet)
        if target is not None:
            with _open_for_atomic_replace(target) as output:
                writer.write_to_file(output_format, output)
        elif output_format == "table":
            print(writer.format_table())
        elif output_format == "chart":
            print(writer.format_charts())
        elif sys.stdout.isatty():
            writer.write_to_terminal(output_format)
        else:
            writer.write_to_file(output_format, get_binary_stdout())

    if result.note:
        print(f"note: {result.note}", file=sys.stderr)
    _warn_of_mistakes(snapshot, sql)


def _warn_of_mistakes(snapshot: Snapshot, sql: str) -> None:
    from lake.snapshots.saved_queries import JOB_TABLES, load_saved_queries
    from lake.views.query_lint import lint_row_order, lint_unix_times

    views = {}
    if JOB_TABLES in snapshot.tables:
        try:
            views = load_saved_queries(snapshot.query(f"FROM {JOB_TABLES}").arrow())
        except EdgewaterError as error:  # The result has been written, so the command must not fail.
            print(f"note: the views of jobs were not checked for mistakes: {error}", file=sys.stderr)

    def is_valid(select: str) -> bool:
        try:
            snapshot.query(f"FROM ({select}) LIMIT 0")
        except EdgewaterError:
            return False
        return True

    for warning in lint_row_order(sql, views) + lint_unix_times(sql, snapshot.timezone, is_valid):
        print(f"warning: {warning}", file=sys.stderr)


def _decode_sql_argument(text: str) -> str:
    """Recover non-ASCII characters of an argument in an ASCII locale. Raise RejectError if it is not valid UTF-8."""
    if text.isprintable() or not any(0xDC80 <= ord(character) <= 0xDCFF for character in text):
        return text
    try:
        return os.fsencode(text).decode()
    except UnicodeDecodeError:
        raise RejectError(
            "the SQL has bytes that are not valid UTF-8; set a locale that supports its characters, such as C.UTF-8"
        ) from None


def _choose_format(arguments: argparse.Namespace, target: Path | None) -> str:
    """Return the output format. Raise RejectError if the options conflict."""
    if arguments.chart:
        if arguments.format or target is not None:
            raise RejectError("--chart draws on the terminal; leave out --format and --output, or --chart")
        return "chart"
    output_format: str | None = arguments.format
    if output_format is None:
        output_format = "table" if target is None else _FORMAT_BY_SUFFIX.get(target.suffix.lower())
    if output_format is None:
        raise RejectError(
            f"the name {quote_value(str(target))} implies no format; "
            f"give --format {', '.join(_FORMATS[:-1])} or parquet"
        )
    if arguments.spreadsheet and output_format != "csv":
        raise RejectError(f"--spreadsheet is about CSV, this is {output_format}; add --format csv")
    if output_format in _BINARY_FORMATS and target is None and sys.stdout.isatty():
        name = _BINARY_FORMATS[output_format]
        raise RejectError(f"{name} is not for a terminal; add --output FILE, or send it into a pipe")
    return output_format


def _parse_memory_size(text: str) -> int:
    match = _SIZE_PATTERN.fullmatch(text.strip())
    if match is None:
        raise RejectError(f"--memory {quote_value(text)} is not a size; write it like 500MB or 2GB")
    return int(float(match[1]) * 1000 ** " KMGT".index(match[2].upper() or " "))


class _ResultWriter:
    """Writes a streamed query result in one of the output formats."""

    def __init__(self, sql: str, answer: ResultStream, snapshot: Snapshot, *, spreadsheet: bool) -> None:
        self._sql = sql
        self._result = answer
        self._snapshot = snapshot
        self._spreadsheet = spreadsheet

    def write_to_file(self, output_format: str, output: BinaryIO) -> None:
        """Write the result as Excel or Parquet, or as CSV, JSON or a table in UTF-8."""
        if output_format == "xlsx":
            self._write_excel(output)
            return
        if output_format == "parquet":
            self._write_parquet(output)
            return
        text = io.TextIOWrapper(output, "utf-8", newline="", write_through=True)
        try:
            if output_format == "csv":
                self._write_csv(text)
            elif output_format == "json":
                self._write_json(text)
            else:
                text.write(self.format_table(None, "…") + "\n")
        finally:
            text.detach()

    def write_to_terminal(self, output_format: str) -> None:
        """Print CSV or JSON with terminal control characters escaped."""
        from edgewater.text.tables import escape_text

        class Escaping(io.TextIOBase):
            def write(self, text: str) -> int:
                sys.stdout.write("\n".join(map(escape_text, text.split("\n"))))
                return len(text)

        write = self._write_csv if output_format == "csv" else self._write_json
        write(Escaping())

    def _write_csv(self, output: io.TextIOBase) -> None:
        from lake.output.output_formats import write_csv

        write_csv(self._result.schema, self._result, output, spreadsheet=self._spreadsheet)  # type: ignore[arg-type]

    def _write_json(self, output: io.TextIOBase) -> None:
        from lake.output.output_formats import write_json

        write_json(self._result.schema, self._result, output)  # type: ignore[arg-type]

    def _write_excel(self, output: BinaryIO) -> None:
        from lake.output.excel_output import write_excel

        write_excel(self._result.schema, self._result, output)

    def _write_parquet(self, output: BinaryIO) -> None:
        from lake.output.output_formats import write_parquet

        write_parquet(self._result.schema, self._result, output)

    def format_table(self, width: int | None = -1, mark: str | None = None) -> str:
        """Format the first rows as a table. A `width` of -1 means the terminal's width."""
        import pyarrow as pa

        from lake.cli.units import add_units
        from lake.query.result import Result

        head = []
        head_rows = rows = 0
        for batch in self._result:
            if head_rows < ROWS_SHOWN_MAX:
                head.append(batch.slice(0, ROWS_SHOWN_MAX - head_rows))
                head_rows += head[-1].num_rows
            rows += batch.num_rows
            if rows > ROWS_COUNTED_MAX:
                break
        total = f"more than {ROWS_COUNTED_MAX:,}" if rows > ROWS_COUNTED_MAX else f"{rows:,}"
        first_rows = pa.Table.from_batches(head, self._result.schema)
        return Result(add_units(self._snapshot, first_rows, self._sql)).render(
            ROWS_SHOWN_MAX,
            width=get_terminal_width() if width == -1 else width,
            ellipsis=mark or get_ellipsis(),
            total=total if rows > head_rows else None,
        )

    def format_charts(self) -> str:
        """Draw the result as charts. Raise RejectError if it has nothing to plot or too many rows."""
        import pyarrow as pa

        from lake.output.result_charts import render_charts

        batches = []
        rows = 0
        for batch in self._result:
            batches.append(batch)
            rows += batch.num_rows
            if rows > ROWS_CHARTED_MAX:
                raise RejectError(
                    f"more than {ROWS_CHARTED_MAX:,} rows are too many for a chart; aggregate in the query, for "
                    "instance time_bucket(INTERVAL 1 MINUTE, ts) with avg(value)"
                )
        table = pa.Table.from_batches(batches, self._result.schema)
        return "\n".join(
            render_charts(table, width=get_terminal_width() or _DEFAULT_CHART_WIDTH, ascii_only=not is_stdout_utf8())
        )


@contextmanager
def _open_for_atomic_replace(target: Path) -> Iterator[BinaryIO]:
    """Yield a file that replaces `target` if the block succeeds. Raise StopError if it cannot be written."""
    real = Path(os.path.realpath(target))
    if real.is_dir():
        raise StopError(f"{target} is a directory; give --output the name of a file")
    # A device or a pipe is written to, never replaced.
    is_special = real.exists() and not real.is_file()
    try:
        with real.open("wb") if is_special else open_replacement(real, Sync.FILE) as output:
            yield output
    except BrokenPipeError:
        raise
    except OSError as error:
        raise StopError(
            f"cannot write {target}: {error.strerror or error}; give --output another path, or free up space"
        ) from error
