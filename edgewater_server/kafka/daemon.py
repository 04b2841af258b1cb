"""`edgewater kafka up|down|status`: the cluster of `kafka run` in the background, kept by its directory.

    DIR/node-*  DIR/run/kafka.json (status)  DIR/kafka.log (the words of the process that keeps the nodes)

**Delivery**: `up` returns when all nodes serve clients; a second one changes nothing, or waits for the first. `down`
ends the nodes in order, as SIGTERM does, and kills what has not ended in DOWN_TIMEOUT_S.
**Bounds**: one cluster a directory; `up` waits at most `ready_timeout_s` and START_S.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from edgewater.errors import SettingsError, StopError
from edgewater.system.process_state import is_alive
from edgewater.system.status_file import read_status
from edgewater.text.escaping import escaped
from edgewater.text.units import age
from edgewater_server.status.data_directory import holder

from .cluster import KafkaSettings

__all__ = ["down", "running", "show", "up"]

DOWN_TIMEOUT_S = 40.0
KILL_TIMEOUT_S = 10.0
START_S = 30.0
_POLL_S = 0.05
_TAIL_CHARACTERS = 1000


def running(directory: Path) -> dict[str, Any] | None:
    """The status of the cluster in `directory`, or None when none serves clients there."""
    try:
        found = read_status(directory / "run", "kafka")
    except OSError as error:
        raise StopError(f"{directory / 'run' / 'kafka.json'} cannot be read ({error}); remove it") from None
    if found is None or not is_alive(int(found["pid"]), float(found["at"])):
        return None
    return found


def up(
    directory: Path, settings: KafkaSettings, command: Sequence[str], asked: Mapping[str, object]
) -> tuple[dict[str, Any], bool]:
    """(the status, whether this call started it). `command` runs the cluster in the foreground; `asked` are the
    settings that somebody gave.

    SettingsError when one with other settings runs there; StopError when it does not come up.
    """
    found, timeout_s = running(directory), settings.ready_timeout_s + START_S
    log = directory / "kafka.log"
    starting = holder(directory) if found is None else None
    if starting is not None:
        found = _started(directory, starting, lambda: holder(directory) == starting, timeout_s, log)
    if found is not None:
        _check_same(directory, found, asked)
        return found, False
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "run" / "kafka.json").unlink(missing_ok=True)
    with log.open("wb") as output:
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True
        )
    try:
        found = _started(directory, process.pid, lambda: process.poll() is None, timeout_s, log)
    except BaseException:
        # Also Ctrl-C: what this call began does not go on behind its back. The nodes die with their process.
        process.kill()
        process.wait()
        raise
    process.returncode = 0  # it goes on by itself: nobody here will wait for its end
    return found, True


def _check_same(directory: Path, found: Mapping[str, Any], asked: Mapping[str, object]) -> None:
    has = {**found["settings"], "port": found["port"]}
    other = {
        name: value
        for name, value in asked.items()
        if str(value).lower() != str(has.get(name)).lower() and (name, str(value)) != ("port", "0")
    }
    if other:
        said = ", ".join(f"{name} {has.get(name)} (asked: {value})" for name, value in other.items())
        raise SettingsError(
            f"a cluster runs in {directory} (process {found['pid']}) with {said}; end it first: edgewater kafka down "
            f"--dir {directory}"
        )


def _started(directory: Path, pid: int, lives: Callable[[], bool], timeout_s: float, log: Path) -> dict[str, Any]:
    deadline_s = time.monotonic() + timeout_s
    while time.monotonic() < deadline_s:
        found = running(directory)
        if found is not None and found["pid"] == pid:
            return found
        if not lives():
            words = log.read_text("utf-8", "replace")[-_TAIL_CHARACTERS:].strip() if log.exists() else ""
            raise StopError(f"Kafka did not start; see {log}:\n{words}")
        time.sleep(_POLL_S)
    raise StopError(f"Kafka was not ready in {timeout_s:g} s; see {log} and {directory}/node-*/log/server.log")


def down(directory: Path) -> bool:
    """End the cluster in `directory`, also one that is starting; False when none is there. Returns when it has ended;
    StopError when it cannot be ended."""
    pid = holder(directory)
    if pid is None:
        return False
    for number, timeout_s in ((signal.SIGTERM, DOWN_TIMEOUT_S), (signal.SIGKILL, KILL_TIMEOUT_S)):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)
        deadline_s = time.monotonic() + timeout_s
        while time.monotonic() < deadline_s:
            # The lock goes with the process, however it ends; its nodes are told by the kernel.
            if holder(directory) != pid:
                (directory / "run" / "kafka.json").unlink(missing_ok=True)
                return True
            time.sleep(_POLL_S)
    raise StopError(f"process {pid}, which keeps Kafka in {directory}, does not end; see what holds it (ps {pid})")


def show(directory: Path, *, as_json: bool) -> int:
    """Print how the cluster is; the exit status."""
    from edgewater_server.cli.cluster import look, output

    found = running(directory)
    if found is None:
        print(json.dumps({"running": False}) if as_json else f"no Kafka runs in {directory}")
        return 1
    nodes = [
        {"node": number, "port": port, "pid": found["pids"].get(number), "ends": found["ends"].get(number, 0)}
        for number, port in found["ports"].items()
    ]
    problems = [f"node {one['node']} does not run; it is started again by itself" for one in nodes if not one["pid"]]
    cluster: dict[str, Any] | None = None
    try:
        cluster = look(found["bootstrap_servers"], found["settings"].get("identity", ""))
    except StopError as error:
        problems.append(str(error))
    if as_json:
        document = {"running": True, "pid": found["pid"], "bootstrap_servers": found["bootstrap_servers"]}
        print(json.dumps({**document, "nodes": nodes, "problems": problems, "cluster": cluster}, indent=2))
    else:
        up_for = age(time.time() - float(found["started_at"]))
        print(f"{found['bootstrap_servers']}   process {found['pid']}, up for {up_for}")
        for problem in problems:
            print(f"problem: {escaped(problem)}")
        for one in nodes:
            process = f"process {one['pid']}" if one["pid"] else "not running"
            print(f"  node {one['node']}  port {one['port']}  {process}  ended by itself {one['ends']} times")
        if cluster is not None:
            print()
            output(cluster)
    return 1 if problems or cluster is None or cluster["problems"] else 0
