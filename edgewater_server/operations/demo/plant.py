"""Run `edgewater demo --plant`: a simulated bakery with three ovens, until Ctrl-C.

The demo copies the files of `plant_files/` into a folder, and runs them as `edgewater up` does, but with an agent for
each oven. At the first start it also imports a day of history and the devices' details, with the ordinary commands.

Guarantees: a file that the user has edited is never overwritten. An interrupted first start is completed by the next.
"""

import contextlib
import csv
import runpy
import shlex
import subprocess
import tempfile
import time
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from edgewater.errors import StopError
from edgewater.install_advice import advise_install
from edgewater.settings.project import SETTINGS_FILE
from edgewater.system.files.durable_folders import make_folder
from edgewater.system.files.git_ignore import IGNORE_FILE
from edgewater.system.processes.own_command import edgewater_command
from edgewater_server.operations.project_files import IGNORED_IN_PROJECT, write_project_file
from edgewater_server.stack.stack import Stack
from edgewater_server.stack.up import UpCommand, UpOptions
from edgewater_server.stack.up_options import apply_project
from edgewater_server.stack_files.data_directory import DIRECTORY_DEFAULT
from edgewater_server.status.reader import open_stack_lake

from .next_steps import format_next_steps

PLANT_FOLDER = Path("edgewater-plant")
_TEMPLATES = Path(__file__).with_name("plant_files")
_FILES = {
    "oven.py": "the functions on each device",
    "bakery.py": "a job with a stored table and a stateful step",
    "edgewater.toml": "the files to run, the alarm rules and a control",
    "dashboard.json": "the dashboard, which is read again at each start",
    "devices.csv": "names, units, kinds and limits; `edgewater devices import devices.csv` applies a change",
}
_OVENS = {"oven-1": 1, "oven-2": 2, "oven-3": 3}
_HISTORY = Path("history.csv")
_HISTORY_S = 24 * 3600
_HISTORY_STEP_S = 60
_SET_UP_MARK = DIRECTORY_DEFAULT / "plant-is-set-up"
_DASHBOARD_AUTHOR = "demo"
_POLL_INTERVAL_S = 0.1


def run_plant(folder: Path) -> int:
    """Run the plant in `folder` until Ctrl-C, and return the exit status."""
    if (folder / "lake").is_dir() or (folder / "up.lock").exists():
        raise StopError(f"{folder} is the data directory of a stack; give --dir a folder for the plant's files")
    make_folder(folder)
    if not (folder / "oven.py").exists() and any(path.name not in _FILES for path in folder.iterdir()):
        raise StopError(f"{folder} has other files; give --dir a new or empty folder for the plant")
    for name in _FILES:
        if not (folder / name).exists():
            write_project_file(folder / name, (_TEMPLATES / name).read_text("utf-8"))
    if not (folder / IGNORE_FILE).exists():
        write_project_file(folder / IGNORE_FILE, f"{IGNORED_IN_PROJECT}/{_HISTORY}\n")
    print(f"Starting a bakery with three ovens in {folder}. Its sensors are simulated; the rest is real.", flush=True)
    agents = {device: ("--function-config", f"oven={number}") for device, number in _OVENS.items()}
    with contextlib.chdir(folder):
        options = apply_project(UpOptions(config=SETTINGS_FILE, agents=agents))
        if not (options.files or options.functions or options.jobs):  # Earlier releases wrote no [project] table.
            options = replace(options, files=(Path("oven.py"), Path("bakery.py")), follows_project=False)
        up = UpCommand(options, before_functions=_import_devices)
        return up.run(lambda stack, console_url: _set_up(folder, stack, console_url))


def _import_devices(stack: Stack) -> None:
    """Give the ovens their names and limits before they start, because the first alarm follows within seconds."""
    if not _SET_UP_MARK.exists():
        _run_command(stack, "devices", "import", "devices.csv", "--new")


