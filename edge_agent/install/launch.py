"""Start the agent's current version, and roll back an upgrade that fails its trial.

This file is copied next to the installed versions and run by the system's Python. It imports only the standard library,
so it works even if a new version does not.

    launch.py prepare PROGRAM STATE
        Runs before each start, as the owner of PROGRAM. Chooses the version and switches the `current` link.
    launch.py run PROGRAM STATE RUN SETTINGS FUNCTIONS
        Replaces this process with the agent. It accepts deployments only if the file ACCEPT_DEPLOYMENTS is beside
        SETTINGS. That is a file and not a setting, because older agents refuse to start with an unknown setting.

`edgewater agent upgrade` starts a trial by writing PROGRAM/trial.json. During a trial, `run` forks a watcher that polls
the agent's status file. Once a bridge has acknowledged the agent, the watcher writes a passing STATE/verdict.json and
the new version stays. If `trial_s` passes first, the watcher writes a failing verdict and stops the agent. systemd then
restarts it, and `prepare` rolls back to the previous version.

Guarantees: each start is counted on disk before it happens. A version that crashes the machine is therefore rolled back
after TRIES_MAX starts, even across power cuts.

Limits: a trial allows TRIES_MAX starts without a verdict. Each start has one watcher, which waits for `trial_s`.
"""

from __future__ import annotations

import contextlib
import json
import os
import select
import signal
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

__all__ = [
    "ACCEPT_DEPLOYMENTS",
    "FOLDER_SUFFIX",
    "REPLACED_PREFIX",
    "TRIAL",
    "TRIES_MAX",
    "VERDICT",
    "agent_command",
    "choose_version",
    "main",
    "prepare",
    "read_json",
    "read_trial",
    "read_verdict",
    "switch_version",
    "write_json",
]

TRIES_MAX = 3
TRIAL = "trial.json"
VERDICT = "verdict.json"
CURRENT = "current"
ACCEPT_DEPLOYMENTS = "accept-deployments"
FOLDER_SUFFIX = ".d"
"""`boiler.py` links into the folder `boiler.d` if it has included files or packages."""
REPLACED_PREFIX = ".old-"
"""While `boiler.d` is being replaced, the previous folder is `.old-boiler.d`."""
_JSON_MODE = 0o644
"""`prepare` runs as root with the unit's umask, and `run` must read its trial. `upgrade` looks for this name."""
_POLL_S = 0.25
_BYTES_MAX = 64 * 1024
_TERMINATE_TIMEOUT_S = 10.0


def choose_version(trial: Mapping[str, Any], verdict: Mapping[str, Any]) -> tuple[str, dict[str, Any]]:
    """Return the version to start, and the updated trial, which must be written to disk first. This does no I/O.

    `trial` has the keys id, old, new, tries, reason and state ("trial", "passed" or "failed"). `verdict` is ignored
    unless it has the trial's id.
    """
    updated = dict(trial)
    if trial["state"] == "trial":
        if verdict.get("id") == trial["id"]:
            passed = verdict.get("passed") is True
            updated |= {"state": "passed" if passed else "failed", "reason": str(verdict.get("reason", ""))[:1000]}
        elif trial["tries"] >= TRIES_MAX:
            updated |= {"state": "failed", "reason": f"it ended {trial['tries']} times before a bridge answered it"}
        else:
            updated["tries"] = trial["tries"] + 1
    return (trial["old"] if updated["state"] == "failed" else trial["new"]), updated


def _sync_folder(folder: Path) -> None:
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def read_json(path: Path) -> dict[str, Any]:
    """Read a small JSON object, or return {} if the file is missing. Raise ValueError for any other content."""
    try:
        with path.open("rb") as file:
            document = json.loads(file.read(_BYTES_MAX))
    except FileNotFoundError:
        return {}
    if not isinstance(document, dict):
        raise ValueError(f"{path} does not contain a JSON object; delete it")
    return document


def write_json(path: Path, value: Mapping[str, Any]) -> None:
    """Replace the file atomically and durably."""
    temporary = path.with_suffix(".new")
    with temporary.open("w") as file:
        os.fchmod(file.fileno(), _JSON_MODE)
        json.dump(value, file)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
    _sync_folder(path.parent)


def switch_version(program: Path, version: str) -> None:
    """Durably point the `current` link at `version`. Raise FileNotFoundError if that version is not installed."""
    if "/" in version or not (program / version / "bin").is_dir():
        raise FileNotFoundError(2, "this version is not installed", str(program / version))
    if (program / CURRENT).is_symlink() and os.readlink(program / CURRENT) == version:
        return
    new_link = program / f"{CURRENT}.new"
    new_link.unlink(missing_ok=True)
    new_link.symlink_to(version)
    new_link.replace(program / CURRENT)
    _sync_folder(program)


def read_trial(program: Path) -> dict[str, Any]:
    """Return the latest trial, or {} if there is none. An unreadable file also gives {}, so the agent can start."""
    try:
        trial = read_json(program / TRIAL)
    except (OSError, ValueError) as error:
        print(
            f"{program / TRIAL} cannot be read ({error}); keeping the version that `{CURRENT}` points to",
            file=sys.stderr,
        )
        return {}
    return trial if trial.keys() >= {"id", "old", "new", "tries", "state", "trial_s"} else {}


