"""Define `edgewater import`, which loads files of readings into a running stack, each row exactly once."""

from __future__ import annotations

import argparse
import functools
import json
import os
import shlex
import sys
import time
import unicodedata
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from edge_agent.cli.file_options import FILE_OPTIONS, add_file_options, parse_file_options
from edge_agent.cli.import_sources import check_source_options, open_file_source
from edge_agent.cli.import_target import DIRECTORY_DEFAULT, find_import_target, open_importer
from edge_agent.cli.server_features import open_query
from edgewater.cli.parser import parse_timeout
from edgewater.errors import RejectError, SettingsError, StopError, quote_value
from edgewater.protocol.names import (
    CHILD_SEPARATOR,
    check_device,
    child_device,
    describe_name_hazard,
    get_gateway,
)
from edgewater.settings.project import read_project_timezone
from edgewater.system.clock import SystemClock
from edgewater.text.escaping import escape_lines, escape_text
from edgewater.text.plurals import count_of, format_days

if TYPE_CHECKING:
    from edge_agent.file_import.imports.import_history import ImportRequest, PlannedImport
    from edge_agent.file_import.imports.import_run import ImportCounts
    from edge_agent.file_import.imports.import_store import ImportRecord
    from edgewater.file_formats import FileOptions, Plan, Question, RowSource

_EXIT_INTERRUPTED = 130
_PREVIEW_ROWS = 5
_NAME_LINES_MAX = 4
_QUERY = Path("query")
"""Takes the place of the file in the messages of --sql."""
_COMPRESSION_SUFFIXES = {".gz", ".bz2", ".xz", ".zip"}
_EXAMPLES = """examples:
  edgewater import kitchen.csv
  edgewater import logs/ --timezone Europe/Berlin
  edgewater import plant.xlsx --device-column Machine --preview
  edgewater import export.lp --mapping telegraf --config edgewater.toml
  edgewater import --sql "SELECT site AS device, to_timestamp(t) AS ts, 'flow' AS name, m3 AS value FROM 'flow.csv'"
"""


def add_import_command(parser: argparse.ArgumentParser) -> None:
    """Add the options of `edgewater import`."""
    parser.description = (
        "Import files of readings into the tables: CSV in any dialect, spreadsheets, JSON, Parquet and InfluxDB's line "
        "protocol, compressed or not. "
        "The format is detected from the whole file; if it is ambiguous, you are asked. After an interruption or "
        "crash, run the same command to resume. No file is imported twice; if a file has grown, only its new rows are. "
        "Readings that an earlier import brought are skipped. `edgewater imports undo` takes an import back."
    )
    parser.epilog = _EXAMPLES + "\nexit status: 0 if everything is in the log, 1 if a file or the import failed\n"
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    add = parser.add_argument
    add("files", nargs="*", type=Path, metavar="FILE|FOLDER", help="files, or folders that contain only data files")
    output = parser.add_mutually_exclusive_group().add_argument
    output("--preview", action="store_true", help="show what would be imported, without writing anything")
    output("--json", action="store_true", help="print each file's counts, or its question about overlaps, as JSON")
    add("--device", default="", metavar="NAME", help="the device of these readings (default: the file's name)")
    add("--device-column", default="", metavar="COLUMN", help="the column that names each row's device")
    add("--gateway", default="", metavar="NAME", help="import the devices as children of this gateway")
    add(
        "--timezone",
        default="",
        metavar="NAME",
        help="zone of naive timestamps, such as Europe/Berlin (default for files: the project's, or UTC)",
    )
    add("--mapping", default="", metavar="NAME", help="read the files through this mapping of --config")
    add("--topic", default="", help="the topic for --mapping, if the files have none and its names need one")
    add("--sql", metavar="QUERY", help="import the columns device, ts, name and value of a DuckDB query over files")
    add(
        "--dir",
        type=Path,
        default=DIRECTORY_DEFAULT,
        metavar="DIR",
        help="the directory of `edgewater up` (default: %(default)s)",
    )
    add("--mqtt", default="", metavar="URL", help="a remote broker; the import history is still stored in --dir")
    overlap = parser.add_mutually_exclusive_group().add_argument
    overlap("--only-new", action="store_true", help="keep the stored values, and add only the readings at new times")
    overlap("--again", action="store_true", help="send all rows, even those that were imported before")
    overlap("--replace", action="store_true", help="delete the readings of earlier imports that a file contradicts")
    add(
        "--timeout-s",
        type=parse_timeout,
        default=30.0,
        metavar="S",
        help="abort after S seconds without progress (default: 30)",
    )
    add("--config", type=Path, default=None, metavar="FILE.toml", help="settings file: section [agent], and mappings")
    group = parser.add_argument_group("file format (where it cannot be detected)")
    add_file_options(group, FILE_OPTIONS)
    parser.set_defaults(run=_run_import)


