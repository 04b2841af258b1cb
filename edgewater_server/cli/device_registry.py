"""The commands `edgewater devices set|show|export|import`, which edit the device registry directly or through CSV.

Guarantees: a file is imported completely or not at all.

Limits: a file may have FILE_BYTES_MAX.
"""

import argparse
import csv
import itertools
import re
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from edgewater.errors import RejectError, quote_value
from edgewater.limits import MIB
from edgewater.protocol.names import get_gateway
from edgewater.text.escaping import escape_text
from edgewater.text.name_patterns import is_pattern
from edgewater.text.plurals import count_of
from edgewater.text.suggestions import find_closest_name
from edgewater_server.cli.device_selection import list_connected_devices, select_devices
from edgewater_server.status.reader import open_stack_lake
from lake.devices.expectation import RETIRED
from lake.devices.selector import SELECTOR_HELP, parse_selector

if TYPE_CHECKING:
    from lake.commits import Commits
    from lake.devices.registry import RegistryEntry

FILE_BYTES_MAX = 64 * MIB
_FORMULA_PREFIXES = ("=", "+", "-", "@", "\t", "\r")
"""A spreadsheet treats a cell that starts with one of these as a formula. A leading apostrophe prevents that."""
_DATE = re.compile(r"\d{1,2}[.\- ]+\w{3,4}|\w{3,4}[.\- ]+\d{1,4}|\d+[./]\d+[./]\d+")
_CHANGED_AT_COLUMN = "changed_at"
_NAMES_SHOWN = 5
_SHARE_HISTORY_HELP = "allow a change that shows a device's earlier rows to another customer (a limited viewer)"


def add_registry_commands(commands: Any) -> None:
    """Add `set`, `show`, `export` and `import` to the subcommands of `edgewater devices`."""
    set_parser = add_subcommand(
        commands,
        "set",
        _set,
        "set a device's name, site, owner, labels, units, kinds of readings or thresholds",
        "  edgewater devices set pump-7 site=north label.kind=pump temperature.unit=°C\n"
        "  edgewater devices set pump-7 name='Pump in hall 2' owner=\n"
        "  edgewater devices set '*' energy.kind=counter energy.restarts=never mode.kind=state\n"
        "  edgewater devices set 'fridge-* site=north' temperature.high=8\n",
    )
    set_parser.add_argument(
        "device",
        help=f"a device's id, or a selector as one argument: {SELECTOR_HELP}. '*' sets defaults, such as units, for "
        "all present and future devices",
    )
    set_parser.add_argument(
        "changes",
        nargs="+",
        metavar="KEY=VALUE",
        help="name, site, owner, position, expected (no: it may be silent), label.NAME, or READING.unit, .low, .high, "
        ".kind (counter or state), .restarts (of a counter: never or daily), "
        ".colors (of states: RUN:green,JAM:red); an empty value removes the key",
    )
    set_parser.add_argument("--new", action="store_true", help="allow a device that has never sent anything")
    set_parser.add_argument("--share-history", action="store_true", help=_SHARE_HISTORY_HELP)

    show = add_subcommand(
        commands, "show", _show, "show a device's registry entry", "  edgewater devices show pump-7\n"
    )
    show.add_argument("device")

    export_parser = add_subcommand(
        commands, "export", _export, "export the device registry as CSV", "  edgewater devices export devices.csv\n"
    )
    export_parser.add_argument("file", type=Path, metavar="FILE.csv")
    export_parser.add_argument("selector", nargs="*", metavar="DEVICES", help=f"{SELECTOR_HELP} (default: all)")

    import_parser = add_subcommand(
        commands,
        "import",
        _import,
        "update the device registry from a CSV file or a spreadsheet",
        "  edgewater devices import devices.csv\n",
    )
    import_parser.add_argument("file", type=Path, metavar="FILE.csv")
    import_parser.add_argument(
        "--encoding", default="", metavar="NAME", help="such as cp1252 or utf-16 (default: UTF-8)"
    )
    import_parser.add_argument("--new", action="store_true", help="allow devices that have never sent anything")
    import_parser.add_argument("--share-history", action="store_true", help=_SHARE_HISTORY_HELP)


