"""`edgewater devices`: who sent what, and when; silent devices first, then those with a problem.

What bridges and mappings hear now, and what the tables have. **Bounds**: DEVICES_SHOWN devices in a terminal, `--json`
gives all; the tables' newest rows as `lake/devices/last_seen.py` says.
"""

from __future__ import annotations

import argparse
import time
from pathlib import Path
from typing import Any

from edgewater_server.cli.device_registry import add_register_commands
from edgewater_server.cli.gateway import add_support_command
from edgewater_server.status.data_directory import DIRECTORY_DEFAULT

__all__ = ["add_devices_command"]

DEVICES_SHOWN = 200
_NAMES_SHOWN = 3
_EXAMPLES = """\
examples:
  edgewater devices
  edgewater devices --dir site-7 --json | jq 'select(.trouble != "")'
"""


def add_devices_command(parser: argparse.ArgumentParser) -> None:
    """Add the options of `edgewater devices` to its parser."""
    parser.description = (
        "Lists every device, those behind mappings and imported files too: when it was last seen, its rows, what it "
        "measures, and what troubles it. Silent ones come first: they have missed four of their usual intervals."
    )
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.epilog = _EXAMPLES
    parser.add_argument(
        "--dir", type=Path, default=DIRECTORY_DEFAULT, help="the stack's directory (default: %(default)s)"
    )
    parser.add_argument("--json", action="store_true", help="for programs: one JSON object a line")
    parser.set_defaults(run=_run)
    commands = parser.add_subparsers(dest="devices_command", metavar="COMMAND")
    add_register_commands(commands)
    add_support_command(commands)


def _run(arguments: argparse.Namespace) -> int:
    from edgewater_server.status.device_list import device_list
    from lake.cli.shared_options import print_json
    from lake.lazy_imports.fast_startup import quick_start

    with quick_start():
        devices, since = device_list(arguments.dir, None if arguments.json else DEVICES_SHOWN)
    if arguments.json:
        print_json(devices)
        return 0
    _print(devices, time.time())
    if len(devices) > DEVICES_SHOWN:
        print(f"({DEVICES_SHOWN} of {len(devices):,} devices; --json lists all)")
    if since is not None:
        print(f"(rows since {since:%Y-%m-%d %H:%M} UTC; there are older ones)")
    return 0


def _print(devices: list[dict[str, Any]], now_s: float) -> None:
    from edgewater.text.tables import escaped, table_lines
    from edgewater.text.units import age
    from lake.cli.shared_options import ellipsis, terminal_width

    if not devices:
        print(
            "no device has sent anything yet; `edgewater up FILE.py` measures here, `edgewater import` brings files in"
        )
        return
    rows = [["DEVICE", "SEEN", "ROWS", "READINGS", "TROUBLE"]]
    for one in devices[:DEVICES_SHOWN]:
        seen = "not known" if one["seen_at"] is None else f"{age(now_s - one['seen_at'])} ago"
        rows.append(
            [escaped(one["device"]), seen, f"{one['rows']:,}", _names(one["readings"]), escaped(one["trouble"])]
        )
    if not any(row[-1] for row in rows[1:]):
        rows = [row[:-1] for row in rows]
    for key in ("site", "name"):
        cells = [escaped(one.get("register", {}).get(key, "")) for one in devices[:DEVICES_SHOWN]]
        if any(cells):
            rows = [[row[0], cell, *row[1:]] for row, cell in zip(rows, [key.upper(), *cells], strict=True)]
    whole = [head in ("DEVICE", "SEEN", "ROWS") for head in rows[0]]
    text = table_lines(
        rows, [head == "ROWS" for head in rows[0]], width=terminal_width(), whole=whole, ellipsis=ellipsis()
    )
    print("\n".join(text.lines))


def _names(readings: list[str]) -> str:
    from edgewater.text.tables import escaped

    more = len(readings) - _NAMES_SHOWN
    shown = readings if more <= 1 else readings[:_NAMES_SHOWN]
    return escaped(", ".join(shown)) + (f" and {more} more" if more > 1 else "")
