"""Install a new version next to the current one and start it on trial (`edgewater agent upgrade`).

    install -> check that it imports, compare spool formats -> write trial.json -> restart -> passed or failed

`launch.py` decides the trial and rolls back automatically if the new version does not work.

Guarantees: each state is written to disk before the action that depends on it. After an interruption at any point, the
next start uses a complete version, and the next `upgrade` starts over.

Limits: an upgrade deletes all versions except the new one and the one that it replaces, which may still be running.
"""

from __future__ import annotations

import os
import secrets
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib import metadata
from pathlib import Path
from tempfile import TemporaryDirectory

from edgewater.errors import SettingsError, StopError

from . import launch, open_bundle
from .install import renew_upgrades_marker
from .once import try_version_once
from .paths import InstallLayout
from .program_files import THIS_PYTHON, ProgramFiles, install_version, running_program, unpacked_program
from .service import restart_step
from .steps import is_systemd_running
from .version_download import download_version

# Every version runs this code in older and newer versions, so these two modules must never move.
_PRINT_SPOOL_FORMAT = "import edge_agent.agent; from edge_agent.spool_file import VERSION; print(VERSION)"
_POLL_S = 0.5
_STARTUP_ALLOWANCE_S = 60.0
"""The time allowed for each start, in addition to the trial itself."""


@contextmanager
def open_upgrade_source(source: str, current: Path) -> Iterator[ProgramFiles]:
    """Provide the program files that `--to` refers to.

    `source` is a bundle, a wheel, a version for pip to download, or "" for the program that runs this command. A wheel
    gets its dependencies from the version installed in `current`.
    """
    if not source:
        yield running_program()
        return
    with TemporaryDirectory(prefix="edgewater-upgrade-") as name:
        folder = Path(name)
        path = Path(source)
        try:
            if path.suffix == ".whl" and path.is_file():
                open_bundle.unpack_wheel(path, folder)
                packages = next(current.glob("lib/python3*/site-packages"))
                dependencies = [
                    distribution
                    for distribution in metadata.distributions(path=[str(packages)])
                    if distribution.name != "edgewater"
                ]
                yield ProgramFiles([*metadata.distributions(path=[name]), *dependencies])
            elif path.is_file():
                open_bundle.unpack_bundle(path, folder, THIS_PYTHON)
                yield unpacked_program(folder)
            elif "/" in source or path.suffix in (".whl", ".pyz"):
                raise SettingsError(f"--to {source}: there is no such file; give a bundle, a wheel or a version")
            else:
                download_version(source, folder)
                for wheel in folder.glob("*.whl"):
                    open_bundle.unpack_wheel(wheel, folder)
                yield unpacked_program(folder)
        except open_bundle.BundleError as error:
            raise StopError(str(error)) from None


def query_spool_format(version: Path) -> int:
    """Return the newest spool format that an installed version can open. Raise StopError if it fails to import."""
    result = subprocess.run(
        [version / "bin" / "python3", "-P", "-c", _PRINT_SPOOL_FORMAT],
        cwd="/",
        capture_output=True,
        text=True,
        check=False,
        env={name: value for name, value in os.environ.items() if not name.startswith("PYTHON")},
    )
    if result.returncode != 0 or not result.stdout.strip().isdecimal():
        last_error_line = result.stderr.strip().rpartition("\n")[2]
        raise StopError(f"version {version.name} does not load here: {last_error_line}; nothing was changed")
    return int(result.stdout)


def upgrade(layout: InstallLayout, program: ProgramFiles, python: Path, *, trial_s: float, rollback: bool) -> int:
    """Upgrade to `program`, and return 0 once it works or is set up for the next start.

    With `rollback` false, switch to it without a trial. Raise StopError if the upgrade is rejected or rolled back.
    """
    folder = layout.resolve(layout.program)
    _check_python(folder / launch.CURRENT)
    latest_trial = _read_trial_with_verdict(layout)
    if latest_trial.get("state") == "failed":
        # The agent may not have restarted since. The version to keep is the one that worked.
        launch.switch_version(folder, str(latest_trial["old"]))
    current = os.readlink(folder / launch.CURRENT)
    if program.version == current:
        if _discard_downloaded_agents(layout):
            return _restart(layout, f"version {current} is used from the next start on")
        print(f"version {current} is in use already; `edgewater agent install` repairs it")
        return 0
    if latest_trial.get("state") == "trial":
        raise StopError("another version is on trial now; wait until it has passed or failed, and try again")
    if rollback:
        _check_launcher(layout)
    print(f"put version {program.version} beside {current}", flush=True)
    new = install_version(program, folder, python)
    current_format = query_spool_format(folder / current)
    new_format = query_spool_format(new)
    if new_format > current_format and rollback:
        raise StopError(
            f"version {program.version} writes spools of format {new_format}, which {current} cannot open, so a "
            "rollback would be impossible. Nothing was changed; add --no-rollback to upgrade anyway"
        )
    _discard_downloaded_agents(layout)
    if not rollback:
        (folder / launch.TRIAL).unlink(missing_ok=True)
        launch.switch_version(folder, program.version)
        _delete_other_versions(folder, {current, program.version})
        return _restart(layout, "it is used from the next start on")
    if layout.runs_once:
        _delete_other_versions(folder, {current, program.version})
        return try_version_once(layout, current, program.version, trial_s)
    trial = {
        "id": secrets.token_hex(8),
        "old": current,
        "new": program.version,
        "tries": 0,
        "state": "trial",
        "trial_s": trial_s,
        "reason": "",
        "functions": _summarize_running_functions(layout),
    }
    launch.write_json(folder / launch.TRIAL, trial)
    _delete_other_versions(folder, {current, program.version})
    status = _restart(layout, "it is tried at the next start")
    return (
        _wait_for_verdict(layout, trial_s, time.monotonic) if layout.root is None and is_systemd_running() else status
    )


