"""Recognize what `edgewater query` and the console write for `readings`, `readings_text` and `wide`, and plan it.

Nothing in such a file needs guessing: -999 is a reading, and so are the texts "n/a", "on" and "01061". Texts are told
from numbers by their quotes, or by their type in Parquet and Excel.
"""

from __future__ import annotations

import csv
import json
import re
import zipfile
import zlib
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from pathlib import Path
from typing import Any

import msgspec

from edgewater.file_formats.plan import ColumnPlan, FileOptions, Plan, TableFormat, TimePlan
from edgewater.file_formats.reading.compression import FileType, report_damage
from edgewater.file_formats.reading.encodings import open_text
from edgewater.file_formats.reading.formula_escapes import are_escaped, unescape_formula
from edgewater.file_formats.reading.parquet_rows import parquet_types
from edgewater.file_formats.reading.spreadsheet_rows import excel_sheets
from edgewater.system.time_zones import WORKBOOK_ZONE_PROPERTY

from .column_profile import FileProfile

_LONG_COLUMNS = frozenset({"ts", "name", "value", "device"})
_ORIGIN_COLUMNS = frozenset(
    {"epoch", "seq", "row", "function", "function_version", "received_at", "trace", "unset_clock"}
)
"""The columns of `readings` that say how a row arrived. An import gives them new values."""
_TIME = re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{6}(Z|[+-]\d\d:\d\d)")
_WORKBOOK_ZONE = re.compile(rf'name="{WORKBOOK_ZONE_PROPERTY}"[^>]*>\s*<vt:lpwstr>([\w/+-]{{1,64}})<'.encode())
_PROPERTIES_BYTES_MAX = 1 << 16
_NOT_FINITE = ("NaN", "Infinity", "-Infinity")
_FORMAT_OPTIONS = ("header_line", "columns", "texts", "missing", "total_row", "time_unit", "start", "interval")


def _is_long(names: Sequence[str]) -> bool:
    return set(names) - _ORIGIN_COLUMNS == _LONG_COLUMNS


def _is_export(names: Sequence[str], options: FileOptions) -> bool:
    """Return True if these are the columns of an export, and no option asks to read them in another way."""
    is_long = _is_long(names)
    given = (options.time, options.device_column, options.name_column, options.value_column, options.decimal)
    expected = (("ts",), "device", "name" * is_long, "value" * is_long, ".")
    if any(getattr(options, name) for name in _FORMAT_OPTIONS) or any(
        option and option != value for option, value in zip(given, expected, strict=True)
    ):
        return False
    is_wide = set(names[:2]) == {"ts", "device"} and len(names) > 2 and not {"name", "value"} <= set(names)
    return (is_long or is_wide) and len(set(names)) == len(names)


def detect_parquet_export(path: Path, table: TableFormat, options: FileOptions) -> TableFormat:
    """Return the table, marked as an export if it is one."""
    types = parquet_types(path)
    if not types.get("ts", "").startswith("timestamp[us, tz=") or not _is_export(list(types), options):
        return table
    values = {name: kind for name, kind in types.items() if name in _value_names(list(types))}
    if not set(values.values()) <= {"double", "string", "large_string"}:
        return table
    texts = tuple(index for index, name in enumerate(types) if "string" in values.get(name, ""))
    return msgspec.structs.replace(table, export=True, text_columns=texts)


def read_workbook_zone(path: Path) -> str:
    """Return the zone that Edgewater recorded in a workbook for its times, or "" for any other file."""
    try:
        with zipfile.ZipFile(path) as archive, archive.open("docProps/custom.xml") as properties:
            match = _WORKBOOK_ZONE.search(properties.read(_PROPERTIES_BYTES_MAX))
    except (OSError, EOFError, KeyError, ValueError, RuntimeError, zipfile.BadZipFile, zlib.error):
        return ""  # The reader of the rows reports a missing or damaged file.
    return match[1].decode() if match else ""


def detect_excel_export(path: Path, options: FileOptions) -> TableFormat | None:
    """Return the format of a workbook if it is an export with no other sheet, or else None."""
    sheets = excel_sheets(path, typed=True) if read_workbook_zone(path) else {}
    if len(sheets) != 1 or options.sheet not in {"", *sheets}:
        return None
    [(name, read_rows)] = sheets.items()
    rows = read_rows()
    header = tuple(map(str, next(rows, [])))
    if not _is_export(header, options):
        return None
    texts = _find_text_columns(header, ([None if cell in _NOT_FINITE else cell for cell in row] for row in rows))
    return TableFormat(format="excel", member=name, header=header, first_line=2, export=True, text_columns=texts)


