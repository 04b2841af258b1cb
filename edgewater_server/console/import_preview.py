"""Preview how an uploaded file would be imported: its columns, or a question that the user must answer first.

    python -m edgewater_server.console.import_preview kitchen.csv '{"timezone": "Europe/Berlin"}'    # writes JSON

The preview reads the whole file, so it runs in its own process. The console stays responsive, and a bad file can crash
only this process.

Limits: COLUMNS_SHOWN columns and CHARACTERS_SHOWN per cell. The search for unreadable lines stops after CHECK_S.
"""

from __future__ import annotations

import sys
import time
from itertools import islice
from pathlib import Path
from typing import Any

import msgspec

from edgewater.errors import EdgewaterError
from edgewater.file_formats import (
    FileBatch,
    FileOptions,
    FilePosition,
    FileSource,
    Plan,
    Question,
    RejectedRow,
    is_line_protocol_file,
    plan_file,
)
from edgewater.file_formats.planning.ambiguity import Answer, apply_answer
from edgewater.file_formats.planning.source_summary import summarize_source
from edgewater.file_formats.reading.blocks import Block, blocks
from edgewater.file_formats.reading.reader import read_batches, reading_name
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.names import sanitize_device_name
from edgewater.settings.project import read_project_timezone

__all__ = ["build_preview", "derive_device_name"]

COLUMNS_SHOWN = 200
CHARACTERS_SHOWN = 200
SAMPLE_ROWS_MAX = 200
LINES_SHOWN = 5
CHECK_S = 5.0
_MAPPING_NOTE = "for the devices and names of live rows, import it on the command line with --mapping NAME"
_COMPRESSED_SUFFIXES = {".gz", ".bz2", ".xz", ".zip"}


def build_preview(path: Path, options: FileOptions) -> dict[str, Any]:
    """Return a `question`, or the `columns` with their first values. Raise StopError if the file is unreadable."""
    source = _open_line_protocol(path, options) if is_line_protocol_file(path, options) else None
    zone = read_project_timezone(None) or "UTC"  # The console passes it on in the environment.
    plan = source.plan(options) if source else plan_file(path, options, default_zone=zone)
    if isinstance(plan, Question):
        answers = [_describe_answer(answer, options) for answer in plan.answers]
        return {"question": {"subject": plan.subject.removeprefix(f"{path}: "), "answers": answers}}
    if source:
        return _describe_line_protocol(source, plan, path)
    return {
        "columns": _describe_columns(plan, path),
        "more_columns": max(0, len(plan.header) - COLUMNS_SHOWN),
        "rows": plan.row_count,
        "first_at": plan.first_us / 1e6,
        "last_at": plan.last_us / 1e6,
        "device": None if plan.device_index is not None else sanitize_device_name(derive_device_name(path)),
        "zone": plan.time.zone,
        "zone_is_open": bool(options.timezone) or any(note.endswith("(--timezone)") for note in plan.notes),
        "notes": [_truncate(note) for note in plan.notes if not note.endswith("(--timezone)")]
        + [_truncate(f"left out: {part}") for part in plan.left_out],
        "unreadable": _find_unreadable_lines(plan, path),
    }


def _open_line_protocol(path: Path, options: FileOptions) -> FileSource:
    from stream_jobs.mappings.history.mapped_file import open_line_protocol  # Tables need none of the mappings.

    return open_line_protocol(path, options.device_column)


def _describe_line_protocol(source: FileSource, plan: Plan, path: Path) -> dict[str, Any]:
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
        "device": None if plan.device_index is not None else sanitize_device_name(derive_device_name(path)),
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


def derive_device_name(path: Path) -> str:
    """Return the default device name for a file without a device column, as `edgewater import` derives it."""
    return (Path(path.stem) if path.suffix.lower() in _COMPRESSED_SUFFIXES else path).stem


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
            meaning = "reading"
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
        return sanitize_device_name(cell)
    if meaning in ("reading", "value"):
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


def _main(name: str, options: str) -> None:
    try:
        preview = build_preview(Path(name), msgspec.json.decode(options, type=prepare_type(FileOptions)))
    except EdgewaterError as error:
        preview = {"error": str(error)}
    sys.stdout.buffer.write(msgspec.json.encode(preview))


if __name__ == "__main__":
    _main(*sys.argv[1:])
