"""Start the agent's current version, and roll back an upgrade that fails its trial.

This file is copied next to the installed versions and run by the system's Python. It imports only the standard library,
so it works even if a new version does not.

    launch.py prepare PROGRAM STATE
        Runs before each start, as the owner of PROGRAM. Chooses the version and switches the `current` link.
    launch.py run PROGRAM STATE RUN SETTINGS FUNCTIONS
        Replaces this process with the agent. It accepts deployments only if the file ACCEPT_DEPLOYMENTS is beside
        SETTINGS. That is a file and not a setting, because older agents refuse to start with an unknown setting.
        Likewise, the file ONCE selects `--once`.
    launch.py command PROGRAM ARGUMENT...
        Replaces this process with the current version's `edgewater` command.

After a system upgrade has replaced Python, `find_python` chooses one that still runs the agent. Nothing is installed.

`edgewater agent upgrade` starts a trial by writing PROGRAM/trial.json. During a trial, `run` forks a watcher that polls
the agent's status file. Once a bridge has answered and the functions that worked before work again, the watcher writes
a passing STATE/verdict.json and the new version stays. If `trial_s` passes first, the watcher writes a failing verdict
and stops the agent. systemd then restarts it, and `prepare` rolls back to the previous version.

If the file ACCEPT_UPGRADES is beside SETTINGS too, `run` may start an agent that `edgewater deploy` has sent. Those are
in a folder below STATE/agents. There the agent asks for a trial in REQUEST, and `run` and its watcher keep the RECORD.
Functions can write there too, so `prepare` never looks there, and neither does a `run` that has root's rights. The
folder is named after the installation, so `run` discards it after an `install` or an `upgrade`.

The copy on a device is older than the agents that it starts. Keep the keys of these files, of the status file and of
LAUNCH_VARIABLE compatible with it.

Guarantees: each start of a trial is counted on disk before it happens. A version that crashes the machine is therefore
rolled back after TRIES_MAX starts, even across power cuts. If an agent ends TRIES_MAX times in a row outside of a
trial, the next one starts: the two downloaded agents that passed last, the installed one, and then the first again.
An agent that has stopped connecting asks for the same (see `edge_agent/connection_watchdog.py`).

Limits: a trial allows TRIES_MAX starts without a verdict. Each start has one watcher, which waits for `trial_s`.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import re
import select
import shutil
import signal
import sys
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

TRIES_MAX = 3
TRIAL = "trial.json"
VERDICT = "verdict.json"
CURRENT = "current"
ACCEPT_DEPLOYMENTS = "accept-deployments"
ACCEPT_UPGRADES = "accept-upgrades"
ONCE = "once"
AGENTS = "agents"
REQUEST = "request.json"
RECORD = "record.json"
LAUNCH_VARIABLE = "EDGE_AGENT_LAUNCH"
"""Tells an agent that may be upgraded how it was started. See `Launch` in `deployments/agent_upgrades.py`."""
FOLDER_SUFFIX = ".d"
"""`boiler.py` links into the folder `boiler.d` if it has included files or packages."""
REPLACED_PREFIX = ".old-"
"""While `boiler.d` is being replaced, the previous folder is `.old-boiler.d`."""
REINSTALL_ADVICE = (
    "run the install command again (`edgewater enroll` prints one on the server), or a new bundle's `install`"
)
_JSON_MODE = 0o644
"""`prepare` runs as root with the unit's umask, and `run` must read its trial. `upgrade` looks for this name."""
_SYS_PIDFD_SEND_SIGNAL = 424
_SYS_PIDFD_OPEN = 434
_POLL_S = 0.25
_BYTES_MAX = 64 * 1024
_STATUS_BYTES_MAX = 256 * 1024
_STATUS_AGE_MAX_S = 10.0
_TERMINATE_TIMEOUT_S = 20.0
"""An agent that cannot connect drains for 10 s before it exits."""
_FUNCTIONS_MAX = 200
"""The trial of a device with more functions watches only this many, so that its file stays below _BYTES_MAX."""
_WORKING_STATES = ("running", "waiting for the spool")
_CALLS_MIN = 3
_PASSED_KEPT = 2
_EMPTY_RECORD: Mapping[str, Any] = {"id": "", "tries": 0, "state": "", "reason": "", "has_crashed": False, "passed": []}
"""The latest trial of a downloaded agent, and the agents that have passed, the newest first."""
_STARTS = "starts"
"""Counts the starts since the last good run. It is in RUN, so a power cut is no failed start and wears nothing."""
_GOOD_RUN_S = 600.0
# The current version may predate `edgewater.cli`, so the old module name is used.
# Without -P, `sudo edgewater` would run modules of the current folder as root.
_CLI_ARGUMENTS = ("-P", "-m", "edge_agent.cli")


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
            updated |= {"state": "failed", "reason": f"it ended {trial['tries']} times during its trial"}
        else:
            updated["tries"] = trial["tries"] + 1
    return (trial["old"] if updated["state"] == "failed" else trial["new"]), updated