def detect_text_export(
    path: Path, content: FileType, encoding: str, first_lines: Sequence[str], options: FileOptions
) -> TableFormat | None:
    """Return the format of a CSV or JSON file if it is an export, or else None."""
    if not _TIME.search("".join(first_lines[:10])) or not first_lines[0].startswith(('"', '{"')):
        return None
    is_json = first_lines[0].startswith("{")
    with open_text(path, content, encoding) as text, report_damage(path):
        rows = _json_rows(text) if is_json else _csv_rows(text)
        header = next(rows, [])
        first = next(rows, [])
        if len(first) != len(header) or not _is_export(header, options):
            return None
        if not _TIME.fullmatch(str(first[header.index("ts")])):
            return None
        texts = _find_text_columns(header, chain([first], rows))
    table = TableFormat(
        format="json", packed=content.packed, member=content.member, encoding=encoding, export=True, text_columns=texts
    )
    if is_json:
        return table
    first_line = 2 + len(re.findall(r"\r\n?|\n", ",".join(header)))
    return msgspec.structs.replace(table, format="csv", header=tuple(header), first_line=first_line, least=len(header))


def _csv_rows(lines: Iterable[str]) -> Iterator[list[Any]]:
    """Yield the header and the rows, with floats for cells without quotes, up to the first line of another form."""
    try:
        rows: Iterator[list[Any]] = csv.reader(lines, quoting=csv.QUOTE_NONNUMERIC, strict=True)
        yield [name if isinstance(name, str) else "" for name in next(rows, [])]
        yield from rows
    except (ValueError, csv.Error):
        return  # The reader of the rows reports a damaged line.


def _json_rows(lines: Iterable[str]) -> Iterator[list[Any]]:
    """Yield the keys and the rows, up to the first line of another form."""
    keys: list[str] = []
    for line in lines:
        try:
            row = json.loads(line)
        except (ValueError, RecursionError):
            return  # The reader of the rows reports a damaged line.
        if not isinstance(row, dict) or any(isinstance(cell, (list, dict)) for cell in row.values()):
            return
        if not keys:
            keys = list(row)
            yield keys
        yield [None if row.get(key) in _NOT_FINITE else row.get(key) for key in keys]


def _value_names(header: Sequence[str]) -> set[str]:
    return {"value"} if _is_long(header) else set(header) - {"ts", "device"}


def _find_text_columns(header: Sequence[str], rows: Iterable[Sequence[Any]]) -> tuple[int, ...]:
    """Return the columns of values whose first filled cell is a text."""
    names = _value_names(header)
    undecided = {index for index, name in enumerate(header) if name in names}
    texts = []
    for row in rows:
        filled = {index for index in undecided if index < len(row) and row[index] not in {"", None}}
        texts += [index for index in filled if isinstance(row[index], str)]
        undecided -= filled
        if not undecided:
            break
    return tuple(sorted(texts))


def plan_export(profile: FileProfile, options: FileOptions, notes: list[str]) -> Plan:
    """Return the plan for a file whose table has `export` set."""
    table = profile.table
    index = {name: position for position, name in enumerate(table.header)}
    is_long = _is_long(table.header)
    names = _value_names(table.header)
    notes.append("its columns have types, so names and values are taken as they are")

    left_out = []
    if origin := [name for name in table.header if is_long and name in _ORIGIN_COLUMNS]:
        left_out.append(f"{', '.join(origin)}: they say how the rows arrived before")
    has_devices = bool(options.device_column) or len(profile.columns[index["device"]].distinct) > 1
    if not has_devices:
        left_out.append("column 'device': it names one device; to keep that name, give --device-column device")
    elif not options.device_column:
        notes.append("each row keeps the device that the column 'device' names")

    if table.format == "csv" and are_escaped(_sample_texts(profile)):
        notes.append("the ' in front of texts that look like formulas is removed")
        table = msgspec.structs.replace(table, escaped=True, header=tuple(map(unescape_formula, table.header)))

    columns = []
    for name, position in index.items():
        if name in names:
            is_text = position in table.text_columns
            columns.append(
                ColumnPlan(name=table.header[position], index=position, texts=is_text, plain=not is_text, exact=True)
            )

    time = TimePlan(indexes=(index["ts"],))
    if table.format == "excel":  # The other formats have an offset in each time.
        time = msgspec.structs.replace(time, zone=options.timezone or "UTC", folds_by_name=is_long)
    return Plan(
        table=table,
        time=time,
        device_index=index["device"] if has_devices else None,
        name_index=index["name"] if is_long else None,
        columns=tuple(columns),
        notes=tuple(notes),
        left_out=tuple(left_out),
    )


def _sample_texts(profile: FileProfile) -> list[str]:
    """Return the header, and a cell of each shape from the columns of texts."""
    texts = list(profile.table.header)
    for index, name in enumerate(profile.table.header):
        if (
            name == "device"
            or (name == "name" and _is_long(profile.table.header))
            or index in profile.table.text_columns
        ):
            texts += [cell for cell, _ in profile.columns[index].examples.values()]
    return texts
