"""The command `edgewater devices`, which lists silent devices first, then those with a problem, then the others.

It combines the live status from bridges and mappings with the rows in the lake.

Limits: the table has DEVICES_SHOWN devices, and `--json` prints all. `lake/devices/last_seen.py` limits how many rows
of the lake are read.
"""

import argparse
import time
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.cli.parser import Parser
from edgewater.protocol.names import decode_device_name
from edgewater.text.escaping import escape_text
from edgewater_server.cli.device_correction import add_correction_command
from edgewater_server.cli.device_lifecycle import add_lifecycle_commands
from edgewater_server.cli.device_registry import add_registry_commands, add_subcommand
from edgewater_server.cli.device_removal import add_removal_commands
from edgewater_server.cli.gateway import add_support_command
from edgewater_server.stack_files.data_directory import DIRECTORY_DEFAULT
from edgewater_server.status.topic_source import add_cluster_options, follow_cluster, resolve_cluster
from lake.devices.expectation import is_retired
from lake.devices.selector import SELECTOR_HELP, parse_selector

if TYPE_CHECKING:
    from edgewater_server.console.device_list import ListedDevice

DEVICES_SHOWN = 200
_NAMES_SHOWN = 3
_JSON_HELP = "print one JSON object per line"
_EXAMPLES = """\
examples:
  edgewater devices
  edgewater devices --dir site-7 --json | jq 'select(.trouble != "")'
"""


def add_devices_command(parser: Parser) -> None:
    """Add the options of `edgewater devices` to its parser."""
    parser.description = (
        "Lists every device, including those from mappings and imported files, with its last-seen time, row count, "
        "readings, agent version, problems and open alarms. Silent devices, which have missed four of their usual "
        "intervals, come first. ROWS counts the stored rows. Numbers are counted in readings_1m, so they count until "
        "their minutes expire, and in readings_1h for a device that has no other rows left. If a running bridge or "
        "mapping has counted more, its count is shown."
    )
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.epilog = _EXAMPLES

    parser.add_argument(
        "--dir", type=Path, default=DIRECTORY_DEFAULT, help="the stack's directory (default: %(default)s)"
    )
    parser.add_argument("--json", action="store_true", help=_JSON_HELP)
    add_cluster_options(parser)
    parser.set_defaults(run=_run, selector=[])

    commands = parser.add_subparsers(dest="devices_command", metavar="COMMAND")
    parser.subcommand_hints = {
        "rename": "a device keeps its id, and `edgewater devices set ID name=NAME` changes the name that is shown",
    }
    list_parser = add_subcommand(
        commands,
        "list",
        _run,
        "list the devices that a selector chooses",
        "  edgewater devices list 'pump-*' site=north\n",
        takes_lake=False,
    )
    list_parser.add_argument("selector", nargs="*", metavar="DEVICES", help=f"{SELECTOR_HELP} (default: all)")
    # Without SUPPRESS, this default would undo a --json before the subcommand.
    list_parser.add_argument("--json", action="store_true", default=argparse.SUPPRESS, help=_JSON_HELP)

    add_registry_commands(commands)
    add_lifecycle_commands(commands)
    add_correction_command(commands)
    add_removal_commands(commands)
    add_support_command(commands)


def _run(arguments: argparse.Namespace) -> int:
    from edgewater_server.console.device_list import CONSOLE_KEYS, device_list
    from lake.cli.shared_options import print_json

    needs_all_values = arguments.json or arguments.selector
    with follow_cluster(arguments.dir, resolve_cluster(arguments)):
        devices, since = device_list(arguments.dir, None if needs_all_values else DEVICES_SHOWN)
    if arguments.selector:
        known_values = {item for device in devices for item in device.get("register", {}).items()}
        selector = parse_selector(arguments.selector, known_values)
        devices = [device for device in devices if selector.matches(device["device"], device.get("register", {}))]
        if not devices and not arguments.json:
            print(f"no device matches {escape_text(str(selector))}")
            return 0

    if arguments.json:
        print_json([{key: value for key, value in device.items() if key not in CONSOLE_KEYS} for device in devices])
        return 0

    _print_device_table(devices, time.time())
    if len(devices) > DEVICES_SHOWN:
        print(f"({DEVICES_SHOWN} of {len(devices):,} devices; --json lists all)")
    if since is not None:
        print(f"(rows since {since:%Y-%m-%d %H:%M} UTC; there are older ones)")
    return 0


def _print_device_table(devices: list[ListedDevice], now_s: float) -> None:
    from edgewater.text.tables import format_table
    from lake.cli.shared_options import get_ellipsis, get_terminal_width

    if not devices:
        print("no device has sent anything yet; `edgewater up` runs your functions, `edgewater import` loads files")
        print("if a sensor publishes already, `edgewater status` names the topics that no mapping reads")
        return

    columns = _build_columns(devices[:DEVICES_SHOWN], now_s)
    rows = [list(columns)]
    rows += [list(cells) for cells in zip(*columns.values(), strict=True)]

    right_aligned = [head == "ROWS" for head in columns]
    never_cut = [head in ("DEVICE", "SEEN", "ROWS") for head in columns]
    text = format_table(rows, right_aligned, width=get_terminal_width(), whole=never_cut, ellipsis=get_ellipsis())
    print("\n".join(text.lines))


def _build_columns(devices: list[ListedDevice], now_s: float) -> dict[str, list[str]]:
    """Return the cells by heading, without the optional columns that are empty."""
    rows = [_format_cells(device, now_s) for device in devices]

    columns = {}
    for head in rows[0]:
        cells = [row[head] for row in rows]
        if any(cells) or head not in ("NAME", "SITE", "AGENT", "TROUBLE"):
            columns[head] = cells
    return columns


def _format_cells(device: ListedDevice, now_s: float) -> dict[str, str]:
    from edgewater.text.units import format_duration

    details = device.get("register", {})
    seen = "not known" if device["seen_at"] is None else f"{format_duration(now_s - device['seen_at'])} ago"
    trouble = escape_text(device["trouble"])
    if not trouble and is_retired(details):
        trouble = "(retired)"
    # In a large lake, a device whose rows are all in older files has readings, but no count.
    is_counted = device["rows"] > 0 or not device["readings"]

    return {
        "DEVICE": escape_text(device["device"]),
        "NAME": escape_text(details.get("name") or decode_device_name(device["device"])),
        "SITE": escape_text(details.get("site", "")),
        "AGENT": escape_text(device.get("agent_version", "")),
        "SEEN": seen,
        "ROWS": f"{device['rows']:,}" if is_counted else "",
        "READINGS": _format_reading_names(device["readings"]),
        "TROUBLE": trouble,
    }


def _format_reading_names(readings: list[str]) -> str:
    more = len(readings) - _NAMES_SHOWN
    if more <= 1:  # The last name is hardly longer than "and 1 more".
        return escape_text(", ".join(readings))
    return escape_text(", ".join(readings[:_NAMES_SHOWN])) + f" and {more} more"
