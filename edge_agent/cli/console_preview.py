"""Preview a file that was uploaded to the console: its columns, or a question that the user must answer first.

    python -m edge_agent.cli.console_preview kitchen.csv '{"timezone": "Europe/Berlin"}' edgewater-data

The preview reads the whole file, so it runs in its own process, which writes JSON. The console stays responsive, and a
bad file can crash only this process.

Limits: COLUMNS_SHOWN columns and CHARACTERS_SHOWN per cell. The search for unreadable lines stops after CHECK_S.
"""

from __future__ import annotations

import argparse
import functools
import os
import sys
import time
from contextlib import closing
from itertools import islice
from pathlib import Path
from typing import Any

import msgspec

from edge_agent.cli.import_files import default_device_name
from edge_agent.cli.import_target import find_import_target
from edge_agent.cli.server_features import open_line_protocol
from edge_agent.file_import.imports.import_history import ImportRequest, PlannedImport, find_or_plan_import
from edge_agent.file_import.imports.import_store import ImportRecord
from edge_agent.file_import.imports.preview_store import PreviewStore
from edgewater.errors import EdgewaterError
from edgewater.file_formats import (
    FileBatch,
    FileOptions,
    FilePosition,
    FileSource,
    Plan,
    Question,
    RejectedRow,
    RowSource,
    is_line_protocol_file,
)
from edgewater.file_formats.planning.ambiguity import Answer, apply_answer
from edgewater.file_formats.planning.source_summary import summarize_source
from edgewater.file_formats.reading.blocks import Block, blocks
from edgewater.file_formats.reading.reader import read_batches, reading_name
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.fixed_phrases import is_zone_note
from edgewater.settings.project import read_project_timezone

COLUMNS_SHOWN = 200
CHARACTERS_SHOWN = 200
SAMPLE_ROWS_MAX = 200
LINES_SHOWN = 5
CHECK_S = 5.0
_MAPPING_NOTE = "for the devices and names of live rows, import it on the command line with --mapping NAME"


def build_preview(path: Path, options: FileOptions, directory: Path) -> dict[str, Any]:
    """Return a `question`, or the `columns` with their first values. Raise StopError if the file is unreadable.

    The earlier imports of the stack in `directory` count as they do for the import.
    """
    request = ImportRequest(
        path=path,
        device=default_device_name(path),
        options=options,
        project_zone=read_project_timezone(None) or "UTC",  # The console passes it on in the environment.
        open_source=functools.partial(_open_source, path),
    )
    target = find_import_target(argparse.Namespace(dir=directory, mqtt="", config=None), asks_cluster=False)
    with closing(PreviewStore(target.state)) as store:
        planned = _find_imported_original(store, request) or find_or_plan_import(store, request)
        if isinstance(planned, Question):
            answers = [_describe_answer(answer, options) for answer in planned.answers]
            return {"question": {"subject": planned.subject.removeprefix(f"{path}: "), "answers": answers}}

        record = planned.record
        if planned.source:
            preview = _describe_line_protocol(planned.source, record.plan)
        else:
            preview = _describe_table(record.plan, path, record.options, store)
        return {
            **preview,
            "device": record.device if record.plan.device_index is None else None,
            "options": record.options,
            "earlier": _describe_earlier_import(record, store),
        }


def _find_imported_original(store: PreviewStore, request: ImportRequest) -> PlannedImport | None:
    """Return the complete import of the same file from a folder of the server, whose copy the upload is.

    The history alone would take the copy for the file of another device, because the original still exists.
    """
    namesakes = [entry for entry in store.list_imports() if Path(entry.path).name == request.path.name]
    original = store.read_record(namesakes[-1].id) if namesakes else None
    if original is None or not os.path.exists(original.path):
        return None

    planned = find_or_plan_import(store, msgspec.structs.replace(request, device=original.device, named=True))
    if isinstance(planned, Question) or not planned.record.finished or planned.record.overlaps_live:
        return None
    return None if store.is_unfinished(store.read_import(planned.record.import_id)) else planned


def _describe_earlier_import(record: ImportRecord, store: PreviewStore) -> dict[str, Any] | None:
    """Return the import that has read the file, or the file's beginning."""
    if not record.import_id:
        return None
    if not record.finished:
        state = "grown"
    elif store.is_unfinished(store.read_import(record.import_id)):
        state = "unfinished"
    else:
        state = "complete"
    # Only the import itself asks the lake whether the live readings that it has skipped are still there.
    return {"id": record.import_id, "state": state, "rows": record.position.row, "overlaps_live": record.overlaps_live}


def _open_source(path: Path, options: FileOptions) -> FileSource | None:
    if is_line_protocol_file(path, options):
        return open_line_protocol(path, options.device_column, options.texts)
    return None


def _describe_table(plan: Plan, path: Path, options: FileOptions, store: PreviewStore) -> dict[str, Any]:
    columns = _describe_columns(plan, path)
    for column in columns:
        if column["meaning"] == "device" and column["lands"]:
            column["lands"] = store.resolve_device(column["lands"])

    return {
        "columns": columns,
        "more_columns": max(0, len(plan.header) - COLUMNS_SHOWN),
        "rows": plan.row_count,
        "first_at": plan.first_us / 1e6,
        "last_at": plan.last_us / 1e6,
        "zone": plan.time.zone,
        "zone_is_open": bool(options.timezone) or any(is_zone_note(note) for note in plan.notes),
        "notes": [_truncate(note) for note in plan.notes if not is_zone_note(note)]
        + [_truncate(f"left out: {part}") for part in plan.left_out],
        "unreadable": _find_unreadable_lines(plan, path),
    }


