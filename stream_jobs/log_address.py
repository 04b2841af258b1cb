"""Where the log of a directory is, as the status file of what runs there says: Apache Kafka's or the embedded log's.

**Delivery**: none; an address may be old, then nobody answers there. **Bounds**: two small files are read."""

from __future__ import annotations

import argparse
from pathlib import Path

from edgewater.errors import StopError
from edgewater.system.status_file import read_status

__all__ = ["BOOTSTRAP_DEFAULT", "add_log_options", "servers_of"]

BOOTSTRAP_DEFAULT = "127.0.0.1:9092"


def add_log_options(parser: argparse.ArgumentParser, dir_help: str) -> None:
    """`--bootstrap-servers`, `--identity` and `--dir`: where the log is, and who asks it."""
    parser.add_argument(
        "--bootstrap-servers",
        default="",
        metavar="HOST:PORT,...",
        help=f"the log (default: that of --dir, or {BOOTSTRAP_DEFAULT})",
    )
    parser.add_argument(
        "--identity",
        default="",
        metavar="DIR",
        help="folder with a key, certificate and authorities, for a log that speaks TLS",
    )
    parser.add_argument("--dir", type=Path, default=None, metavar="DIR", help=dir_help)


def servers_of(text: str, directory: Path | None) -> str:
    """Bootstrap servers: `text` if given, else those of `directory`, else the default. StopError: none runs there."""
    if text or directory is None:
        return text or BOOTSTRAP_DEFAULT
    kafka = read_status(directory / "run", "kafka") or {}
    if kafka.get("bootstrap_servers"):
        return str(kafka["bootstrap_servers"])
    log = read_status(directory / "run", "log") or {}
    if log.get("port"):
        return f"{log.get('host')}:{log['port']}"
    raise StopError(
        f"no log runs in {directory}; start one (`edgewater kafka up --dir {directory}`, or `edgewater up`), or give "
        "--bootstrap-servers"
    )