def _sync_folder(folder: Path) -> None:
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def read_json(path: Path, bytes_max: int = _BYTES_MAX) -> dict[str, Any]:
    """Read a small JSON object, or return {} if the file is missing. Raise ValueError for any other content."""
    try:
        with path.open("rb") as file:
            document = json.loads(file.read(bytes_max))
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


# -- a system whose Python has changed -------------------------------------------------------------------------


def find_python(environment: Path) -> Path | None:
    """Return an interpreter that `environment` has packages for: the system's, or else the one it was made with."""
    for link in (environment / "bin" / "python3", *environment.glob("bin/python3.*")):
        name = link.resolve().name
        if not re.fullmatch(r"python3\.\d+", name):
            return link  # Its version is unknown, so it has to be tried.
        if link.exists() and (environment / "lib" / name).is_dir():
            return link
    return None


def describe_python_change(environment: Path) -> str:
    """Name the system's Python and the one that `environment` was made with."""
    new = (environment / "bin" / "python3").resolve().name
    old = ", ".join(path.name for path in environment.glob("lib/python3.*") if not path.is_symlink())
    return f"the system's Python is now {new}, and the agent was installed for {old}"


def _require_python(environment: Path) -> Path:
    """Return the interpreter for `environment`, or exit with advice."""
    python = find_python(environment)
    if python is None:
        change = describe_python_change(environment)
        sys.exit(f"edgewater: {change}. Its settings, key and unsent rows are intact; {REINSTALL_ADVICE}")
    if python.name != "python3":
        change = describe_python_change(environment)
        print(f"warning: {change}. Before {python.resolve()} is removed, {REINSTALL_ADVICE}", file=sys.stderr)
    return python


def _has_lost_python(folder: Path) -> bool:
    """Return True if no Python runs the newest downloaded agent. Once it is deleted, the controller sends it again."""
    passed = read_record(folder)["passed"]
    return bool(passed) and find_python(folder / passed[0]) is None


# -- judging a trial -------------------------------------------------------------------------------------------


def read_statuses(run: Path) -> list[dict[str, Any]]:
    """Return the readable status files of agents, the newest last."""
    statuses = []
    for path in run.glob("agent-*.json"):
        with contextlib.suppress(OSError, ValueError):
            statuses.append(read_json(path, _STATUS_BYTES_MAX))
    return sorted(filter(None, statuses), key=lambda status: status.get("at", 0))


def summarize_functions(functions: Iterable[Mapping[str, Any]]) -> dict[str, dict[str, Any]]:
    """Return a trial's `functions`: what the functions that work now, according to a status file, must do again."""
    working: dict[str, dict[str, Any]] = {}
    for function in functions:
        calls = function["calls"]
        is_failing = function["failed"] > 0 and (function["last_error"] or function["failed"] >= calls)
        if function["state"] in _WORKING_STATES and not is_failing and len(working) < _FUNCTIONS_MAX:
            working[function["name"]] = {
                "failed_share": round(function["failed"] / max(calls, 1), 3),
                "has_restarted": function["starts"] > 1,
                "must_return": calls > 0 and function["trigger"].startswith("every("),
                "must_have_rows": calls > 0 and function.get("calls_with_rows", 0) >= 0.9 * calls,
            }
    return working


