"""The command `edgewater log run`. The embedded log server is imported only when the command runs."""

import argparse
import logging
from pathlib import Path

from edgewater.settings.loading import add_options, flags_from, load_settings
from edgewater.text.escaping import log_to_stderr
from edgewater_server.brokers.log_server.settings import LogSettings


def add_run_options(parser: argparse.ArgumentParser) -> None:
    """Add `--config` and an option for each setting, and set the command's handler."""
    parser.add_argument("--config", type=Path, default=None, metavar="FILE.toml", help="settings file, section [log]")
    add_options(parser, LogSettings)
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    from edgewater_server.brokers.log_server import server

    # Logging is not set up yet when this runs as `python -m edgewater_server.brokers.log_server`.
    log_to_stderr(logging.INFO, "%(asctime)s %(levelname)s %(name)s: %(message)s")
    settings = load_settings(LogSettings, "log", file=arguments.config, flags=flags_from(arguments, LogSettings))
    try:
        return server.run(settings)
    except OSError as error:
        # Errors on an open file carry no path. That file can only be in the log's directory.
        if error.filename is None:
            error.filename = settings.dir
        raise


def add_log_commands(parser: argparse.ArgumentParser) -> None:
    """Add the subcommands of `edgewater log`."""
    commands = parser.add_subparsers(dest="log_command", metavar="COMMAND", required=True)
    run = commands.add_parser(
        "run",
        help="run the embedded log: one node that speaks the Kafka protocol",
        description="Run the embedded log in the foreground until SIGTERM or Ctrl-C: a single node that any Apache "
        "Kafka client can use.",
        epilog="examples:\n  edgewater log run --dir log-data\n  edgewater log run --dir log-data --port 9093 "
        "--bytes-max 20GiB\n",
    )
    add_run_options(run)