def _run_import(arguments: argparse.Namespace) -> int:
    arguments.device = _check_device_options(arguments.device, arguments.gateway)
    check_source_options(arguments)
    files = list(_expand_paths(arguments.files, arguments.dir)) or [_QUERY]
    command = _PreviewCommand(arguments) if arguments.preview else _ImportCommand(arguments, len(files))
    return command.process_files(files)


def _check_device_options(device: str, gateway: str) -> str:
    """Return the full name of the device that the user has named, if any. Raise SettingsError if a name is invalid."""
    if not gateway and get_gateway(device):
        raise SettingsError(f"--device: {quote_value(device)} names a child; add --gateway {get_gateway(device)}")

    try:
        if gateway:
            check_device(gateway)
    except RejectError as error:
        raise SettingsError(f"--gateway: {error}") from None
    try:
        if device and gateway and device != gateway:
            return child_device(gateway, device.removeprefix(gateway + CHILD_SEPARATOR))
        return device and check_device(device)
    except RejectError as error:
        raise SettingsError(f"--device: {error}") from None


def _expand_paths(paths: Sequence[Path], directory: Path) -> Iterator[Path]:
    """Yield the given files and the files in the given folders, skipping hidden files and Edgewater's data folders."""
    for path in paths:
        if not path.is_dir():
            yield path
            continue
        has_files = False
        for folder, subfolders, names in os.walk(path):
            folder_path = Path(folder)
            subfolders[:] = sorted(
                name
                for name in subfolders
                if not name.startswith(".")
                and not (folder_path / name / "up.lock").exists()
                and folder_path / name != directory
            )
            for name in sorted(names):
                if not name.startswith("."):
                    has_files = True
                    yield folder_path / name
        if not has_files:
            raise StopError(f"there is no file in the folder {path}")


def default_device_name(path: Path) -> str:
    """Return the device name for a file that has no device column: "kitchen" for kitchen.csv.gz."""
    return (Path(path.stem) if path.suffix.lower() in _COMPRESSION_SUFFIXES else path).stem


class _FormatAnswers:
    """The format options from the command line, plus the answers that the user has given at the prompt."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        self._command_line_options = parse_file_options(arguments)
        self._answers: dict[tuple[str, ...], tuple[str, str]] = {}

    def options(self) -> FileOptions:
        """Return the options from the command line."""
        return self._command_line_options

    def resolve(self, path: Path, question: Question, options: FileOptions) -> FileOptions:
        """Return `options` with the answer to `question` applied. An earlier answer to the same question is reused.

        Raise StopError if the user must be asked but there is no terminal.
        """
        from edgewater.file_formats.planning.ambiguity import apply_answer

        question_key = tuple(answer.option for answer in question.answers)
        # If an earlier answer is already part of the options, it does not settle the question for this file.
        if question_key not in self._answers or apply_answer(options, *self._answers[question_key]) == options:
            self._answers[question_key] = _ask(question, ", or use --mapping or --sql")
        else:
            field, value = self._answers[question_key]
            print(escape_text(f"{path}: --{field.replace('_', '-')} {value}, as before"), file=sys.stderr)
        return apply_answer(options, *self._answers[question_key])


def _ask(question: Question, alternative: str = "") -> tuple[str, str]:
    """Return the field and value of the user's answer. Raise StopError with the question if there is no terminal."""
    if not (sys.stdin.isatty() and sys.stderr.isatty()):
        raise StopError(
            f"{question.text()}\nnothing was imported from this file; choose one of these options{alternative}"
        )
    return _prompt_for_answer(question)