def read_verdict(state: Path) -> dict[str, Any]:
    """Return the watcher's verdict, or {}. The agent's user can write this file, so no content may block a start."""
    try:
        return read_json(state / VERDICT)
    except (OSError, ValueError):
        return {}


def prepare(program: Path, state: Path) -> None:
    """Count this start or conclude the trial, and switch the `current` link accordingly."""
    if (program / CURRENT).is_symlink() and not (program / CURRENT).exists():
        # An installation was interrupted while it replaced this version with a repaired copy.
        with contextlib.suppress(FileNotFoundError):
            version = os.readlink(program / CURRENT)
            (program / f".old-{version}").rename(program / version)
    trial = read_trial(program)
    if not trial:
        return
    version, updated = choose_version(trial, read_verdict(state))
    if updated != trial:
        write_json(program / TRIAL, updated)
    switch_version(program, version)
    if updated["state"] == "trial":
        print(f"version {version} is on trial, start {updated['tries']} of {TRIES_MAX}", file=sys.stderr)
    elif trial["state"] == "trial":
        print(
            f"version {trial['new']} {updated['state']}; {version} runs {updated['reason']}".rstrip(), file=sys.stderr
        )


def has_bridge_answered(run: Path, pid: int) -> bool:
    """Return True if the status file of the agent with this process id reports a response from a bridge."""
    for path in run.glob("agent-*.json"):
        with contextlib.suppress(OSError, ValueError):
            status = json.loads(path.read_bytes())
            if status.get("pid") == pid and status.get("bridge_answered") is True:
                return True
    return False


def watch_trial(agent_pidfd: int, pid: int, state: Path, run: Path, trial: Mapping[str, Any]) -> None:
    """Write the trial's verdict, and stop the agent if it failed. Write nothing if the agent exits first."""
    deadline_s = time.monotonic() + trial["trial_s"]
    while time.monotonic() < deadline_s:
        if has_bridge_answered(run, pid):
            write_json(state / VERDICT, {"id": trial["id"], "passed": True})
            return
        if select.select([agent_pidfd], [], [], _POLL_S)[0]:
            return
    reason = f"no bridge answered it within {trial['trial_s']:g} s"
    write_json(state / VERDICT, {"id": trial["id"], "passed": False, "reason": reason})
    print(f"version {trial['new']}: {reason}; stopping it", file=sys.stderr)
    signal.pidfd_send_signal(agent_pidfd, signal.SIGTERM)
    if not select.select([agent_pidfd], [], [], _TERMINATE_TIMEOUT_S)[0]:
        signal.pidfd_send_signal(agent_pidfd, signal.SIGKILL)


def _fork_watcher(state: Path, run: Path, trial: Mapping[str, Any]) -> None:
    pid = os.getpid()
    agent_pidfd = os.pidfd_open(pid)
    child = os.fork()
    if child:
        os.close(agent_pidfd)
        os.waitpid(child, 0)
        return
    # Fork twice, so that the agent does not inherit a child process that it would never reap.
    if os.fork():
        os._exit(0)
    status = 1
    try:
        watch_trial(agent_pidfd, pid, state, run, trial)
        status = 0
    except (OSError, ValueError) as error:
        print(f"the trial of version {trial['new']} cannot be watched: {error}", file=sys.stderr)
    finally:
        os._exit(status)


def run(program: Path, state: Path, run_dir: Path, settings: Path, functions: Path) -> None:
    """Replace this process with the agent, after forking a watcher if a trial is in progress."""
    trial = read_trial(program)
    if trial.get("state") == "trial":
        _fork_watcher(state, run_dir, trial)
    command = agent_command(program, run_dir, settings, functions)
    os.execv(command[0], command)  # noqa: S606 - paths of the unit, no shell wanted


def agent_command(program: Path, run_dir: Path, settings: Path, functions: Path) -> list[str]:
    """Return the command that runs the current version of the agent."""
    # After a rollback, the current version may not know the option.
    can_deploy = any((program / CURRENT).glob("lib/python*/site-packages/edge_agent/deployments"))
    accepts = can_deploy and settings.with_name(ACCEPT_DEPLOYMENTS).is_file()
    return [
        str(program / CURRENT / "bin" / "python3"),
        "-m",
        # The current version may predate `edgewater.cli`, so the old module name is used.
        "edge_agent.cli",
        "agent",
        "run",
        "--config",
        str(settings),
        "--run-dir",
        str(run_dir),
        *(["--accept-deployments"] if accepts else []),
        *(str(_follow_own_link(path)) for path in sorted(functions.glob("*.py"))),
    ]


def _follow_own_link(path: Path) -> Path:
    """Return the file in its own folder, so that it finds its included files beside `__file__`."""
    target = Path(path.stem + FOLDER_SUFFIX, path.name)
    if not (path.is_symlink() and path.readlink() == target):
        return path
    replaced = path.parent / f"{REPLACED_PREFIX}{target}"
    return replaced if not path.exists() and replaced.exists() else path.parent / target


def main(arguments: list[str]) -> None:
    """Run `prepare` or `run` with the paths in the remaining arguments."""
    folders = [Path(argument) for argument in arguments[1:]]
    if arguments[0] == "prepare":
        prepare(*folders)
    else:
        run(*folders)


if __name__ == "__main__":
    main(sys.argv[1:])
