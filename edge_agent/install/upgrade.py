"""`edgewater agent upgrade`: another version beside the one in use, on trial, and back by itself when it does not work.

    placed -> imported, spool format looked at -> trial.json -> restart -> (launch.py decides) -> passed or failed

**Delivery**: each state is on the disk before what it allows; cut off anywhere, the next start uses a whole version,
and the next `upgrade` begins anew. **Bounds**: the present version and the one before are kept, others are deleted.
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
from .install import restart_step
from .paths import Layout
from .program_files import THIS_PYTHON, Program, place, running_program, unpacked_program
from .steps import call, systemd_runs

__all__ = ["program_to", "upgrade"]

# Each version asks this of older and newer ones: these two modules stay where they are.
_SPOOL_FORMAT = "import edge_agent.agent; from edge_agent.spool_file import VERSION; print(VERSION)"
_POLL_S = 0.5
_GRACE_S = 60.0
"""For starts, beside the trial itself."""


@contextmanager
def program_to(source: str, present: Path) -> Iterator[Program]:
    """The program that `--to` names: a bundle, a wheel (its libraries are those of the version in `present`), a version
    to be fetched by pip, or nothing: the one that runs this command."""
    if not source:
        yield running_program()
        return
    with TemporaryDirectory(prefix="edgewater-upgrade-") as name:
        folder, path = Path(name), Path(source)
        try:
            if path.suffix == ".whl" and path.is_file():
                open_bundle.unpack_wheel(path, folder)
                packages = next(present.glob("lib/python3*/site-packages"))
                others = [part for part in metadata.distributions(path=[str(packages)]) if part.name != "edgewater"]
                yield Program([*metadata.distributions(path=[name]), *others])
            elif path.is_file():
                open_bundle.unpack(path, folder, THIS_PYTHON)
                yield unpacked_program(folder)
            elif "/" in source or path.suffix in (".whl", ".pyz"):
                raise SettingsError(f"--to {source}: there is no such file; give a bundle, a wheel or a version")
            else:
                _fetch(source, folder)
                yield unpacked_program(folder)
        except open_bundle.BundleError as error:
            raise StopError(str(error)) from None


def _fetch(version: str, folder: Path) -> None:
    try:
        call(
            "/usr/bin/python3",
            "-m",
            "pip",
            "download",
            "--only-binary=:all:",
            "--dest",
            folder,
            f"edgewater=={version}",
        )
    except StopError as error:
        raise StopError(f"{error}; without pip or a network use `--to BUNDLE`") from None
    for wheel in folder.glob("*.whl"):
        open_bundle.unpack_wheel(wheel, folder)


def spool_format(version: Path) -> int:
    """The newest format of spools that an installed version opens. StopError: it does not even load."""
    done = subprocess.run(
        [version / "bin" / "python3", "-c", _SPOOL_FORMAT],
        cwd="/",
        capture_output=True,
        text=True,
        check=False,
        env={name: value for name, value in os.environ.items() if not name.startswith("PYTHON")},
    )
    if done.returncode != 0 or not done.stdout.strip().isdecimal():
        said = done.stderr.strip().rpartition("\n")[2]
        raise StopError(f"version {version.name} does not load here: {said}; nothing was changed")
    return int(done.stdout)


def upgrade(layout: Layout, program: Program, python: Path, *, trial_s: float, way_back: bool) -> int:
    """All steps; 0 when the new version runs (or will be tried at the next start), 1 when the old one had to return."""
    folder = layout.at(layout.program)
    present = os.readlink(folder / launch.CURRENT)
    if program.version == present:
        print(f"version {present} is in use already; `edgewater agent install` repairs it")
        return 0
    if _settled(layout).get("state") == "trial":
        raise StopError("another version is on trial now; wait until it has passed or failed, and try again")
    print(f"put version {program.version} beside {present}", flush=True)
    new = place(program, folder, python)
    before, after = spool_format(folder / present), spool_format(new)
    if after > before and way_back:
        raise StopError(
            f"version {program.version} writes spools of format {after}, which {present} cannot open: there would be "
            "no way back. Nothing was changed; add --no-way-back to go on all the same"
        )
    if not way_back:
        (folder / launch.TRIAL).unlink(missing_ok=True)
        launch.switch(folder, program.version)
        return _restart(layout, "it is used from the next start on")
    trial = {
        "id": secrets.token_hex(8),
        "old": present,
        "new": program.version,
        "tries": 0,
        "state": "trial",
        "trial_s": trial_s,
        "reason": "",
    }
    launch.write_json(folder / launch.TRIAL, trial)
    _clean(folder, {present, program.version})
    status = _restart(layout, "it is tried at the next start")
    return _wait(layout, trial_s, time.monotonic) if layout.root is None and systemd_runs() else status


def _restart(layout: Layout, otherwise: str) -> int:
    if layout.root is None and systemd_runs():
        step = restart_step(layout)
        print(step.says, flush=True)
        step.act()
    else:
        print(f"systemd does not run here: {otherwise}")
    return 0


def _clean(folder: Path, kept: set[str]) -> None:
    for path in folder.iterdir():
        if (path / "pyvenv.cfg").is_file() and not path.is_symlink() and path.name not in kept:
            shutil.rmtree(path)


def _settled(layout: Layout) -> dict[str, object]:
    """The latest trial, with the verdict over it, which otherwise the next start takes over."""
    folder = layout.at(layout.program)
    trial = launch.trial_of(folder)
    verdict = launch.verdict_of(layout.at(layout.state))
    if trial.get("state") == "trial" and verdict.get("id") == trial["id"]:
        _, trial = launch.decide(trial, verdict)
        launch.write_json(folder / launch.TRIAL, trial)
    return trial


def _wait(layout: Layout, trial_s: float, clock: Callable[[], float]) -> int:
    print(f"waiting until a bridge has answered it, at most {trial_s:g} s a start", flush=True)
    end_s = clock() + launch.TRIES_MAX * (trial_s + _GRACE_S)
    while clock() < end_s:
        trial = _settled(layout)
        if trial["state"] == "passed":
            print(f"version {trial['new']} works and is in use")
            return 0
        if trial["state"] == "failed":
            raise StopError(f"version {trial['new']} did not work: {trial['reason']}; {trial['old']} is in use again")
        time.sleep(_POLL_S)
    raise StopError(f"no verdict yet; `{layout.systemctl} status {layout.unit.name}` and the journal say more")
