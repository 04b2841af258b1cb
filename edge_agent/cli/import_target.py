"""Find the stack that `edgewater import` and `edgewater imports` work on, and open its importer."""

from __future__ import annotations

import argparse
import functools
import logging
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from edge_agent.cli.server_features import find_cluster_retention, open_imported_rows
from edge_agent.settings import AgentSettings, validate_agent_settings
from edgewater.protocol.mqtt_url import parse_mqtt_endpoints
from edgewater.protocol.names import sanitize_device_name
from edgewater.settings.loading import load_settings
from edgewater.status.decoding import load_status
from edgewater.status.jobs import WorkerStatus
from edgewater.status.services import UpStatus
from edgewater.system.clock import SystemClock

if TYPE_CHECKING:
    from edge_agent.file_import.imports.import_run import Importer

DIRECTORY_DEFAULT = Path("edgewater-data")


class ImportTarget(NamedTuple):
    """The broker that rows are sent to, and the folder that holds the import's state.

    Attributes:
        retention_s: The retention of each table. A missing table keeps its rows forever, or its retention is unknown.
        stack: The directory of the stack, or None if the broker is another's.
        problem: Why no rows can be sent. `mqtt` is empty then.
    """

    mqtt: str
    state: Path
    retention_s: Mapping[str, int]
    stack: Path | None = None
    problem: str = ""


def find_import_target(arguments: argparse.Namespace, *, asks_cluster: bool = True) -> ImportTarget:
    """Return the broker given by --mqtt, or else the stack in --dir.

    In a directory in which `up` has never run, the agent's setting `mqtt` is the default of --mqtt. Without
    `asks_cluster`, no connection is made, and the retention behind another broker stays unknown.
    """
    directory: Path = arguments.dir
    if not (directory / "run").is_dir() and (directory.parent / "run").is_dir():
        directory = directory.parent  # The user gave the lake's folder instead of the data folder.
    stack = load_status(directory / "run", "up", UpStatus)
    stack_state = stack.state if stack is not None and stack.is_running else "stopped"
    url = stack.mqtt_url if stack is not None and stack_state == "running" else ""
    broker = arguments.mqtt
    if not broker and not stack and not (directory / "up.lock").exists():
        configured = load_settings(AgentSettings, "agent", file=arguments.config).mqtt
        broker = "" if configured == AgentSettings.mqtt else configured
    if broker and broker != url:
        # Another broker may feed another lake, so each broker gets its own import history.
        (endpoint, *_) = parse_mqtt_endpoints(broker, "--mqtt")
        state = directory / "import" / sanitize_device_name(endpoint.url.rpartition("@")[2])
        retention_s = find_cluster_retention(directory, arguments.config) if asks_cluster else {}
        return ImportTarget(broker, state, retention_s)
    if not url:
        option = "" if directory == DIRECTORY_DEFAULT else f" --dir {shlex.quote(str(directory))}"
        starting = "is just starting; try again" if stack_state == "starting" else "does not run"
        problem = (
            f"the stack in {directory} {starting}; start it in another terminal: edgewater up{option}, or name a "
            "broker elsewhere with --mqtt"
        )
        return ImportTarget("", directory / "import", {}, directory, problem)
    worker = load_status(directory / "run", "worker", WorkerStatus) or WorkerStatus()
    return ImportTarget(url, directory / "import", worker.retention_s or {}, directory)


def open_importer(target: ImportTarget, arguments: argparse.Namespace) -> Importer:
    """Raise SettingsError if a setting is invalid, and StopError if another import is running."""
    from edge_agent.file_import.imports.import_run import Importer

    flags = {"mqtt": target.mqtt} if target.mqtt else {}
    if target.stack is not None:
        flags["mqtt_version"] = "3.1.1"  # The stack may still run a release whose broker speaks no other.
    settings = load_settings(AgentSettings, "agent", file=arguments.config, flags=flags)
    validate_agent_settings(settings, is_device=False)
    # The progress bar already reports connection problems.
    if not logging.getLogger().isEnabledFor(logging.DEBUG):
        logging.getLogger("edgewater.agent").setLevel(logging.ERROR)
    open_lake = functools.partial(open_imported_rows, target.stack)
    return Importer(target.state, settings, arguments.timeout_s, SystemClock(), open_lake=open_lake)
