"""The commands `edgewater devices set|show|export|import`, which edit the device registry directly or through CSV.

Guarantees: a file is imported completely or not at all.

Limits: a file may have FILE_BYTES_MAX.
"""

from __future__ import annotations

import argparse
import csv
import difflib
import io
import itertools
import re
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

from edgewater.errors import LimitError, RejectError, quoted
from edgewater.limits import MIB
from edgewater.text.plurals import count_of
from edgewater_server.status.data_directory import DIRECTORY_DEFAULT
from edgewater_server.status.reader import opened_lake

if TYPE_CHECKING:
    from lake.commits import Commits
    from lake.devices.registry import Entry

__all__ = ["add_register_commands"]

FILE_BYTES_MAX = 64 * MIB
_FORMULA = ("=", "+", "-", "@", "\t", "\r")
"""A spreadsheet treats a cell that starts with one of these as a formula. A leading apostrophe prevents that."""
_DATE = re.compile(r"\d{1,2}[.\- ]+\w{3,4}|\w{3,4}[.\- ]+\d{1,4}|\d+[./]\d+[./]\d+")
_CHANGED = "changed_at"
_HEADER = re.compile(r'(^|[;,\t|])[ "]*device[ "]*([;,\t|]|[\r\n]*$)', re.IGNORECASE)
_TITLE_LINES_MAX = 20


def add_register_commands(commands: Any) -> None:
    """Add `set`, `show`, `export` and `import` to the subcommands of `edgewater devices`."""
    set_parser = _command(
        commands,
        "set",
        _set,
        "set a device's name, site, owner, labels, units or thresholds",
        "  edgewater devices set pump-7 site=north label.kind=pump temperature.unit=°C\n"
        "  edgewater devices set pump-7 name='Pump in hall 2' owner=\n",
    )
    set_parser.add_argument("device", help="the device's id, or '*' to set units for all devices")
    set_parser.add_argument(
        "changes",
        nargs="+",
        metavar="KEY=VALUE",
        help="name, site, owner, position, expected (no: it may be silent), label.NAME, or READING.unit, .low, .high; "
        "an empty value removes the key",
    )
    set_parser.add_argument("--new", action="store_true", help="allow a device that has never sent anything")
    show = _command(commands, "show", _show, "show a device's registry entry", "  edgewater devices show pump-7\n")
    show.add_argument("device")
    export_parser = _command(
        commands, "export", _export, "export the device registry as CSV", "  edgewater devices export devices.csv\n"
    )
    export_parser.add_argument("file", type=Path, metavar="FILE.csv")
    import_parser = _command(
        commands,
        "import",
        _import,
        "update the device registry from a CSV file, such as one saved by a spreadsheet",
        "  edgewater devices import devices.csv\n",
    )
    import_parser.add_argument("file", type=Path, metavar="FILE.csv")
    import_parser.add_argument("--new", action="store_true", help="allow devices that have never sent anything")


def _command(commands: Any, name: str, run: Any, summary: str, examples: str) -> argparse.ArgumentParser:
    parser: argparse.ArgumentParser = commands.add_parser(
        name,
        help=summary,
        description=f"{summary[0].upper()}{summary[1:]}.",
        epilog=f"examples:\n{examples}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--dir", type=Path, default=DIRECTORY_DEFAULT, help="the stack's directory, or a lake")
    parser.set_defaults(run=run)
    return parser


def _set(arguments: argparse.Namespace) -> int:
    from lake.devices.registry import change

    changes = {}
    for text in arguments.changes:
        key, equals, value = text.partition("=")
        if not equals:
            raise RejectError(f"{quoted(text)} has no value; write KEY=VALUE, like site=north")
        changes[key.strip()] = value.strip()
    with opened_lake(arguments.dir) as lake:
        _check_known(lake, {arguments.device: ""}, arguments.new)
        change(lake, {arguments.device: changes}, datetime.now(UTC))
    print(f"{arguments.device}: {count_of(len(changes), 'change')}")
    return 0


def _check_known(lake: Commits, devices: Mapping[str, str], new: bool) -> None:
    """Raise RejectError if a device is neither registered nor has sent data, unless `new` is set.

    `devices` maps each name to its file position, which is used as the prefix of the error message.
    """
    from lake.devices.registry import ALL, registered

    if new:
        return
    snapshot = lake.snapshot()
    existing = {ALL, *registered(snapshot, next(iter(devices)) if len(devices) == 1 else None)}
    if not devices.keys() <= existing:
        existing |= {*snapshot.devices()}
    for device, where in devices.items():
        if device in existing:
            continue
        matches = difflib.get_close_matches(device, {*existing, *registered(snapshot)}, n=1)
        suggestion = f"; did you mean {matches[0]}?" if matches else ";"
        if where and _DATE.fullmatch(device):
            suggestion = "; did a spreadsheet convert its name to a date? Import that column as text."
        raise RejectError(
            f"{where}{quoted(device)} has never sent anything{suggestion} To register it in advance, add --new"
        )


def _show(arguments: argparse.Namespace) -> int:
    from edgewater.text.tables import escaped
    from lake.devices.registry import registered

    with opened_lake(arguments.dir) as lake:
        entry = registered(lake.snapshot(), arguments.device).get(arguments.device)
        if entry is None:
            _check_known(lake, {arguments.device: ""}, new=False)
    lines = [f"{escaped(key)}={escaped(value)}" for key, value in (entry.values if entry else {}).items()]
    print("\n".join(lines) or f"nothing is registered for {escaped(arguments.device)}")
    return 0