def _find_function_problem(function: Mapping[str, Any], before: Mapping[str, Any], is_over: bool) -> str:
    calls = function["calls"]
    if function["state"] not in _WORKING_STATES:
        return f"is {function['state']}"
    if function["starts"] > 1 and not before["has_restarted"]:
        return "has lost its process"
    # The limit is halfway between the earlier share of failures and all calls.
    if function["failed"] > calls * (1 + before["failed_share"]) / 2:
        return f"failed in {function['failed']} of {calls} calls"
    if before["must_return"] and not calls:
        return "has not returned"
    # A function that is rarely called may need a second reading for its first row. Older agents lack the counter.
    is_excused = not calls or (is_over and calls < _CALLS_MIN)
    if before["must_have_rows"] and function.get("calls_with_rows") == 0 and not is_excused:
        return f"returned no rows in {calls} calls"
    return ""


def find_problem(status: Mapping[str, Any], trial: Mapping[str, Any], now: float, *, is_over: bool) -> str:
    """Return why an agent with this status does not pass its trial, or "". `is_over` is true at the deadline."""
    if status.get("state") != "running" or now - status["at"] > _STATUS_AGE_MAX_S:
        return "it hangs" if status else "it did not start"
    if status.get("bridge_answered") is not True:
        return "no bridge answered it"
    # Only an agent that has verified a desired state can be sent its own replacement.
    if "window_s" in trial and not status.get("deployments", {}).get("controller_answered"):
        return "the controller did not answer it"
    functions = {function["name"]: function for function in status["functions"]}
    for name, before in trial.get("functions", {}).items():
        if name not in functions:
            errors = (function["last_error"] for function in functions.values() if not function["trigger"])
            return f"function {name} does not load: {next(filter(None, errors), 'it is missing')}"
        if problem := _find_function_problem(functions[name], before, is_over):
            return ": ".join(filter(None, (f"function {name} {problem}", functions[name]["last_error"])))
    # A device without the right time holds its rows back.
    if status["rows_accepted"] and not status["rows_durable"] and status.get("clock") != "not set":
        return "it delivered no rows"
    return ""


def _check_agent(run: Path, pid: int, trial: Mapping[str, Any], is_over: bool) -> str:
    try:
        status = next((status for status in read_statuses(run) if status.get("pid") == pid), {})
        return find_problem(status, trial, time.time(), is_over=is_over)
    except (KeyError, TypeError, AttributeError) as error:
        return f"the launcher cannot read its status ({error!r})"


def open_pidfd(pid: int) -> int:
    """Return a descriptor that becomes readable when the process exits, and never refers to a later process."""
    if hasattr(os, "pidfd_open"):
        return os.pidfd_open(pid)
    return _call_kernel(_SYS_PIDFD_OPEN, pid, 0)


def _send_signal(pidfd: int, number: int) -> None:
    if hasattr(signal, "pidfd_send_signal"):
        signal.pidfd_send_signal(pidfd, number)
    else:
        _call_kernel(_SYS_PIDFD_SEND_SIGNAL, pidfd, number, 0, 0)


def _call_kernel(*arguments: int) -> int:
    """Make a system call that this Python lacks because it was built for old kernels, as conda's is."""
    import ctypes

    result: int = ctypes.CDLL(None, use_errno=True).syscall(*map(ctypes.c_long, arguments))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def watch_trial(
    agent_pidfd: int, pid: int, run: Path, trial: Mapping[str, Any], record_verdict: Callable[[str], None]
) -> None:
    """Call `record_verdict` with the reason for a failure or "", unless the agent exits first. Stop a failed agent."""
    started_s = time.monotonic()
    while True:
        elapsed_s = time.monotonic() - started_s
        is_over = elapsed_s >= trial["trial_s"]
        problem = _check_agent(run, pid, trial, is_over)
        if is_over or (not problem and elapsed_s >= trial.get("window_s", 0)):
            break
        if select.select([agent_pidfd], [], [], _POLL_S)[0]:
            return
    reason = problem and f"after {trial['trial_s']:g} s, {problem}"[:1000]
    try:
        record_verdict(reason)
    except OSError as error:
        # The restart counts against the trial, so a full disk cannot keep a bad version running.
        reason = f"its verdict cannot be saved: {error}"
    if reason:
        print(f"version {trial['new']}: {reason}; stopping it", file=sys.stderr)
        _send_signal(agent_pidfd, signal.SIGTERM)
        if not select.select([agent_pidfd], [], [], _TERMINATE_TIMEOUT_S)[0]:
            _send_signal(agent_pidfd, signal.SIGKILL)