def _prompt_for_answer(question: Question) -> tuple[str, str]:
    """Ask the question at the terminal and return the chosen option's field name and value."""
    print(escape_lines(question.text()), file=sys.stderr)
    count = len(question.answers)
    while True:
        print(f"Which one? 1 to {count}, in this order; Ctrl-C cancels: ", end="", file=sys.stderr, flush=True)
        line = sys.stdin.readline()
        if not line:
            raise StopError("no answer; nothing of this file was written")
        if line.strip().isdecimal() and 1 <= int(line) <= count:
            break
    answer = question.answers[int(line) - 1]
    value = answer.value
    while not value:
        print(f"{answer.option}: ", end="", file=sys.stderr, flush=True)
        line = sys.stdin.readline()
        if not line:
            raise StopError("no answer; nothing of this file was written")
        value = line.strip()
    return answer.field, value


class _FileCommand:
    """Base class for commands that process files in turn. An unreadable file does not stop the others."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        self.arguments = arguments
        self.answers = _FormatAnswers(arguments)

    def process_files(self, files: Sequence[Path]) -> int:
        """Process all files and return the exit status."""
        failed = 0
        for index, path in enumerate(files):
            try:
                self.process_file(path, index)
            except StopError as error:
                if self.is_fatal(error):
                    raise
                failed += 1
                text = str(error) if str(path) in str(error) else f"{path}: {error}"
                print(f"edgewater: {escape_lines(text)}", file=sys.stderr, flush=True)
        return 1 if failed else 0

    def is_fatal(self, _error: StopError) -> bool:
        """Return True if the remaining files would fail with the same error."""
        return False

    def process_file(self, path: Path, index: int) -> None:
        """Process the file at position `index` of the list. Raise StopError if it cannot be read."""
        raise NotImplementedError

    def plan_import(
        self, path: Path, plan: Callable[[ImportRequest], PlannedImport | Question], *, again: bool
    ) -> PlannedImport:
        """Call `plan` until the user has answered all its questions."""
        from edge_agent.file_import.imports.import_history import ImportRequest, plan_query
        from edgewater.file_formats import Question

        if self.arguments.sql is not None:
            project_zone = read_project_timezone(self.arguments.config) or "UTC"
            source = open_query(self.arguments.sql, self.arguments.timezone, project_zone)
            return plan_query(self.arguments.sql, source, self.arguments.gateway)
        options = self.answers.options()
        device = self.arguments.device
        while True:
            request = ImportRequest(
                path=path,
                device=device or default_device_name(path),
                named=bool(device),
                gateway=self.arguments.gateway,
                options=options,
                project_zone=read_project_timezone(self.arguments.config) or "UTC",
                again=again,
                replace=self.arguments.replace,
                open_source=functools.partial(open_file_source, self.arguments, path),
            )
            result = plan(request)
            if not isinstance(result, Question):
                return result
            options = self.answers.resolve(path, result, options)


class _PreviewCommand(_FileCommand):
    """Prints how each file would be read (`--preview`)."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        from edge_agent.file_import.imports.preview_store import PreviewStore

        super().__init__(arguments)
        self._store = PreviewStore(find_import_target(arguments, asks_cluster=False).state)

    def process_files(self, files: Sequence[Path]) -> int:
        try:
            return super().process_files(files)
        finally:
            self._store.close()

    def process_file(self, path: Path, index: int) -> None:
        from edge_agent.file_import.imports.import_history import find_or_plan_import
        from edgewater.file_formats import describe_plan, plan_to_arguments

        planned = self.plan_import(path, partial(find_or_plan_import, self._store), again=self.arguments.again)
        plan = planned.record.plan
        device = ""
        if self.arguments.sql is None:
            device = planned.record.device
            print(("\n" if index else "") + escape_text(str(path)), flush=True)
        if planned.source:
            print(_format_source_preview(planned.source, plan, device), flush=True)
            return

        print(escape_lines(describe_plan(plan)))
        gateway = self.arguments.gateway
        resolve_name = partial(self._store.resolve_child, gateway) if gateway else self._store.resolve_device
        for line in _format_preview_rows(plan, path, device, resolve_name):
            print(escape_text(line))

        words = ["edgewater", "import", str(path), *plan_to_arguments(plan, planned.record.options)]
        if plan.device_index is None:
            words += ["--device", device]
        if gateway:
            words += ["--gateway", gateway]
        if self.arguments.dir != DIRECTORY_DEFAULT:
            words += ["--dir", str(self.arguments.dir)]
        print(f"equivalent command with explicit options:\n  {escape_text(shlex.join(words))}", flush=True)


