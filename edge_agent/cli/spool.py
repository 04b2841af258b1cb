"""Define `edgewater agent spool`, which prints a spool's backlog as text or JSON."""

from __future__ import annotations

import argparse
import json
import time
from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path

from edge_agent.settings import AgentSettings
from edgewater.errors import StopError
from edgewater.settings.loading import load_settings
from edgewater.text.escaping import escape_text
from edgewater.text.plurals import count_of
from edgewater.text.units import format_duration

_SEARCH_DEPTH = 3
_UP_DIRECTORY = Path("edgewater-data")
"""The default data folder of `edgewater up`, which also contains its agent's spool."""


def add_spool_command(subcommands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = subcommands.add_parser(
        "spool",
        help="show this device's backlog of unacknowledged batches",
        description="Show a spool's backlog by epoch (producer session) and stream, including dropped and damaged "
        "batches. The spool is only read, so the agent can keep running.",
        epilog="examples:\n  edgewater agent spool\n  edgewater agent spool --dir edgewater-data --json\n",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--dir",
        type=Path,
        default=None,
        metavar="DIR",
        help=f"folder of the spool, or a parent folder of several (default: the agent's; then {_UP_DIRECTORY})",
    )
    parser.add_argument("--config", type=Path, default=None, metavar="FILE.toml", help="settings file, section [agent]")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    parser.set_defaults(run=_show_spools)


def _show_spools(arguments: argparse.Namespace) -> int:
    # Settings are loaded only without --dir, so that --dir works even if the settings file is invalid.
    directory: Path = arguments.dir or load_settings(AgentSettings, "agent", file=arguments.config).dir
    if arguments.dir is None and not directory.exists() and _UP_DIRECTORY.is_dir():
        directory = _UP_DIRECTORY
    from edge_agent.spool.inspection import find_spool_folders, read_spool

    folders = find_spool_folders(directory, _SEARCH_DEPTH) if directory.is_dir() else [directory]
    if not folders:
        raise StopError(f"there is no spool in {directory}; give the folder that the agent has as --dir")
    views = [read_spool(folder) for folder in folders]
    if arguments.json:
        print(json.dumps({"spools": [{**asdict(view), "waits": view.has_pending} for view in views]}))
        return 0
    now_s = time.time()
    for view in views:
        heading = escape_text(f"spool {view.path} of device {view.device}" if view.device else f"spool {view.path}")
        print(f"{heading}: {'has a backlog' if view.has_pending else 'no backlog'}")
        for epoch in view.epochs:
            if epoch.batches or epoch.skips:
                print(
                    f"  epoch {epoch.epoch}, made {_format_timestamp(epoch.made_s * 1_000_000, now_s)}, "
                    f"priority {epoch.priority}: "
                    f"acknowledged {epoch.acknowledged}, last seq {epoch.last_seq}; "
                    f"{count_of(epoch.batches, 'batch', 'batches')}, {count_of(epoch.rows, 'row')}, "
                    f"{_format_size(epoch.bytes)}"
                )
                if epoch.oldest_row_us is not None:
                    print(f"    oldest batch: measured {_format_timestamp(epoch.oldest_row_us, now_s)}")
                for stream in epoch.streams:
                    counts = f"{count_of(stream.batches, 'batch', 'batches')}, {count_of(stream.rows, 'row')}"
                    print(f"    {escape_text(stream.stream)}: {counts}, {_format_size(stream.bytes)}")
                for skip in epoch.skips:
                    rows = f", {count_of(skip.rows, 'row')}" if skip.rows else ""
                    print(f"    seqs {skip.seq_first} to {skip.seq_last} will never be sent: {skip.reason}{rows}")
    return 0


def _format_timestamp(time_us: int, now_s: float) -> str:
    try:
        timestamp = datetime.fromtimestamp(time_us / 1e6, UTC)
    except (ValueError, OverflowError, OSError):
        return f"at {time_us} us"
    age_s = now_s - time_us / 1e6
    relative = f"{format_duration(age_s)} ago" if age_s >= 0 else f"in {format_duration(-age_s)}"
    return f"{timestamp:%Y-%m-%d %H:%M:%S} UTC ({relative})"


def _format_size(count: int) -> str:
    return f"{count:,} bytes" if count < 10_000 else f"{count / 1024:,.1f} KiB"