def _fork_watcher(run: Path, trial: Mapping[str, Any], record_verdict: Callable[[str], None]) -> None:
    pid = os.getpid()
    agent_pidfd = open_pidfd(pid)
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
        watch_trial(agent_pidfd, pid, run, trial, record_verdict)
        status = 0
    except (OSError, ValueError) as error:
        print(f"the trial of version {trial['new']} cannot be watched: {error}", file=sys.stderr)
    finally:
        os._exit(status)


# -- downloaded agents -----------------------------------------------------------------------------------------


def find_agents_folder(program: Path, state: Path, settings: Path) -> Path | None:
    """Return the folder of the downloaded agents, or None if the device accepts none. Delete all that are outdated."""
    if os.geteuid() == 0:
        return None
    folder = None
    marker = settings.with_name(ACCEPT_UPGRADES)
    if marker.is_file() and settings.with_name(ACCEPT_DEPLOYMENTS).is_file():
        installation = marker.read_bytes() + os.fsencode(os.readlink(program / CURRENT))
        folder = state / AGENTS / hashlib.sha256(installation).hexdigest()[:16]
    for path in (state / AGENTS).glob("*"):
        # The agent deletes its request when the deployment is removed.
        if path != folder or not (path / REQUEST).exists() or _has_lost_python(path):
            # Without its record, what is left after a power cut is never started.
            with contextlib.suppress(OSError):
                (path / RECORD).unlink()
                _sync_folder(path)
            shutil.rmtree(path, ignore_errors=True)
    return folder


def _read_advisory_json(path: Path) -> dict[str, Any]:
    try:
        return read_json(path)
    except (OSError, ValueError) as error:
        print(f"{path} cannot be read ({error}); ignoring it", file=sys.stderr)
        return {}


def read_record(folder: Path) -> dict[str, Any]:
    """Return the RECORD. A damaged one counts as empty, so the installed agent runs."""
    record = _read_advisory_json(folder / RECORD)
    is_valid = all(type(record.get(key)) is type(value) for key, value in _EMPTY_RECORD.items())
    return record if is_valid and all(isinstance(name, str) for name in record["passed"]) else dict(_EMPTY_RECORD)


def _count_trial_start(folder: Path, record: Mapping[str, Any]) -> dict[str, Any]:
    """Count this start and return the trial that it belongs to, or {} if there is none."""
    trial = _read_advisory_json(folder / REQUEST).get("trial")
    if not isinstance(trial, dict) or not trial.keys() >= {"id", "new", "window_s", "trial_s"}:
        return {}
    if trial["id"] != record["id"]:
        record = {**_EMPTY_RECORD, "id": trial["id"], "state": "trial", "passed": record["passed"]}
    if record["state"] != "trial":
        return {}
    if record["tries"] >= TRIES_MAX:
        reason = f"it ended {record['tries']} times during its trial"
        write_json(folder / RECORD, {**record, "state": "failed", "reason": reason, "has_crashed": True})
        print(f"version {trial['new']} failed: {reason}", file=sys.stderr)
        return {}
    write_json(folder / RECORD, {**record, "tries": record["tries"] + 1})
    print(f"version {trial['new']} is on trial, start {record['tries'] + 1} of {TRIES_MAX}", file=sys.stderr)
    return trial


def conclude_trial(folder: Path, trial: Mapping[str, Any], reason: str) -> None:
    """Record the verdict on a downloaded agent. It has passed if `reason` is empty."""
    record = read_record(folder) | {"state": "failed" if reason else "passed", "reason": reason}
    if not reason:
        record["passed"] = list(dict.fromkeys([trial["new"], *record["passed"]]))[:_PASSED_KEPT]
    write_json(folder / RECORD, record)


def _count_failed_starts(run: Path, now_s: float) -> int:
    """Note this start, and return the number of starts before it that ended early without a stop signal."""
    last = _read_advisory_json(run / _STARTS)
    count: int = last["failed"] + 1 if last and 0 <= now_s - last["at_s"] < _GOOD_RUN_S else 0
    run.mkdir(parents=True, exist_ok=True)
    write_json(run / _STARTS, {"failed": count, "at_s": now_s})
    return count


def record_clean_stop(run: Path) -> None:
    """Note that the agent was asked to stop, so that its start does not count as failed."""
    with contextlib.suppress(OSError):
        (run / _STARTS).unlink()


