"""Define `edgewater agent replay`: its options, output and exit status.

The exit status is 0 when everything is durable in the log, 1 after an error and 130 after Ctrl-C. In the last two cases
the accepted rows are in the spool, and the same command resumes the replay.
"""

from __future__ import annotations

import argparse
import logging
import math
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from edge_agent.cli.file_options import add_file_options, parse_file_options
from edge_agent.settings import AgentSettings, default_device_name, validate_agent_settings
from edgewater.cli.parser import make_duration_type
from edgewater.errors import RejectError, SettingsError, StopError, quote_value
from edgewater.protocol.names import check_device
from edgewater.settings.loading import load_settings
from edgewater.system.clock import SystemClock
from edgewater.text.escaping import escape_text
from edgewater.text.plurals import count_of

if TYPE_CHECKING:
    from edge_agent.file_import.replay.replay_run import Replay, ReplayOptions

_FORMATS = ("csv", "jsonl", "parquet")
_FILE_OPTIONS = (
    "date-order",
    "interval",
    "start",
    "repeated-hour",
    "missing",
    "decimal",
    "encoding",
    "sheet",
    "header-line",
)
_TIME_UNITS = ("auto", "s", "ms", "us", "ns")
_EXIT_INTERRUPTED = 130
_EXAMPLES = """examples:
  edgewater agent replay readings.csv --device pump-7 --time time --mqtt mqtt://127.0.0.1:1883
  edgewater agent replay fleet.parquet --device-column machine --time ts --columns temperature,pressure
  edgewater agent replay day.jsonl --device pump-7 --time at --timezone Europe/Berlin --speed 60
"""


def state_directory() -> Path:
    """Return the current user's default folder for replay positions and spools."""
    base = os.environ.get("XDG_STATE_HOME", "")
    return (Path(base) if base.startswith("/") else Path("~/.local/state").expanduser()) / "edgewater" / "replay"


