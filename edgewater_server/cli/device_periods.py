"""Select readings by device, name and period, and preview them, for `delete-readings` and `correct-readings`."""

import argparse
import glob
import heapq
from collections.abc import Mapping
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.names import check_device_or_child
from edgewater.text.plurals import count_of
from edgewater.text.suggestions import find_closest_name
from edgewater.text.tables import escape_text
from edgewater_server.cli.device_selection import select_devices
from edgewater_server.status.reader import open_stack_lake
from lake.cli.time_options import TIME_FORMATS
from lake.devices.selector import parse_selector
from lake.query.timestamps import parse_deletion_time

if TYPE_CHECKING:
    from lake.devices.period_deletion import DevicePeriod
    from lake.snapshots.internal_snapshot import InternalSnapshot

NAMES_SHOWN = 10


def add_period_arguments(parser: argparse.ArgumentParser, name_help: str) -> None:
    parser.add_argument(
        "devices",
        nargs="+",
        metavar="device",
        help="ids, patterns with *, ? and [0-9], and conditions such as site=north",
    )
    parser.add_argument("--from", dest="start", metavar="TIME", help=f"the start: {TIME_FORMATS}")
    parser.add_argument("--to", dest="end", metavar="TIME", help="the end, which is not included")
    parser.add_argument("--name", dest="names", action="append", default=[], metavar="PATTERN", help=name_help)


def parse_bounds(
    arguments: argparse.Namespace, now: datetime, timezone: str
) -> tuple[datetime | None, datetime | None]:
    """Return `--from` and `--to`. Raise RejectError if one is invalid, or they are not in order."""
    start, end = (
        None if text is None else parse_deletion_time(text, now, timezone, option, is_confirmed=arguments.yes)
        for option, text in (("--from", arguments.start), ("--to", arguments.end))
    )
    if start is not None and end is not None and start >= end:
        raise RejectError(f"--from ({_format_time(start)}) must be before --to ({_format_time(end)})")
    return start, end


def has_conditions(words: list[str]) -> bool:
    return any("=" in word for word in words)


def resolve_devices(directory: Path, words: list[str]) -> tuple[str, ...]:
    """Return the names and patterns that the lake can match. Conditions are replaced by the devices that meet them."""
    if has_conditions(words):
        with open_stack_lake(directory) as lake:
            selected = select_devices(directory, lake.snapshot(), words)
        return tuple(map(glob.escape, selected))  # The name of an entry in the registry may look like a pattern.

    # Here `all` is only a device's name. The whole fleet must be asked for with '*'.
    return tuple(name for word in words for name in parse_selector([word]).names or (check_device_or_child(word),))


def describe_selection(period: DevicePeriod, words: list[str]) -> str:
    text = (" " if has_conditions(words) else ", ").join(words)
    if period.names:
        text += f" with the name {' or '.join(period.names)}"
    if period.start is not None:
        text += f" from {_format_time(period.start)}"
    if period.end is not None:
        text += f" to {_format_time(period.end)}"
    return escape_text(text)


def print_largest_counts(noun: str, counts: Mapping[str, int]) -> None:
    """Print what a pattern matches. Names with the most rows come first, since they are the likeliest mistakes."""
    print(f"This selects {count_of(len(counts), noun)}, with these numbers of rows:")
    largest = heapq.nsmallest(NAMES_SHOWN, counts.items(), key=lambda item: (-item[1], item[0]))
    print_counts({escape_text(name): count for name, count in largest})
    if len(counts) > len(largest):
        print(f"  and {len(counts) - len(largest):,} more, with at most {largest[-1][1]:,} each")


def print_counts(counts: Mapping[str, int]) -> None:
    width = max(map(len, counts))
    for table, count in counts.items():
        print(f"  {table:<{width}}  {count:>11,}")


def suggest_device(snapshot: InternalSnapshot, device: str) -> str:
    closest = find_closest_name(device, snapshot.devices())
    return f" Did you mean {quote_value(closest)}?" if closest and closest != device else ""


def _format_time(moment: datetime) -> str:
    return moment.isoformat(" ").replace("+00:00", "Z")