def request_fallback(run: Path, steps: int, now_s: float) -> None:
    """Make the next start skip the `steps` newest agents, as if each had ended TRIES_MAX times."""
    write_json(run / _STARTS, {"failed": steps * TRIES_MAX - 1, "at_s": now_s})


def choose_agent(folder: Path, run: Path, now_s: float) -> tuple[dict[str, Any], dict[str, Any]]:
    """Count this start. Return the value of LAUNCH_VARIABLE, and the trial to watch or {}."""
    record = read_record(folder)
    try:
        trial = _count_trial_start(folder, record)
    except OSError as error:
        print(f"no trial starts, because {folder / RECORD} cannot be written: {error}", file=sys.stderr)
        trial = {}
    if trial:
        record_clean_stop(run)
        return {"folder": str(folder), "agent": trial["new"], "trial": trial["id"]}, trial
    agents = [*record["passed"], ""]
    position = _count_failed_starts(run, now_s) // TRIES_MAX % len(agents)
    if position:
        print(f"version {agents[0]} does not start; falling back to {agents[position] or CURRENT}", file=sys.stderr)
    return {"folder": str(folder), "agent": agents[position], "is_fallback": position > 0}, {}


def _select_environment(program: Path, state: Path, run: Path, settings: Path, local_trial_s: float) -> Path:
    """Return the folder of the agent to start. Set LAUNCH_VARIABLE, and watch the trial of a downloaded agent."""
    environment = program / CURRENT
    if (folder := find_agents_folder(program, state, settings)) is not None:
        launch: dict[str, Any] = {"folder": str(folder), "wait_s": local_trial_s}
        if not local_trial_s:
            launch, trial = choose_agent(folder, run, time.monotonic())
            if launch["agent"]:
                environment = folder / launch["agent"]
            if trial:
                _fork_watcher(run, trial, lambda reason: conclude_trial(folder, trial, reason))
        os.environ[LAUNCH_VARIABLE] = json.dumps(launch)
    return environment


# -- starting the agent ----------------------------------------------------------------------------------------


def run(program: Path, state: Path, run_dir: Path, settings: Path, functions: Path) -> None:
    """Replace this process with the agent, after forking a watcher if a trial is in progress."""
    trial = read_trial(program)

    def record_verdict(reason: str) -> None:
        write_json(state / VERDICT, {"id": trial["id"], "passed": not reason, "reason": reason})

    local_trial_s = 0.0
    if trial.get("state") == "trial":
        local_trial_s = trial["trial_s"] + _TERMINATE_TIMEOUT_S
        _fork_watcher(run_dir, trial, record_verdict)
    command = agent_command(program, run_dir, settings, functions)
    try:
        python = _require_python(_select_environment(program, state, run_dir, settings, local_trial_s))
    except Exception as error:  # noqa: BLE001 - nothing that the agent's user has written may keep the agent from starting
        record_clean_stop(run_dir)
        print(f"no downloaded agent can be chosen ({error!r}); starting the installed one", file=sys.stderr)
        python = _require_python(program / CURRENT)
    command[0] = str(python)
    os.execv(command[0], command)  # noqa: S606 - paths of the unit, no shell wanted


def agent_command(program: Path, run_dir: Path, settings: Path, functions: Path) -> list[str]:
    """Return the command that runs the current version of the agent."""
    # After a rollback, the current version may not know the option.
    can_deploy = any((program / CURRENT).glob("lib/python*/site-packages/edge_agent/deployments"))
    accepts = can_deploy and settings.with_name(ACCEPT_DEPLOYMENTS).is_file()
    return [
        str(program / CURRENT / "bin" / "python3"),
        *_CLI_ARGUMENTS,
        "agent",
        "run",
        "--config",
        str(settings),
        "--run-dir",
        str(run_dir),
        *(["--accept-deployments"] if accepts else []),
        *(["--once"] if settings.with_name(ONCE).is_file() else []),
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
    """Run `command`, `prepare` or `run` with the remaining arguments."""
    if arguments[0] == "command":
        python = _require_python(Path(arguments[1], CURRENT))
        os.execv(python, [str(python), *_CLI_ARGUMENTS, *arguments[2:]])  # noqa: S606 - no shell wanted

    folders = [Path(argument) for argument in arguments[1:]]
    if arguments[0] == "prepare":
        prepare(*folders)
    else:
        run(*folders)


if __name__ == "__main__":
    main(sys.argv[1:])