def _format_source_preview(source: RowSource, plan: Plan, device: str) -> str:
    """Read all rows of a source, and describe them."""
    from edgewater.file_formats.planning.source_summary import summarize_source

    summary = summarize_source(source, plan)
    lines = summary.describe(plan.table.format, device)
    lines += [f"note      {note}" for note in (*plan.notes, *source.list_notes())]
    lines += summary.format_examples(device)
    return "\n".join(map(escape_text, lines))


def _format_preview_rows(plan: Plan, path: Path, device: str, resolve_name: Callable[[str], str]) -> list[str]:
    """Format the first rows of the file with one column per reading, as in the `wide` view."""
    from edgewater.file_formats import read_batches
    from edgewater.file_formats.planning.plan_description import format_timestamp
    from edgewater.text.tables import align_columns

    rows: list[tuple[str, int, dict[str, str]]] = []
    for batch in read_batches(plan, path):
        for part in (*batch.numbers, *batch.texts):
            row_device = device if part.device is None else resolve_name(part.device)
            for ts_us, code, value in zip(part.ts_us, part.codes, part.values, strict=True):
                name = part.names[code]
                row = next(
                    (
                        row
                        for seen_device, seen_ts_us, row in rows
                        if (seen_device, seen_ts_us) == (row_device, ts_us) and name not in row
                    ),
                    None,
                )
                if row is None and len(rows) < _PREVIEW_ROWS:
                    row = {}
                    rows.append((row_device, ts_us, row))
                if row is not None:
                    row[name] = value if isinstance(value, str) else f"{value:.15g}"
        if rows:
            break
    names = list(dict.fromkeys(name for _, _, row in rows for name in row))
    table = [["device", "ts", *names]]
    table += [
        [row_device, format_timestamp(ts_us), *(row.get(name, "") for name in names)] for row_device, ts_us, row in rows
    ]
    lines = [f"  {line}" for line in align_columns(table)]
    text_columns = [column.name for column in plan.columns if column.texts]
    if (
        len({(row_device, ts_us) for row_device, ts_us, _ in rows}) < len(rows)
        and text_columns
        and plan.device_index is None
    ):
        lines.append(
            f"note      several rows share a timestamp; if {text_columns[0]} names their devices: "
            f"--device-column {text_columns[0]}"
        )
    return lines


