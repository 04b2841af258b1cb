"""What Edgewater understands of a file that came with the browser: its columns, or what only a person can say.

    python -m edgewater_server.console.import_preview kitchen.csv '{"timezone": "Europe/Berlin"}'    # writes JSON

It reads the whole file, so it is a process of its own: the pages go on, and whatever is in the file ends this one.
**Bounds**: COLUMNS_SHOWN columns, cells of CHARACTERS_SHOWN; lines that cannot be read are looked for during CHECK_S.
"""

from __future__ import annotations

import sys
import time
from itertools import islice
from pathlib import Path
from typing import Any

import msgspec

from edgewater.errors import EdgewaterError
from edgewater.file_formats import Batch, Options, Plan, Position, Question, plan_of
from edgewater.file_formats.blocks import Block, blocks
from edgewater.file_formats.reader import read_batches
from edgewater.protocol.names import device_name

__all__ = ["called", "understood"]

COLUMNS_SHOWN = 200
CHARACTERS_SHOWN = 200
ROWS_LOOKED_AT = 200
LINES_SHOWN = 5
CHECK_S = 5.0
_PACKED = {".gz", ".bz2", ".xz", ".zip"}


def understood(path: Path, options: Options) -> dict[str, Any]:
    """The `question`, or `columns` with what their first values become. StopError: it cannot be read."""
    plan = plan_of(path, options)
    if isinstance(plan, Question):
        answers = [
            {**msgspec.to_builtins(answer), "several": isinstance(getattr(options, answer.field), tuple)}
            for answer in plan.answers
        ]
        return {"question": {"subject": plan.subject.removeprefix(f"{path}: "), "answers": answers}}
    return {
        "columns": _columns(plan, path),
        "more_columns": max(0, len(plan.header) - COLUMNS_SHOWN),
        "rows": plan.row_count,
        "first_at": plan.first_us / 1e6,
        "last_at": plan.last_us / 1e6,
        "device": None if plan.device_index is not None else device_name(called(path)),
        "zone": plan.time.zone,
        "zone_is_open": bool(options.timezone) or any("--timezone" in note for note in plan.notes),
        "notes": [_cut(note) for note in plan.notes if "--timezone" not in note],
        "unreadable": _unreadable(plan, path),
    }


def called(path: Path) -> str:
    """The device of a file that names none, as `edgewater import` has it."""
    return (Path(path.stem) if path.suffix.lower() in _PACKED else path).stem


def _columns(plan: Plan, path: Path) -> list[dict[str, Any]]:
    """Each with its name, first value, meaning, and what that value lands as."""
    readings = {column.index: column for column in plan.columns}
    found = []
    for at, name in enumerate(plan.header[:COLUMNS_SHOWN]):
        one = readings.get(at)
        meaning = (
            "time"
            if at in plan.time.indexes
            else "device"
            if at == plan.device_index
            else "name"
            if at == plan.name_index
            else "left out"
            if one is None
            else "value"
            if plan.name_index is not None
            else "reading"
        )
        known = one.name if one is not None and plan.name_index is None else name or f"column {at + 1}"
        found.append(
            {"name": known, "meaning": meaning, "unit": "" if one is None else one.unit, "first": "", "lands": None}
        )
    open_ones = set(range(len(found)))
    rows = zip(blocks(path, plan.table, Position(), 1), read_batches(plan, path, Position(), 1), strict=False)
    for block, batch in islice(rows, ROWS_LOOKED_AT):
        for at in list(open_ones):
            cell = next((cell.strip() for cell in block.columns[at] if cell.strip()), "") if block.lines else ""
            if cell:
                open_ones.discard(at)
                found[at] |= {"first": _cut(cell), "lands": _landed(found[at], plan, block, batch, cell)}
        if not open_ones:
            break
    return found


def _landed(column: dict[str, Any], plan: Plan, block: Block, batch: Batch, cell: str) -> Any:
    """What the cell becomes: a time in Unix seconds, a number or a text; None: nothing."""
    parts = [*batch.numbers, *batch.texts]
    if column["meaning"] == "time":
        return next((part.ts_us[0] / 1e6 for part in parts if part.ts_us), None)
    if column["meaning"] == "device":
        return device_name(cell)
    if column["meaning"] in ("reading", "value"):
        name = column["name"] if plan.name_index is None else block.columns[plan.name_index][0].strip()
        for part in parts:
            for code, value in zip(part.codes, part.values, strict=True):
                if part.names[code] == name:
                    return _cut(value) if isinstance(value, str) else value
        return None
    return _cut(cell) if column["meaning"] == "name" else None


def _unreadable(plan: Plan, path: Path) -> dict[str, Any]:
    """How many lines cannot be taken, the first of them, and how many rows were looked at."""
    until_s, count, rows, lines = time.monotonic() + CHECK_S, 0, 0, list[dict[str, Any]]()
    for batch in read_batches(plan, path):
        rows = batch.position.row
        count += len(batch.rejected)
        for each in batch.rejected[: LINES_SHOWN - len(lines)]:
            lines.append({"line": each.row, "text": _cut(each.text), "reason": _cut(each.reason)})
        if time.monotonic() > until_s:
            break
    return {"count": count, "rows": rows, "lines": lines}


def _cut(text: str) -> str:
    return text if len(text) <= CHARACTERS_SHOWN else text[:CHARACTERS_SHOWN] + "…"


def _main(name: str, options: str) -> None:
    try:
        found = understood(Path(name), msgspec.json.decode(options, type=Options))
    except EdgewaterError as error:
        found = {"error": str(error)}
    sys.stdout.buffer.write(msgspec.json.encode(found))


if __name__ == "__main__":
    _main(*sys.argv[1:])