def add_subcommand(
    commands: Any, name: str, run: Any, summary: str, examples: str, *, takes_lake: bool = True
) -> argparse.ArgumentParser:
    """Add a subcommand of `edgewater devices` that has the option `--dir`, and return its parser."""
    parser: argparse.ArgumentParser = commands.add_parser(
        name,
        help=summary,
        description=f"{summary[0].upper()}{summary[1:]}.",
        epilog=f"examples:\n{examples}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    directory_help = "the stack's directory, or a lake" if takes_lake else "the stack's directory"
    # The default is that of `edgewater devices`. One here would undo a --dir before the subcommand.
    parser.add_argument("--dir", type=Path, default=argparse.SUPPRESS, help=directory_help)
    parser.set_defaults(run=run)
    return parser


def _set(arguments: argparse.Namespace) -> int:
    changes = {}
    for text in arguments.changes:
        key, equals, value = text.partition("=")
        if not equals:
            raise RejectError(f"{quote_value(text)} has no value; write KEY=VALUE, like site=north")
        changes[key.strip()] = value.strip()

    with open_stack_lake(arguments.dir) as lake:
        devices = _choose_devices_to_set(arguments.dir, lake, arguments.device, is_new=arguments.new)
        if devices != [arguments.device] and changes.get("expected", "").lower() == RETIRED:
            raise RejectError("devices are retired one by one: edgewater devices remove NAME")
        _check_and_change(arguments, lake, dict.fromkeys(devices, changes))

    summary = f"{arguments.device}: {count_of(len(changes), 'change')}"
    if devices != [arguments.device]:
        more = f" and {len(devices) - _NAMES_SHOWN:,} more" if len(devices) > _NAMES_SHOWN else ""
        summary += f" to {count_of(len(devices), 'device')} ({', '.join(devices[:_NAMES_SHOWN])}{more})"
    print(escape_text(summary))
    return 0


def _check_and_change(arguments: argparse.Namespace, lake: Commits, changes: Mapping[str, Mapping[str, str]]) -> None:
    from edgewater_server.console.access.device_moves import check_registry_change
    from edgewater_server.console.unknown_readings import find_unknown_readings
    from edgewater_server.status.expectations import change_registry

    snapshot = lake.snapshot()
    checked = check_registry_change(arguments.dir, snapshot, changes, share_history=arguments.share_history)
    # Scripts and spreadsheets often describe readings in advance, so a name that is merely new gets no warning.
    warnings = [*checked.warnings, *map(str, find_unknown_readings(snapshot, changes, only_mistakes=True))]
    change_registry(arguments.dir, lake, changes, checked.marks)
    for warning in warnings:
        print(f"warning: {escape_text(warning)}", file=sys.stderr)


def _choose_devices_to_set(directory: Path, lake: Commits, text: str, *, is_new: bool) -> list[str]:
    """Return the devices that `text` selects. The name of an entry in the registry, such as `*`, means that entry."""
    from lake.devices.registry import ALL_DEVICES, read_registered_names

    snapshot = lake.snapshot()
    is_search = "=" in text or is_pattern(text) or (text == "all" and not is_new)
    if not (is_search or "," in text) or text in {ALL_DEVICES, *read_registered_names(snapshot), *snapshot.devices()}:
        names = [text]
    elif is_search:
        return select_devices(directory, snapshot, [text])
    else:
        names = [*parse_selector(text).names]
    check_devices_exist(directory, lake, dict.fromkeys(names, ""), is_new)
    return names


def check_devices_exist(
    directory: Path,
    lake: Commits,
    devices: Mapping[str, str],
    new: bool,
    advice: str = "To register it in advance, add --new",
) -> None:
    """Raise RejectError if a device is not registered, has sent no data and has not connected, unless `new` is set.

    `devices` maps each name to its file position, which is used as the prefix of the error message.
    """
    from lake.devices.registry import ALL_DEVICES, read_registry

    if new:
        return

    # Each further source of names is read only if a device is still missing.
    snapshot = lake.snapshot()
    only_device = next(iter(devices)) if len(devices) == 1 else None
    existing = {ALL_DEVICES, *read_registry(snapshot, only_device)}
    if not devices.keys() <= existing:
        existing |= {*snapshot.devices()}
    if not devices.keys() <= existing:
        existing |= list_connected_devices(directory)

    for device, where in devices.items():
        if device in existing:
            continue
        closest = find_closest_name(device, {*existing, *read_registry(snapshot)})
        suggestion = f"; did you mean {closest}?" if closest else "."
        if where and _DATE.fullmatch(device):
            suggestion = "; did a spreadsheet convert its name to a date? Import that column as text."
        raise RejectError(f"{where}{quote_value(device)} has never sent anything{suggestion} {advice}")


def _show(arguments: argparse.Namespace) -> int:
    from lake.devices.registry import make_metadata_lookup, read_registry
    from lake.views.inheritance import get_inherited_keys

    device = arguments.device
    with open_stack_lake(arguments.dir) as lake:
        entries = read_registry(lake.snapshot(), device)
        if device not in entries:
            check_devices_exist(arguments.dir, lake, {device: ""}, new=False)

    own = entries[device].values if device in entries else {}
    lines = [escape_text(f"{key}={value}") for key, value in own.items()]
    values = make_metadata_lookup(entries)(device)
    inherited = sorted(get_inherited_keys(values))
    lines += [escape_text(f"{key}={values[key]} (from {get_gateway(device)})") for key in inherited]
    print("\n".join(lines) or f"nothing is registered for {escape_text(arguments.device)}")
    return 0


def _export(arguments: argparse.Namespace) -> int:
    from lake.devices.registry import DEVICE_FIELDS, RegistryEntry, read_registry

    with open_stack_lake(arguments.dir) as lake:
        snapshot = lake.snapshot()
        entries = {name: RegistryEntry() for name in snapshot.devices()}
        entries |= read_registry(snapshot)
        if arguments.selector:
            selected = select_devices(arguments.dir, snapshot, arguments.selector)
            entries = {name: entries.get(name, RegistryEntry()) for name in selected}

    used_keys = {key for entry in entries.values() for key in entry.values}
    keys = dict.fromkeys([*DEVICE_FIELDS, *sorted(used_keys)])

    # With the byte order mark, spreadsheets recognize UTF-8 without asking.
    with arguments.file.open("w", encoding="utf-8-sig", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(["device", *keys, _CHANGED_AT_COLUMN])
        for name, entry in sorted(entries.items()):
            cells = [_escape_formula(entry.values.get(key, "")) for key in keys]
            changed_at = "" if entry.changed_at is None else entry.changed_at.isoformat()
            writer.writerow([_escape_formula(name), *cells, changed_at])

    print(f"{arguments.file}: {count_of(len(entries), 'device')}")
    return 0


def _escape_formula(text: str) -> str:
    return f"'{text}" if text.startswith(_FORMULA_PREFIXES) else text


def _import(arguments: argparse.Namespace) -> int:
    from lake.devices.registry import NotACounterError, get_existing_labels, read_registry

    path: Path = arguments.file
    lines = _read_rows(path, arguments.encoding)
    with open_stack_lake(arguments.dir) as lake:
        entries = read_registry(lake.snapshot())
        positions = {row["device"]: f"{path}:{line}: " for line, row in lines}
        check_devices_exist(arguments.dir, lake, positions, arguments.new)
        for line, row in lines:
            _check_unchanged(f"{path}:{line}: ", row, entries.get(row["device"]))

        changes = {row["device"]: _get_changed_values(row, entries.get(row["device"])) for _, row in lines}
        labels = get_existing_labels(lake.snapshot())
        for device, values in changes.items():
            _check_values(positions[device], device, values, labels)

        changed = {device: values for device, values in changes.items() if values}
        try:
            _check_and_change(arguments, lake, changed)
        except NotACounterError as error:
            raise RejectError(f"{positions[error.device]}{error}. Nothing was imported") from None
    print(f"{len(changed):,} of {count_of(len(lines), 'device')} changed")
    return 0


def _check_values(where: str, device: str, values: Mapping[str, str], labels: set[str]) -> None:
    """Raise RejectError, with the position in the file, if the registry would refuse one of a row's values."""
    from lake.devices.registry import UnknownKeyError, parse_value

    for key, value in values.items():
        try:
            parse_value(device, key, value, labels)
        except UnknownKeyError as error:
            raise RejectError(
                f"{where}the column {quote_value(key)} is unknown, so nothing was imported; {error.advice}"
            ) from None
        except RejectError as error:
            raise RejectError(f"{where}{error}. Nothing was imported") from None


def _get_changed_values(row: Mapping[str, str], entry: RegistryEntry | None) -> dict[str, str]:
    before = entry.values if entry else {}
    return {
        key: value
        for key, value in row.items()
        if key not in ("device", _CHANGED_AT_COLUMN) and before.get(key, "") != value
    }


def _check_unchanged(where: str, row: Mapping[str, str], entry: RegistryEntry | None) -> None:
    """Raise RejectError if the row would overwrite a change that was made after the file was exported."""
    if entry is None or entry.changed_at is None:
        return  # There is nothing to overwrite.
    if _CHANGED_AT_COLUMN not in row:
        return  # Leaving out the column is the way to overwrite on purpose.

    is_outdated = row[_CHANGED_AT_COLUMN] != entry.changed_at.isoformat()
    if is_outdated and _get_changed_values(row, entry):
        raise RejectError(
            f"{where}{quote_value(row['device'])} was changed at {entry.changed_at:%Y-%m-%d %H:%M:%S}Z, "
            "after the file was written, so nothing was imported; export again, or leave out the column changed_at"
        )


def _read_rows(path: Path, encoding: str) -> list[tuple[int, dict[str, str]]]:
    """Return the line number and the cells by column for each device. Raise RejectError if the file is invalid."""
    from edgewater.file_formats import FileOptions
    from lake.file_tables.rows import open_table

    table = open_table(path, FileOptions(encoding=encoding), FILE_BYTES_MAX, key="device")
    rows = list(table.rows)

    rows_by_device: dict[str, tuple[int, dict[str, str]]] = {}
    line = table.header_line
    try:
        header = _parse_header(table.header)
        has_commas = any(
            "," in cell for _, cells in rows for name, cell in zip(header, cells, strict=False) if _is_threshold(name)
        )
        for line, cells in rows:
            row = _parse_row(header, [cell.strip() for cell in cells], table.delimiter, has_commas=has_commas)
            earlier_line, earlier = rows_by_device.get(row["device"], (line, row))
            if earlier != row:
                raise RejectError(f"{quote_value(row['device'])} is also in line {earlier_line}; keep one")
            rows_by_device[row["device"]] = line, row
    except RejectError as error:
        raise RejectError(f"{path}:{line}: {error}. Nothing was imported") from None

    for note in table.notes:
        print(escape_text(note))
    return [*rows_by_device.values()]


def _parse_header(cells: list[str]) -> list[str]:
    """Return the registry key of each column. Keys are lowercased, except for the names of readings."""
    header = []
    for cell in cells:
        reading, dot, key = cell.rpartition(".")
        name = cell.lower() if reading.lower() == "label" else reading + dot + key.lower()
        if name and name in header:
            raise RejectError(f"the column {quote_value(name)} is there twice; keep one")
        header.append(name)
    return header


def _parse_row(header: list[str], cells: list[str], delimiter: str, *, has_commas: bool) -> dict[str, str]:
    """Return the cells by column name."""
    for name, cell in itertools.zip_longest(header, cells):
        if cell and not name:
            advice = f"put a value that has {delimiter!r} in quotes" if delimiter else "name its column"
            raise RejectError(f"{quote_value(cell)} is in no column; {advice}")

    row = {}
    for name, cell in zip(header, cells, strict=False):
        if name:
            row[name] = _normalize_cell(cell, name, delimiter, has_commas=has_commas)

    if not row.get("device"):
        raise RejectError("the line names no device")
    return row


def _is_threshold(name: str) -> bool:
    return name.endswith((".low", ".high")) and not name.startswith("label.")


def _normalize_cell(cell: str, name: str, delimiter: str, *, has_commas: bool) -> str:
    """Undo the formula escape, and convert a threshold's decimal comma. `has_commas`: any threshold has one."""
    from edgewater.file_formats.reading.number_formats import AMBIGUOUS_NUMBER, cell_shape, is_number, normalize_number

    if cell[:1] == "'" and cell[1:].startswith(_FORMULA_PREFIXES):
        cell = cell[1:]
    if not (has_commas and _is_threshold(name) and is_number(cell_shape(cell))):
        return cell

    # A number such as 1,500 may have a thousands separator, but 0,500 cannot.
    decimal_mark = "," if delimiter == ";" else "."
    ambiguous = None if cell.lstrip("+-").startswith("0") else AMBIGUOUS_NUMBER.fullmatch(cell_shape(cell))
    if ambiguous and ambiguous[1] != decimal_mark:
        raise RejectError(f"{name}={quote_value(cell)} is not a number with one meaning; omit thousands separators")
    return normalize_number(cell, "")