class _ImportCommand(_FileCommand):
    """Imports each file and prints a summary."""

    def __init__(self, arguments: argparse.Namespace, count: int) -> None:
        super().__init__(arguments)
        self._file_count = count
        target = find_import_target(arguments)
        if target.problem:
            raise StopError(target.problem)
        self._retention_s = target.retention_s
        self._clock = SystemClock()
        self._importer = open_importer(target, arguments)
        self._again = self.arguments.again and not self._importer.had_backlog
        if self.arguments.again and not self._again:
            print("--again: the last import did not finish; resuming it first", file=sys.stderr)
        self._rows = self._readings = 0

    def is_fatal(self, _error: StopError) -> bool:
        """Return True if sending failed, as opposed to reading this file."""
        return self._importer.failed

    def process_files(self, files: Sequence[Path]) -> int:
        started_s = time.monotonic()
        try:
            status = super().process_files(files)
            self._importer.finish()
            for warning in self._importer.deletions.list_warnings():
                output = sys.stderr if self.arguments.json else sys.stdout
                print(escape_text(f"note: {warning}"), file=output, flush=True)
        except KeyboardInterrupt:
            self._importer.clear_progress()
            print("edgewater: interrupted; run the same command to resume", file=sys.stderr, flush=True)
            sys.stdout.flush()
            # Accepted rows are already synced, so exit without waiting for threads that are blocked on the network.
            os._exit(_EXIT_INTERRUPTED)
        except BaseException:
            self._importer.clear_progress()
            self._importer.close()
            raise
        self._importer.close()
        if (self._rows or self._importer.had_backlog) and not self.arguments.json:
            print(
                f"{count_of(self._rows, 'row')}, {count_of(self._readings, 'reading')}: durable in the log after "
                f"{time.monotonic() - started_s:.1f} s",
                flush=True,
            )
        return status

    def process_file(self, path: Path, index: int) -> None:
        from edge_agent.file_import.imports.import_run import ImportCounts
        from edgewater.file_formats.planning.plan_description import describe_assumptions

        planned = self.plan_import(path, self._importer.plan, again=self._again)
        file = planned.record
        if file.finished:
            unsent = "; an interrupted run left rows to send" if self._importer.had_backlog else ""
            summary = f"{_describe_imported(file.rows)}{_describe_devices(file, None)}{unsent}"
            if self.arguments.json:
                _print_json_counts(path, file, ImportCounts(file.import_id), [])
            else:
                print(escape_text(f"{path}: {summary}"), flush=True)
            return

        counts = self._import_file(planned, path, index)
        self._rows += counts.rows
        self._readings += counts.readings - counts.skipped
        warnings = self._list_warnings(planned, counts)
        if self.arguments.json:
            _print_json_counts(path, file, counts, warnings)
            return
        print(escape_text(f"{path}: {_format_file_summary(file, counts)}"), flush=True)
        for line in (*describe_assumptions(file.plan), *warnings):
            print(line, flush=True)

    def _import_file(self, planned: PlannedImport, path: Path, index: int) -> ImportCounts:
        """Import a file, and ask if it contradicts earlier imports. Raise StopError if there is no answer."""
        from edgewater.file_formats import Question

        name = path.name if self._file_count == 1 else f"{path.name} ({index + 1} of {self._file_count})"
        now_us = self._clock.time_us()
        expires_us = {table: now_us - age_s * 1_000_000 for table, age_s in self._retention_s.items()}
        overlap = self._choose_overlap()
        while isinstance(result := self._importer.import_file(planned, path, name, expires_us, overlap), Question):
            self._importer.clear_progress()
            if self.arguments.json:
                _print_json_question(path, result)
            if overlap or self.arguments.json:
                raise StopError(f"{result.text()}\nnothing was imported from this file")
            # This answer may delete rows, so it is never taken for the next file.
            _, overlap = _ask(result)
        self._importer.clear_progress()
        return result

    def _choose_overlap(self) -> str:
        # A query runs again after an interruption, and only a comparison keeps its rows from being sent twice.
        if self._again or (self.arguments.again and self.arguments.sql is None):
            return "again"
        if self.arguments.replace:
            return "replace"
        return "only-new" if self.arguments.only_new else ""

    def _list_warnings(self, planned: PlannedImport, counts: ImportCounts) -> list[str]:
        """Return the indented lines about a file that its plan does not have."""
        names_itself = planned.source is not None and planned.record.plan.device_index is not None
        renamed = [] if names_itself else self._importer.store.list_renamed_devices()
        short_names = {device.rpartition(CHILD_SEPARATOR)[2] for device in counts.devices}
        warnings = _format_renamed_devices(renamed, short_names)
        if planned.source:
            warnings += [escape_text(f"  note: {note}") for note in planned.source.list_notes()]
        warnings += format_retention_warnings(counts.expired, self._retention_s)
        # The warning about live readings is a set of commands, and JSON has their number instead.
        lines = counts.format_warnings(has_commands=not self.arguments.json)
        return warnings + [escape_text(f"  {line}") for line in lines]