def _discard_downloaded_agents(layout: InstallLayout) -> bool:
    """Return True if the device accepts upgrades, and so may have had some."""
    if not layout.resolve(layout.upgrades_marker).exists():
        return False
    print("discard the downloaded agents; the controller sends its bundle again while this device is a target")
    renew_upgrades_marker(layout)
    return True


def _summarize_running_functions(layout: InstallLayout) -> dict[str, dict[str, object]]:
    statuses = launch.read_statuses(layout.resolve(layout.run))
    functions = launch.summarize_functions(statuses[-1].get("functions", ()) if statuses else ())
    if not functions:
        print("no function works now, so the trial only checks the connection")
    elif "summarize_functions" not in layout.resolve(layout.launcher).read_text("utf-8"):
        print("warning: the installed launcher does not check functions; `edgewater agent install` renews it")
    return functions


def _check_python(current: Path) -> None:
    """Reject an upgrade from a version that the system's Python cannot run, because it is no safe fallback."""
    if launch.find_python(current) != current / "bin" / "python3":
        raise StopError(f"{launch.describe_python_change(current)}. Nothing was changed; {launch.REINSTALL_ADVICE}")


def _check_launcher(layout: InstallLayout) -> None:
    """Reject a system-wide launcher of version 0.1.0. After a trial it starts no version, neither new nor old."""
    launcher = layout.resolve(layout.launcher)
    if layout.system and launcher.is_file() and "_JSON_MODE" not in launcher.read_text("utf-8"):
        raise StopError(
            f"{launcher} is from version 0.1.0, and would not start the agent after an upgrade. Nothing was changed; "
            "run `sudo python3 BUNDLE install` with the new bundle instead, which keeps the settings and the spool"
        )


def _restart(layout: InstallLayout, message_without_systemd: str) -> int:
    if layout.root is None and is_systemd_running():
        step = restart_step(layout)
        print(step.says, flush=True)
        step.act()
    else:
        print(f"systemd does not run here: {message_without_systemd}")
    return 0


def _delete_other_versions(folder: Path, versions_to_keep: set[str]) -> None:
    for path in folder.iterdir():
        if (path / "pyvenv.cfg").is_file() and not path.is_symlink() and path.name not in versions_to_keep:
            shutil.rmtree(path)


def _read_trial_with_verdict(layout: InstallLayout) -> dict[str, object]:
    """Return the latest trial. If it has a verdict, apply and store that now rather than at the next start."""
    folder = layout.resolve(layout.program)
    trial = launch.read_trial(folder)
    verdict = launch.read_verdict(layout.resolve(layout.state))
    if trial.get("state") == "trial" and verdict.get("id") == trial["id"]:
        _, trial = launch.choose_version(trial, verdict)
        launch.write_json(folder / launch.TRIAL, trial)
    return trial


def _wait_for_verdict(layout: InstallLayout, trial_s: float, clock: Callable[[], float]) -> int:
    print(f"waiting until a bridge has answered and the functions work, at most {trial_s:g} s per start", flush=True)
    deadline_s = clock() + launch.TRIES_MAX * (trial_s + _STARTUP_ALLOWANCE_S)
    while clock() < deadline_s:
        trial = _read_trial_with_verdict(layout)
        if trial["state"] == "passed":
            print(f"version {trial['new']} works and is in use")
            return 0
        # The rollback happens at the next start, which can be many seconds after the verdict.
        if trial["state"] == "failed" and os.readlink(layout.current) == trial["old"]:
            raise StopError(f"version {trial['new']} did not work: {trial['reason']}; {trial['old']} is in use again")
        time.sleep(_POLL_S)
    raise StopError(f"no verdict yet; `{layout.systemctl} status {layout.unit.name}` and the journal have details")
