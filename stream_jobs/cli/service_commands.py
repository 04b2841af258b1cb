"""Register `edgewater bridge` and `edgewater worker`. The services are imported only when they are run."""

import argparse


def add_bridge_commands(parser: argparse.ArgumentParser) -> None:
    """Add the subcommands of `edgewater bridge`."""

    from stream_jobs.cli.bridge import add_bridge_options

    commands = parser.add_subparsers(dest="bridge_command", metavar="COMMAND", required=True)
    run = commands.add_parser(
        "run",
        help="run a bridge, which forwards batches from MQTT to the log",
        description="Run one bridge in the foreground until SIGTERM or Ctrl-C. It forwards the devices' batches from "
        "MQTT to the log, and acknowledges them once they are durable.",
        epilog="examples:\n  edgewater bridge run --mqtt mqtt://127.0.0.1:1883 --bootstrap-servers 127.0.0.1:9092\n"
        "  edgewater bridge run --name bridge-2 --shards 128-255 --config edgewater.toml\n",
    )
    add_bridge_options(run)


def add_worker_commands(parser: argparse.ArgumentParser) -> None:
    """Add the subcommands of `edgewater worker`."""

    from stream_jobs.cli.worker import add_worker_options

    commands = parser.add_subparsers(dest="worker_command", metavar="COMMAND", required=True)
    run = commands.add_parser(
        "run",
        help="run a worker, which writes batches from the log to the lake",
        description="Run one worker in the foreground until SIGTERM or Ctrl-C. It writes the log's batches to the "
        "tables of the lake.",
        epilog="examples:\n  edgewater worker run --bootstrap-servers 127.0.0.1:9092 --lake lake\n"
        "  edgewater worker run --name worker-2 --config edgewater.toml\n",
    )
    add_worker_options(run)
