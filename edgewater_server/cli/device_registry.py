"""`edgewater devices set|show|export|import`: the register of devices, by hand and by spreadsheet.

**Delivery**: a file is taken whole or not at all. **Bounds**: FILE_BYTES_MAX.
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
from edgewater_server.status.data_directory import DIRECTORY_DEFAULT
from edgewater_server.status.reader import opened_lake

if TYPE_CHECKING:
    from lake.commits import Commits
    from lake.devices.registry import Entry

__all__ = ["add_register_commands"]

FILE_BYTES_MAX = 64 * MIB
_FORMULA = ("=", "+", "-", "@", "\t", "\r")
"""With which a spreadsheet takes a text for a formula; an apostrophe before it keeps it a text."""
_DATE = re.compile(r"\d{1,2}[.\- ]+\w{3,4}|\w{3,4}[.\- ]+\d{1,4}|\d+[./]\d+[./]\d+")
_CHANGED = "changed_at"
_HEADER = re.compile(r'(^|[;,\t|])[ "]*device[ "]*([;,\t|]|[\r\n]*$)', re.IGNORECASE)
_TITLE_LINES_MAX = 20


def add_register_commands(commands: Any) -> None:
    """Add the four."""
    known = _command(
        commands,
        "set",
        _set,
        "say where a device is, whose it is, and what its readings mean",
        "  edgewater devices set pump-7 site=north label.kind=pump temperature.unit=°C\n"
        "  edgewater devices set pump-7 name='Pump in hall 2' owner=\n",
    )
    known.add_argument("device", help="as it calls itself; '*' for the units of all devices' readings")
    known.add_argument(
        "changes",
        nargs="+",
        metavar="KEY=VALUE",
        help="name, site, owner, position, expected (no: it may be silent), label.NAME, or READING.unit, .low, .high; "
        "nothing clears",
    )
    known.add_argument("--new", action="store_true", help="a device that has never sent anything")
    show = _command(commands, "show", _show, "what is registered of a device", "  edgewater devices show pump-7\n")
    show.add_argument("device")
    out = _command(commands, "export", _export, "the register as CSV", "  edgewater devices export devices.csv\n")
    out.add_argument("file", type=Path, metavar="FILE.csv")
    back = _command(
        commands,
        "import",
        _import,
        "take the register from a CSV, as a spreadsheet saves it",
        "  edgewater devices import devices.csv\n",
    )
    back.add_argument("file", type=Path, metavar="FILE.csv")
    back.add_argument("--new", action="store_true", help="with devices that have never sent anything")


def _command(commands: Any, name: str, run: Any, told: str, examples: str) -> argparse.ArgumentParser:
    parser: argparse.ArgumentParser = commands.add_parser(
        name,
        help=told,
        description=f"{told[0].upper()}{told[1:]}.",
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
    print(f"{arguments.device}: {len(changes)} {'change' if len(changes) == 1 else 'changes'}")
    return 0


def _check_known(lake: Commits, devices: Mapping[str, str], new: bool) -> None:
    """RejectError: one of `devices`, each with where it was written, is neither registered nor has sent anything."""
    from lake.devices.registry import ALL, registered

    if new:
        return
    snapshot = lake.snapshot()
    known = {ALL, *registered(snapshot, next(iter(devices)) if len(devices) == 1 else None)}
    if not devices.keys() <= known:
        known |= {*snapshot.devices()}
    for device, where in devices.items():
        if device in known:
            continue
        near = difflib.get_close_matches(device, {*known, *registered(snapshot)}, n=1)
        meant = f"; did you mean {near[0]}?" if near else ";"
        if where and _DATE.fullmatch(device):
            meant = "; did a spreadsheet make a date of its name? Import that column as text."
        raise RejectError(
            f"{where}{quoted(device)} has never sent anything{meant} For a device that is still to come: --new"
        )


def _show(arguments: argparse.Namespace) -> int:
    from edgewater.text.tables import escaped
    from lake.devices.registry import registered

    with opened_lake(arguments.dir) as lake:
        entry = registered(lake.snapshot(), arguments.device).get(arguments.device)
        if entry is None:
            _check_known(lake, {arguments.device: ""}, new=False)
    lines = [f"{escaped(key)}={escaped(value)}" for key, value in (entry.values if entry else {}).items()]
    print("\n".join(lines) or f"nothing is registered of {escaped(arguments.device)}")
    return 0


def _export(arguments: argparse.Namespace) -> int:
    from lake.devices.registry import PLAIN, Entry, registered

    with opened_lake(arguments.dir) as lake:
        snapshot = lake.snapshot()
        found: dict[str, Entry] = {name: Entry() for name in snapshot.devices()} | registered(snapshot)
    keys = dict.fromkeys([*PLAIN, *sorted({key for entry in found.values() for key in entry.values})])
    # As spreadsheets read it without being asked, whatever its letters.
    with arguments.file.open("w", encoding="utf-8-sig", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(["device", *keys, _CHANGED])
        for name, entry in sorted(found.items()):
            at = "" if entry.changed_at is None else entry.changed_at.isoformat()
            writer.writerow([_kept(name), *(_kept(entry.values.get(key, "")) for key in keys), at])
    print(f"{arguments.file}: {len(found):,} devices")
    return 0


def _kept(text: str) -> str:
    return f"'{text}" if text.startswith(_FORMULA) else text


def _import(arguments: argparse.Namespace) -> int:
    from lake.devices.registry import change, registered

    path: Path = arguments.file
    lines = _lines(path)
    with opened_lake(arguments.dir) as lake:
        known = registered(lake.snapshot())
        _check_known(lake, {row["device"]: f"{path}:{line}: " for line, row in lines}, arguments.new)
        for line, row in lines:
            _check_unchanged(f"{path}:{line}: ", row, known.get(row["device"]))
        changes = {row["device"]: _differing(row, known.get(row["device"])) for _, row in lines}
        changed = {device: values for device, values in changes.items() if values}
        change(lake, changed, datetime.now(UTC))
    print(f"{len(changed):,} of {len(lines):,} devices changed")
    return 0


def _differing(row: Mapping[str, str], entry: Entry | None) -> dict[str, str]:
    before = entry.values if entry else {}
    return {
        key: value for key, value in row.items() if key not in ("device", _CHANGED) and before.get(key, "") != value
    }


def _check_unchanged(where: str, row: Mapping[str, str], entry: Entry | None) -> None:
    """RejectError: somebody has changed the device since the file was written."""
    at = row.get(_CHANGED, "")
    if entry is None or entry.changed_at is None or _CHANGED not in row or not _differing(row, entry):
        return
    if at != entry.changed_at.isoformat():
        raise RejectError(
            f"{where}{quoted(row['device'])} was changed at {entry.changed_at:%Y-%m-%d %H:%M:%S}Z, after the file was "
            "written, and nothing was taken; export again, or leave out the column changed_at"
        )


def _lines(path: Path) -> list[tuple[int, dict[str, str]]]:
    """The number of each line with a device, and its cells by column. RejectError."""
    from edgewater.file_formats.compression import content_of, text_of
    from edgewater.file_formats.encodings import encoding_of

    if path.stat().st_size > FILE_BYTES_MAX:
        raise LimitError("the register's size in bytes", path.stat().st_size, FILE_BYTES_MAX, "import it in parts")
    content = content_of(path)
    with text_of(path, content, encoding_of(path, content, "")[0]) as text:
        lines = [*io.StringIO(text.read().removeprefix("\ufeff"), newline="")]
    # A title, or the line `sep=;` for a spreadsheet, may stand above the header.
    header_at = next((at for at, line in enumerate(lines[:_TITLE_LINES_MAX]) if _HEADER.search(line)), None)
    if header_at is None:
        raise RejectError(f"{path}: no column device; the first line names the columns")
    delimiter = max(";,\t|", key=lines[header_at].count)
    reader = csv.reader(lines[header_at:], delimiter=delimiter, skipinitialspace=True, strict=True)
    found: dict[str, tuple[int, dict[str, str]]] = {}
    try:
        header = _header(next(reader))
        for cells in reader:
            row = _row(header, [cell.strip() for cell in cells], delimiter)
            if row and row["device"] in found and found[row["device"]][1] != row:
                raise RejectError(f"{quoted(row['device'])} is in line {found[row['device']][0]}, too; keep one")
            if row:
                found[row["device"]] = header_at + reader.line_num, row
    except (RejectError, csv.Error) as error:
        raise RejectError(f"{path}:{header_at + reader.line_num}: {error}. Nothing was taken") from None
    return [*found.values()]


def _header(cells: list[str]) -> list[str]:
    """The keys; only the name of a reading keeps its capitals."""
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
    """Empty for a line without anything."""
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
    if cell[:1] == "'" and cell[1:].startswith(_FORMULA):
        cell = cell[1:]
    if delimiter == ";" and name.endswith((".low", ".high")):
        return cell.replace(",", ".")
    return cell