def _set_up(folder: Path, stack: Stack, console_url: str) -> str:
    """Add what a first start lacks, and return the text that tells the user where to look."""
    if not _SET_UP_MARK.exists():
        if not (DIRECTORY_DEFAULT / "import").exists():  # Otherwise an interrupted import continues with its file.
            _write_history(time.time())
        _run_command(stack, "import", str(_HISTORY), "--device-column", "device")
        _SET_UP_MARK.touch()
    if not console_url:
        raise StopError(f"the plant's dashboard needs the console: {advise_install('console')}")
    dashboard_id = _store_dashboard(Path("dashboard.json"))
    files = "\n".join(f"  {name:<16}{purpose}" for name, purpose in _FILES.items())
    next_steps = format_next_steps(
        {"status": "", 'query "FROM batches ORDER BY ts DESC LIMIT 5"': "", "alarms list": "", "controls": ""},
        first=f"cd {shlex.quote(str(folder))}",
    )
    return (
        f"\n  dashboard  {console_url.rstrip('/')}/dashboard.html?id={dashboard_id}\n\n"
        "The ovens have a day of simulated history. Oven 3 overheats at the start, which raises two alarms\n"
        "and starts its fan.\n\n"
        f"The plant is made of these files in {folder}, which you can edit while it runs:\n{files}\n\n"
        f"In another terminal:\n{next_steps}\n\nCtrl-C ends"
    )


def _write_history(until_s: float) -> None:
    """Write a day of readings that lead up to the live ones."""
    # The user's copy of the file may have been edited, and no longer have this function.
    simulate = runpy.run_path(str(_TEMPLATES / "oven.py"))["simulate"]
    last_s = int(until_s) // _HISTORY_STEP_S * _HISTORY_STEP_S - _HISTORY_STEP_S
    modes: dict[str, str] = {}
    with _HISTORY.open("w", newline="", encoding="utf-8") as file:
        writer = csv.DictWriter(file, ["time", "device", "temperature", "power", "meter", "mode"])
        writer.writeheader()
        for at_s in range(last_s - _HISTORY_S, last_s + 1, _HISTORY_STEP_S):
            at = datetime.fromtimestamp(at_s, UTC).isoformat()
            for device, oven in _OVENS.items():
                values = simulate(oven, at_s)
                mode = values.pop("mode")
                if mode != modes.get(device):
                    values["mode"] = modes[device] = mode
                writer.writerow({"time": at, "device": device, **values})


def _run_command(stack: Stack, *arguments: str) -> None:
    """Run an `edgewater` command while the stack stays supervised. Raise StopError with its output if it fails."""
    with tempfile.TemporaryFile("w+", encoding="utf-8") as output:
        command = edgewater_command(*arguments)
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output) as process:
            try:
                while process.poll() is None:
                    stack.supervisor.check()
                    time.sleep(_POLL_INTERVAL_S)
            finally:
                process.kill()
        if process.returncode:
            output.seek(0)
            raise StopError(f"`edgewater {shlex.join(arguments)}` failed:\n{output.read()}")


def _store_dashboard(file: Path) -> str:
    """Store the dashboard in `file`, unless the stored one is newer, and return its id."""
    from edgewater_server.console.dashboards.document import decode_dashboard
    from edgewater_server.console.dashboards.store import DashboardCache, create_dashboard, replace_dashboard

    dashboard = decode_dashboard(file.read_text("utf-8-sig"))
    now = datetime.now(UTC)
    with open_stack_lake(DIRECTORY_DEFAULT) as lake:
        dashboards = DashboardCache().read(lake.snapshot()).values()
        stored = next((entry for entry in dashboards if entry.name == dashboard.name), None)
        if stored is None:
            return create_dashboard(lake, dashboard, _DASHBOARD_AUTHOR, now).id
        if file.stat().st_mtime > stored.changed_at.timestamp():
            replace_dashboard(lake, stored.id, stored.revision, dashboard, _DASHBOARD_AUTHOR, now)
        return stored.id
