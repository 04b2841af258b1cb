"""Run the cluster of `edgewater kafka run` in the background: `edgewater kafka up`, `down` and `status`.

A cluster is identified by its directory:

    DIR/node-*          the nodes' data and logs
    DIR/run/kafka.json  the status file
    DIR/run/node-*.log  the nodes' standard output and error
    DIR/kafka.log       the output of the supervising process

Guarantees: `up` returns when all nodes serve clients. A second `up` changes nothing, and waits if the first is still
starting. `down` shuts the nodes down cleanly with SIGTERM, and kills them after DOWN_TIMEOUT_S.

Limits: a directory holds one cluster. `up` waits at most `ready_timeout_s` plus STARTUP_ALLOWANCE_S.
"""

import contextlib
import json
import os
import signal
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TypedDict

from edgewater.errors import SettingsError, StopError
from edgewater.status.brokers import KafkaStatus
from edgewater.status.decoding import load_status
from edgewater.text.escaping import escape_text
from edgewater.text.plurals import count_of
from edgewater.text.units import format_duration
from edgewater_server.brokers.kafka.nodes import KafkaSettings
from edgewater_server.stack_files.data_directory import create_directory, find_lock_holder
from edgewater_server.status.kafka_report_types import ClusterReport
from stream_jobs.kafka.connection import KafkaConnection

DOWN_TIMEOUT_S = 40.0
KILL_TIMEOUT_S = 10.0
STARTUP_ALLOWANCE_S = 30.0
_POLL_S = 0.05
_TAIL_CHARACTERS = 1000


class _NodeStatus(TypedDict):
    node: str
    port: int
    pid: int | None
    ends: int


def read_cluster_status(directory: Path) -> KafkaStatus | None:
    """Return the status of the cluster in `directory`, or None if no cluster serves clients there."""
    try:
        status = load_status(directory / "run", "kafka", KafkaStatus)
    except OSError as error:
        raise StopError(f"{directory / 'run' / 'kafka.json'} cannot be read ({error}); remove it") from None
    return status if status is not None and status.is_writer_alive() else None


def start_cluster(
    directory: Path, settings: KafkaSettings, command: Sequence[str], requested: Mapping[str, object]
) -> tuple[KafkaStatus, bool]:
    """Start the cluster unless it is running, and return its status and whether this call started it.

    `command` runs the cluster in the foreground. `requested` holds the settings that the user gave explicitly.

    Raises:
        SettingsError: A cluster with different settings is running in `directory`.
        StopError: The cluster did not start.
    """
    status = read_cluster_status(directory)
    timeout_s = settings.ready_timeout_s + STARTUP_ALLOWANCE_S
    log = directory / "kafka.log"
    starting_pid = find_lock_holder(directory) if status is None else None
    if starting_pid is not None:
        status = _wait_until_ready(
            directory, starting_pid, lambda: find_lock_holder(directory) == starting_pid, timeout_s, log
        )
    if status is not None:
        _check_settings_match(directory, status, requested)
        return status, False
    create_directory(directory)
    (directory / "run" / "kafka.json").unlink(missing_ok=True)
    with log.open("wb") as output:
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True
        )
    try:
        status = _wait_until_ready(directory, process.pid, lambda: process.poll() is None, timeout_s, log)
    except BaseException:
        # This includes Ctrl-C: do not leave a half-started cluster behind. The nodes die with their parent.
        process.kill()
        process.wait()
        raise
    process.returncode = 0  # The process keeps running, and nothing here will wait for it.
    return status, True


def _check_settings_match(directory: Path, status: KafkaStatus, requested: Mapping[str, object]) -> None:
    actual = {**status.settings, "port": status.port}
    conflicts = {
        name: value
        for name, value in requested.items()
        if str(value).lower() != str(actual.get(name)).lower() and (name, str(value)) != ("port", "0")
    }
    if conflicts:
        details = ", ".join(f"{name} {actual.get(name)} (requested: {value})" for name, value in conflicts.items())
        raise SettingsError(
            f"a cluster runs in {directory} (process {status.pid}) with {details}; stop it first: edgewater kafka "
            f"down --dir {directory}"
        )


def _wait_until_ready(
    directory: Path, pid: int, is_running: Callable[[], bool], timeout_s: float, log: Path
) -> KafkaStatus:
    deadline_s = time.monotonic() + timeout_s
    while time.monotonic() < deadline_s:
        status = read_cluster_status(directory)
        if status is not None and status.pid == pid:
            return status
        if not is_running():
            log_tail = log.read_text("utf-8", "replace")[-_TAIL_CHARACTERS:].strip() if log.exists() else ""
            raise StopError(f"Kafka did not start; see {log}:\n{log_tail}")
        time.sleep(_POLL_S)
    raise StopError(f"Kafka was not ready in {timeout_s:g} s; see {log} and {directory}/node-*/log/server.log")


def stop_cluster(directory: Path) -> bool:
    """Stop the cluster in `directory`, even if it is still starting, and wait until it has exited.

    Return False if there is none. Raise StopError if it cannot be stopped.
    """
    pid = find_lock_holder(directory)
    if pid is None:
        return False
    for signal_number, timeout_s in ((signal.SIGTERM, DOWN_TIMEOUT_S), (signal.SIGKILL, KILL_TIMEOUT_S)):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal_number)
        deadline_s = time.monotonic() + timeout_s
        while time.monotonic() < deadline_s:
            # The lock is released however the process exits, and the kernel then kills its nodes.
            if find_lock_holder(directory) != pid:
                (directory / "run" / "kafka.json").unlink(missing_ok=True)
                return True
            time.sleep(_POLL_S)
    raise StopError(f"process {pid}, which runs Kafka in {directory}, does not exit; check why (ps {pid})")


def print_cluster_status(directory: Path, *, as_json: bool) -> int:
    """Print the cluster's status and return the exit status, which is 1 if there is any problem."""
    from edgewater_server.cli.cluster import fetch_cluster_status, print_cluster_report

    status = read_cluster_status(directory)
    if status is None:
        print(json.dumps({"running": False}) if as_json else f"no Kafka runs in {directory}")
        return 1
    nodes: list[_NodeStatus] = [
        {"node": number, "port": port, "pid": status.pids.get(number), "ends": status.ends.get(number, 0)}
        for number, port in status.ports.items()
    ]
    problems = [f"node {node['node']} is not running; it will be restarted" for node in nodes if not node["pid"]]
    cluster: ClusterReport | None = None
    try:
        identity = status.settings.get("identity", "")
        cluster = fetch_cluster_status(KafkaConnection(bootstrap_servers=status.bootstrap_servers, identity=identity))
    except StopError as error:
        problems.append(str(error))
    if as_json:
        document = {"running": True, "pid": status.pid, "bootstrap_servers": status.bootstrap_servers}
        print(json.dumps({**document, "nodes": nodes, "problems": problems, "cluster": cluster}, indent=2))
    else:
        up_for = format_duration(time.time() - (status.started_at or status.at))
        print(f"{status.bootstrap_servers}   process {status.pid}, up for {up_for}")
        for problem in problems:
            print(f"problem: {escape_text(problem)}")
        for node in nodes:
            process = f"process {node['pid']}" if node["pid"] else "not running"
            print(f"  node {node['node']}  port {node['port']}  {process}  exited {count_of(node['ends'], 'time')}")
        if cluster is not None:
            print()
            print_cluster_report(cluster)
    return 1 if problems or cluster is None or cluster["problems"] else 0