def _describe_line_protocol(source: RowSource, plan: Plan) -> dict[str, Any]:
    """Return the preview of a file without columns, whose readings take their place."""
    summary = summarize_source(source, plan)
    columns = [
        {"name": name, "meaning": "value", "unit": "", "first": str(value), "lands": value}
        for name, (_, _, value) in islice(summary.examples.items(), COLUMNS_SHOWN)
    ]
    return {
        "columns": columns,
        "more_columns": len(summary.examples) - len(columns),
        "rows": summary.rows,
        "first_at": summary.first_us / 1e6,
        "last_at": summary.last_us / 1e6,
        "zone": "UTC",
        "zone_is_open": False,
        "notes": [*map(_truncate, (*plan.notes, *source.list_notes())), _MAPPING_NOTE],
        "unreadable": {
            "count": summary.rejected_count,
            "rows": summary.rows,
            "lines": [*map(_describe_rejected_row, summary.rejected)],
        },
    }


def _describe_rejected_row(rejected: RejectedRow) -> dict[str, Any]:
    text = rejected.text.encode("utf-8", "backslashreplace").decode()
    return {"line": rejected.row, "text": _truncate(text), "reason": _truncate(rejected.reason)}


def _describe_answer(answer: Answer, options: FileOptions) -> dict[str, Any]:
    """Return an answer for the page, which replaces the option with `value`. Earlier answers must be part of that."""
    several = isinstance(getattr(options, answer.field), tuple)
    value = answer.value
    if several and value:
        value = "\n".join(getattr(apply_answer(options, answer.field, value), answer.field))
    return {**msgspec.to_builtins(answer), "value": value, "several": several}


def _describe_columns(plan: Plan, path: Path) -> list[dict[str, Any]]:
    """Return the name, meaning, unit and first value of each column, and what that value is imported as."""
    readings = {column.index: column for column in plan.columns}
    columns: list[dict[str, Any]] = []
    for index, name in enumerate(plan.header[:COLUMNS_SHOWN]):
        reading = readings.get(index)
        if index in plan.time.indexes:
            meaning = "time"
        elif index == plan.device_index:
            meaning = "device"
        elif index in plan.name_indexes:
            meaning = "name"
        elif reading is None:
            meaning = "left out"
        elif plan.name_index is not None:
            meaning = "value"
        else:
            meaning = "text" if reading.keeps_words else "reading"
        label = reading.name if reading is not None and plan.name_index is None else name or f"column {index + 1}"
        columns.append(
            {
                "name": label,
                "meaning": meaning,
                "unit": "" if reading is None else reading.unit,
                "first": "",
                "lands": None,
            }
        )
    unsampled = set(range(len(columns)))
    rows = zip(blocks(path, plan.table, FilePosition(), 1), read_batches(plan, path, FilePosition(), 1), strict=False)
    for block, batch in islice(rows, SAMPLE_ROWS_MAX):
        for index in list(unsampled):
            cell = next((cell.strip() for cell in block.columns[index] if cell.strip()), "") if block.lines else ""
            if cell:
                unsampled.discard(index)
                columns[index] |= {
                    "first": _truncate(cell),
                    "lands": _get_imported_value(columns[index]["meaning"], index, plan, block, batch),
                }
        if not unsampled:
            break
    return columns


def _get_imported_value(meaning: str, index: int, plan: Plan, block: Block, batch: FileBatch) -> Any:
    """Return what a cell is imported as: a time in Unix seconds, a number, a string, or None if it is not imported."""
    parts = [*batch.numbers, *batch.texts]
    cell = next(cell.strip() for cell in block.columns[index] if cell.strip())
    if meaning == "time":
        return next((part.ts_us[0] / 1e6 for part in parts if part.ts_us), None)
    if meaning == "device":
        return cell
    if meaning in ("reading", "text", "value"):
        reading = next(reading for reading in plan.columns if reading.index == index)
        name = reading_name(plan, reading, [block.columns[part][0] for part in plan.name_indexes])
        for part in parts:
            for code, value in zip(part.codes, part.values, strict=True):
                if part.names[code] == name:
                    return _truncate(value) if isinstance(value, str) else value
        return None
    return _truncate(cell) if meaning == "name" else None


def _find_unreadable_lines(plan: Plan, path: Path) -> dict[str, Any]:
    """Return the number of unreadable lines, the first few of them, and the number of rows that were checked."""
    until_s = time.monotonic() + CHECK_S
    count = rows = 0
    lines: list[dict[str, Any]] = []
    for batch in read_batches(plan, path):
        rows = batch.position.row
        count += len(batch.rejected)
        lines += map(_describe_rejected_row, batch.rejected[: LINES_SHOWN - len(lines)])
        if time.monotonic() > until_s:
            break
    return {"count": count, "rows": rows, "lines": lines}


def _truncate(text: str) -> str:
    return text if len(text) <= CHARACTERS_SHOWN else text[:CHARACTERS_SHOWN] + "…"


def _main(name: str, options: str, directory: str) -> None:
    try:
        file_options = msgspec.json.decode(options, type=prepare_type(FileOptions))
        preview = build_preview(Path(name), file_options, Path(directory))
    except EdgewaterError as error:
        preview = {"error": str(error)}
    sys.stdout.buffer.write(msgspec.json.encode(preview))


if __name__ == "__main__":
    _main(*sys.argv[1:])
