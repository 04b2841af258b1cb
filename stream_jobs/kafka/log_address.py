"""Find out how a command connects to the message log: from its options, `[kafka_client]`, or a data directory.

A status file may be stale, in which case nothing listens at the address that it gives.
"""

import argparse
from pathlib import Path

from edgewater.errors import StopError
from edgewater.status.brokers import KafkaStatus, LogStatus
from edgewater.status.decoding import load_status
from edgewater.status.services import UpStatus
from stream_jobs.kafka.connection import KafkaConnection, load_log_connection

BOOTSTRAP_DEFAULT = "127.0.0.1:9092"


def add_log_options(parser: argparse.ArgumentParser, dir_help: str) -> None:
    """Add `--bootstrap-servers`, `--identity`, `--config` and `--dir`, which say how to connect to the message log."""
    parser.add_argument(
        "--bootstrap-servers",
        default="",
        metavar="HOST:PORT,...",
        help=f"address of the message log (default: from [kafka_client] or --dir, else {BOOTSTRAP_DEFAULT})",
    )
    add_credential_options(parser)
    parser.add_argument("--dir", type=Path, default=None, metavar="DIR", help=dir_help)


def add_credential_options(parser: argparse.ArgumentParser) -> None:
    """Add `--identity` and `--config`."""
    parser.add_argument(
        "--identity",
        default="",
        metavar="DIR",
        help="folder with the key, certificate and CA certificates, for a log that uses TLS",
    )
    parser.add_argument(
        "--config", type=Path, default=None, metavar="FILE.toml", help="settings file, section [kafka_client]"
    )


def resolve_log_connection(arguments: argparse.Namespace, default_dir: Path | None = None) -> KafkaConnection:
    """Return the connection that the options of `add_log_options()` describe."""
    shared = load_log_connection(arguments.config)
    directory = Path(arguments.dir) if arguments.dir else default_dir
    servers = resolve_bootstrap_servers(arguments.bootstrap_servers or shared.bootstrap_servers, directory)
    return shared.override(servers, identity=arguments.identity)


def resolve_bootstrap_servers(servers: str, directory: Path | None) -> str:
    """Return `servers` if it is given, otherwise the servers of the log in `directory`, otherwise the default.

    Raise StopError if `directory` has no status file with an address.
    """
    if servers or directory is None:
        return servers or BOOTSTRAP_DEFAULT

    if address := find_log_address(directory):
        return address

    raise StopError(
        f"no log runs in {directory}; start one (`edgewater kafka up --dir {directory}`, or `edgewater up`), or give "
        "--bootstrap-servers"
    )


def find_log_address(directory: Path) -> str:
    """Return the servers of the log that the status files in `directory` name, or "" if they name none."""
    run_dir = directory / "run"
    up = load_status(run_dir, "up", UpStatus)
    # The other files may be those of a log that the site has used before.
    if up is not None and up.bootstrap_servers and up.is_running:
        return up.bootstrap_servers

    if (kafka := load_status(run_dir, "kafka", KafkaStatus)) and kafka.bootstrap_servers:
        return kafka.bootstrap_servers
    if (log := load_status(run_dir, "log", LogStatus)) and log.port:
        return f"{log.host}:{log.port}"
    return "" if up is None else up.bootstrap_servers