def _export(arguments: argparse.Namespace) -> int:
    from lake.devices.registry import PLAIN, Entry, registered

    with opened_lake(arguments.dir) as lake:
        snapshot = lake.snapshot()
        entries: dict[str, Entry] = {name: Entry() for name in snapshot.devices()} | registered(snapshot)
    keys = dict.fromkeys([*PLAIN, *sorted({key for entry in entries.values() for key in entry.values})])
    # With the byte order mark, spreadsheets recognize UTF-8 without asking.
    with arguments.file.open("w", encoding="utf-8-sig", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(["device", *keys, _CHANGED])
        for name, entry in sorted(entries.items()):
            at = "" if entry.changed_at is None else entry.changed_at.isoformat()
            writer.writerow([_kept(name), *(_kept(entry.values.get(key, "")) for key in keys), at])
    print(f"{arguments.file}: {len(entries):,} {'device' if len(entries) == 1 else 'devices'}")
    return 0


def _kept(text: str) -> str:
    return f"'{text}" if text.startswith(_FORMULA) else text


def _import(arguments: argparse.Namespace) -> int:
    from lake.devices.registry import change, registered

    path: Path = arguments.file
    lines = _lines(path)
    with opened_lake(arguments.dir) as lake:
        entries = registered(lake.snapshot())
        _check_known(lake, {row["device"]: f"{path}:{line}: " for line, row in lines}, arguments.new)
        for line, row in lines:
            _check_unchanged(f"{path}:{line}: ", row, entries.get(row["device"]))
        changes = {row["device"]: _differing(row, entries.get(row["device"])) for _, row in lines}
        changed = {device: values for device, values in changes.items() if values}
        change(lake, changed, datetime.now(UTC))
    print(f"{len(changed):,} of {len(lines):,} {'device' if len(lines) == 1 else 'devices'} changed")
    return 0


def _differing(row: Mapping[str, str], entry: Entry | None) -> dict[str, str]:
    before = entry.values if entry else {}
    return {
        key: value for key, value in row.items() if key not in ("device", _CHANGED) and before.get(key, "") != value
    }


def _check_unchanged(where: str, row: Mapping[str, str], entry: Entry | None) -> None:
    """Raise RejectError if the row would overwrite a change that was made after the file was exported."""
    at = row.get(_CHANGED, "")
    if entry is None or entry.changed_at is None or _CHANGED not in row or not _differing(row, entry):
        return
    if at != entry.changed_at.isoformat():
        raise RejectError(
            f"{where}{quoted(row['device'])} was changed at {entry.changed_at:%Y-%m-%d %H:%M:%S}Z, after the file was "
            "written, so nothing was imported; export again, or leave out the column changed_at"
        )


def _lines(path: Path) -> list[tuple[int, dict[str, str]]]:
    """Return the line number and the cells by column for each device. Raise RejectError if the file is invalid."""
    from edgewater.file_formats.compression import content_of, text_of
    from edgewater.file_formats.encodings import encoding_of

    if path.stat().st_size > FILE_BYTES_MAX:
        raise LimitError("the registry file's size in bytes", path.stat().st_size, FILE_BYTES_MAX, "import it in parts")
    content = content_of(path)
    with text_of(path, content, encoding_of(path, content, "")[0]) as text:
        lines = [*io.StringIO(text.read().removeprefix("\ufeff"), newline="")]
    # A title, or Excel's `sep=;` line, may precede the header.
    header_at = next((index for index, line in enumerate(lines[:_TITLE_LINES_MAX]) if _HEADER.search(line)), None)
    if header_at is None:
        raise RejectError(f"{path}: no column device; the first line names the columns")
    delimiter = max(";,\t|", key=lines[header_at].count)
    reader = csv.reader(lines[header_at:], delimiter=delimiter, skipinitialspace=True, strict=True)
    rows_by_device: dict[str, tuple[int, dict[str, str]]] = {}
    try:
        header = _header(next(reader))
        for cells in reader:
            row = _row(header, [cell.strip() for cell in cells], delimiter)
            if row and row["device"] in rows_by_device and rows_by_device[row["device"]][1] != row:
                raise RejectError(
                    f"{quoted(row['device'])} is also in line {rows_by_device[row['device']][0]}; keep one"
                )
            if row:
                rows_by_device[row["device"]] = header_at + reader.line_num, row
    except (RejectError, csv.Error) as error:
        raise RejectError(f"{path}:{header_at + reader.line_num}: {error}. Nothing was imported") from None
    return [*rows_by_device.values()]


def _header(cells: list[str]) -> list[str]:
    """Return the registry key of each column. Keys are lowercased, except for the names of readings."""
    header = []
    for cell in map(str.strip, cells):
        reading, dot, key = cell.rpartition(".")
        name = cell.lower() if reading.lower() == "label" else reading + dot + key.lower()
        if name and name in header:
            raise RejectError(f"the column {quoted(name)} is there twice; keep one")
        header.append(name)
    if "device" not in header:
        raise RejectError("no column device; the first line names the columns")
    return header


def _row(header: list[str], cells: list[str], delimiter: str) -> dict[str, str]:
    """Return the cells by column name, or an empty dict for a blank line."""
    if not any(cells):
        return {}
    for name, cell in itertools.zip_longest(header, cells):
        if cell and not name:
            raise RejectError(f"{quoted(cell)} is in no column; put a value that has {delimiter!r} in quotes")
    row = {name: _plain(cell, name, delimiter) for name, cell in zip(header, cells, strict=False) if name}
    if not row.get("device"):
        raise RejectError("the line names no device")
    return row


def _plain(cell: str, name: str, delimiter: str) -> str:
    """Undo the formula escape, and convert the decimal commas of thresholds in semicolon-separated files."""
    if cell[:1] == "'" and cell[1:].startswith(_FORMULA):
        cell = cell[1:]
    if delimiter == ";" and name.endswith((".low", ".high")):
        return cell.replace(",", ".")
    return cell