def _print_json_question(path: Path, question: Question) -> None:
    answers = [{"value": answer.value, "meaning": answer.meaning} for answer in question.answers]
    print(json.dumps({"file": str(path), "question": {"subject": question.subject, "answers": answers}}), flush=True)


def _print_json_counts(path: Path, file: ImportRecord, counts: ImportCounts, warnings: Sequence[str]) -> None:
    document = {
        "file": str(path),
        "id": counts.import_id,
        "devices": sorted(counts.devices),
        "earlier_rows": file.rows,
        "rows": counts.all_rows,
        "unreadable_rows": counts.unreadable_rows,
        "readings": counts.readings,
        "skipped_equal": counts.identical + counts.live.skipped,
        "skipped_different": counts.outranked + counts.live.outranked,
        "replaced": counts.replaced,
        "other_live_readings": counts.live.others,
        "warnings": [line.strip() for line in warnings],
    }
    print(json.dumps(document), flush=True)


def _format_renamed_devices(renamed: Sequence[tuple[str, str]], devices: Container[str]) -> list[str]:
    """Describe the names of one file's `devices`, given the changed names of all imports."""
    own = [(name, device) for name, device in renamed if device in devices]
    if not own:
        return []
    (name, device), *others = own
    more = f", and {count_of(len(others), 'other name is', 'other names are')} changed too" if others else ""
    if gateway := get_gateway(name):
        more += f"; --gateway {gateway} imports the history of its children"
    lines = [f"{quote_value(name)} is not a valid device name, so its device is {device}{more}"]
    composed_names = {unicodedata.normalize("NFC", name) for name, _ in own}
    for name, _ in renamed:
        composed = unicodedata.normalize("NFC", name)
        if composed != name and composed in composed_names and (hazard := describe_name_hazard(name)):
            lines.append(f"warning: {hazard}")
    return [escape_text(f"  {line}") for line in lines[:_NAME_LINES_MAX]]


def format_retention_warnings(expired: Mapping[str, int], retention_s: Mapping[str, int]) -> list[str]:
    """Return a warning for each table that received readings older than its retention."""
    return [
        f"  {count:,} of them {'is' if count == 1 else 'are'} older than {format_days(retention_s[table])} and will be "
        f"deleted from the table {table}: see the setting retention in [worker]"
        for table, count in expired.items()
    ]


def _describe_imported(rows: int) -> str:
    return "its only row is already imported" if rows == 1 else f"all {rows:,} rows are already imported"


def _describe_devices(file: ImportRecord, counts: ImportCounts | None) -> str:
    if file.plan.device_index is None:
        return f", device {file.device}"
    return "" if counts is None else f", {count_of(len(counts.devices), 'device')}"


def _format_file_summary(file: ImportRecord, counts: ImportCounts) -> str:
    text = f"{count_of(counts.rows, 'row')}, {count_of(counts.readings, 'reading')}{_describe_devices(file, counts)}"
    if file.rows:
        text += f"; the {count_of(file.rows, 'row before them was', 'rows before them were')} already imported"
    if counts.identical:
        text += f"; {count_of(counts.identical, 'reading')} skipped, as already imported"
    if counts.live.skipped:
        text += f"; {count_of(counts.live.skipped, 'reading')} skipped, as already received live"
    if outranked := counts.outranked + counts.live.outranked:
        text += f"; {count_of(outranked, 'reading')} skipped, in favour of the stored values"
    if counts.replaced:
        text += f"; {count_of(counts.replaced, 'reading')} of earlier imports replaced"
    if counts.withdrawn:
        text += f"; {count_of(counts.withdrawn, 'reading')} of the earlier import's last lines withdrawn"
    if counts.rejected:
        text += f"; {counts.rejected:,} could not be read: edgewater dead-letters list"
    return text