def add_replay_command(subcommands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = subcommands.add_parser(
        "replay",
        help="send a file as readings of a device",
        description="Send a CSV, JSON lines or Parquet file, or a spreadsheet, as readings. Each numeric column "
        "becomes a reading. The command returns when all rows are durable in the log. After an interruption or crash, "
        "run the same command to resume. A file that was already sent is skipped unless you give --again.",
        epilog=_EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("file", metavar="FILE", help="the file: CSV, JSON lines, Parquet or a spreadsheet")
    add("--device", default=None, metavar="NAME", help="the device of these readings")
    add("--time", required=True, metavar="COLUMN", help="the timestamp column")
    add("--device-column", default="", metavar="COLUMN", help="the column that names each row's device")
    add("--columns", default="", metavar="A,B", help="the columns to send (default: all numeric columns)")
    add("--mqtt", default=None, metavar="URL", help="the broker (default: the agent's setting)")
    add("--speed", default="max", metavar="N|max", help="N times as fast as it was recorded (default: max)")
    add("--again", action="store_true", help="send a file again that was sent before")
    add("--timezone", default="", metavar="NAME", help="zone of naive timestamps, such as Europe/Berlin (default: UTC)")
    add("--time-unit", default="auto", choices=_TIME_UNITS, help="unit of numeric timestamps (default: by magnitude)")
    add("--format", default="", choices=_FORMATS, help="fail unless the file has this format")
    add("--delimiter", default="", metavar="CHAR", help="the CSV delimiter (default: detected)")
    add(
        "--dir",
        type=Path,
        default=None,
        metavar="DIR",
        help="folder of positions and spools (default: edgewater/replay in the user's state folder)",
    )
    timeout_help = "abort after S seconds without progress (default: 30)"
    add("--timeout-s", type=make_duration_type("1ms", "1d"), default=30.0, metavar="S", help=timeout_help)
    add("--mqtt-version", default=None, metavar="V", help="MQTT protocol version: 3.1.1 (default) or 5")
    add("--config", type=Path, default=None, metavar="FILE.toml", help="settings file, section [agent]")
    add_file_options(parser.add_argument_group("file format (where it cannot be detected)"), _FILE_OPTIONS)
    parser.set_defaults(run=_run_replay)


def _parse_speed(text: str) -> float:
    if text.lower() == "max":
        return math.inf
    try:
        speed = float(text)
    except ValueError:
        speed = math.nan
    if not (math.isfinite(speed) and speed > 0):
        raise SettingsError(f"--speed is {quote_value(text)}; give a number above 0 (2 is twice as fast), or max")
    return speed


def _resolve_device(arguments: argparse.Namespace, settings: AgentSettings) -> str:
    if arguments.device is None and not settings.device and not arguments.device_column:
        raise SettingsError("no device specified; give --device NAME, or --device-column COLUMN")
    try:
        name = settings.device or default_device_name() if arguments.device is None else arguments.device
        return check_device(name)
    except RejectError as error:
        raise SettingsError(f"--device: {error}") from None


def _run_replay(arguments: argparse.Namespace) -> int:
    flags = {"mqtt": arguments.mqtt, "mqtt_version": arguments.mqtt_version}
    settings = load_settings(AgentSettings, "agent", file=arguments.config, flags=flags)
    validate_agent_settings(settings)
    from edge_agent.file_import.replay.replay_run import Replay, ReplayOptions

    columns = tuple(name.strip() for name in arguments.columns.split(",") if name.strip())
    options = ReplayOptions(
        file=arguments.file,
        device=_resolve_device(arguments, settings),
        time=arguments.time,
        device_column=arguments.device_column,
        columns=columns,
        format=arguments.format,
        delimiter=arguments.delimiter,
        time_unit=arguments.time_unit,
        timezone=arguments.timezone,
        others=parse_file_options(arguments, _FILE_OPTIONS),
        speed=_parse_speed(arguments.speed),
        again=arguments.again,
        directory=arguments.dir or state_directory(),
        timeout_s=arguments.timeout_s,
    )
    if options.delimiter and options.format not in {"", "csv"}:
        raise StopError(f"--delimiter is for CSV files, not for {options.format}")
    if options.device_column == options.time:
        raise StopError(f"--time and --device-column both name {quote_value(options.time)}; give each its own column")
    # The progress bar already reports connection problems.
    if not logging.getLogger().isEnabledFor(logging.DEBUG):
        logging.getLogger("edgewater.agent").setLevel(logging.ERROR)
    replay = Replay(options, settings, SystemClock())
    try:
        replay.run()
    except KeyboardInterrupt:
        _exit_interrupted(f"interrupted after {count_of(replay.result.rows, 'row')}; run the same command to resume")
    print(escape_text(_format_summary(replay, options)))
    return 0


def _exit_interrupted(text: str) -> None:
    """Exit without waiting for threads that are blocked on the network. Accepted rows are already synced."""
    print(f"edgewater: {text}", file=sys.stderr, flush=True)
    sys.stdout.flush()
    os._exit(_EXIT_INTERRUPTED)


def _format_summary(replay: Replay, options: ReplayOptions) -> str:
    result = replay.result
    seconds = replay.progress.seconds
    name = Path(options.file).name
    devices = count_of(result.devices, "device") if options.device_column else f"device {options.device}"
    if result.found_sent and not (result.rows or result.dead_letters):
        text = f"{name} was sent before, for {devices}; nothing is new in it (--again sends it once more)"
        if result.leftover_batches:
            batches = count_of(result.leftover_batches, "batch", "batches")
            verb = "is" if result.leftover_batches == 1 else "are"
            text += f"; {batches} left over from that run {verb} now durable in the log"
        return text
    text = (
        f"replayed {name} for {devices}: {count_of(result.rows, 'row')}, {count_of(result.readings, 'reading')}, "
        f"{count_of(result.dead_letters, 'dead letter')}, durable in the log after {seconds:.1f} s"
    )
    if result.found_sent:
        text += "; the rows before them were sent by an earlier run"
    return text
