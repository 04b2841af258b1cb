"""What a data folder does for itself: it remembers the name of its device, and keeps its content out of git.

The name is that of the first start, so the device and its children continue after a move to another machine.
`--device` and `[agent] device` take precedence, and leave a remembered name as it is.
"""

import contextlib
import json
import subprocess
from pathlib import Path

from edgewater.errors import RejectError, StopError
from edgewater.protocol.names import check_device, epoch_created_s, sanitize_device_name
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.git_ignore import ignore_in_git
from edgewater.system.processes.container import get_stable_hostname
from edgewater.system.processes.own_command import edgewater_command

BEFORE_MIGRATION = "before-migration"
"""The folder in which `edgewater migrate` leaves the old log and lake."""
_DEVICE_FILE = "device-name"
_OWN_ENTRIES = (
    "agent/",
    "alarm-destinations.json",
    "alarms.lock",
    f"{BEFORE_MIGRATION}/",
    "broker/",
    "ca/",
    "cluster/",
    "console/",
    "console-first-password*",
    "console-had-users",
    "console-limited-users*",
    "console-sessions/",
    "console-users*",
    "controller/",
    "damaged/",
    _DEVICE_FILE,
    "hostname",
    "identities/",
    "import/",
    "lake/",
    "log/",
    "mqtt-journal/",
    "offered-rows.jsonl",
    "plant-is-set-up",
    "ports.json",
    "restore.partial/",
    "run/",
    "up.lock",
    "uploads/",
)


def ignore_data_in_git(directory: Path) -> None:
    """List everything that Edgewater writes into the data folder `directory` in that folder's `.gitignore`."""
    ignore_in_git(directory, _OWN_ENTRIES)


def get_device_name(directory: Path) -> str:
    """Return the name that the data folder has used for its device, or else the host name."""
    path = directory / _DEVICE_FILE
    try:
        name = path.read_text("utf-8", "replace").strip()
        check_device(name)
    except FileNotFoundError, NotADirectoryError:
        return _find_used_name(directory) or _get_host_device(directory)
    except (OSError, RejectError) as error:
        raise StopError(
            f"cannot read the device's name from {path}: {error}; "
            "write the name into that file, or run `edgewater repair`"
        ) from None
    return name


def remember_device_name(directory: Path, device: str) -> None:
    """Record `device` as the name for later starts, unless the folder has one. The caller has locked the folder."""
    path = directory / _DEVICE_FILE
    if path.exists():
        return
    name = _find_used_name(directory) or device
    # A stack must start on a full disk too. Until a later start records the name, the spool's folder has it.
    with contextlib.suppress(OSError), open_replacement(path, Sync.FILE_AND_FOLDER) as file:
        file.write(f"{name}\n".encode())


def _list_spool_epochs(spool_folder: Path) -> list[int]:
    """Return the epochs of a spool's sessions, as its agent reads them. Raise StopError if it cannot."""
    command = edgewater_command("agent", "spool", "--json", f"--dir={spool_folder}")
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode:
        raise StopError(result.stderr.strip().removeprefix("edgewater: "))
    return [session["epoch"] for spool in json.loads(result.stdout)["spools"] for session in spool["epochs"]]


def _get_host_device(directory: Path) -> str:
    return sanitize_device_name(get_stable_hostname(directory))


def _find_used_name(directory: Path) -> str:
    """Return the name under which an earlier release, which recorded none, ran functions here, or ""."""
    spools = {path.parent.name: path.parent for path in sorted(directory.glob("agent/*/spool.sqlite"))}
    host_device = _get_host_device(directory)
    if host_device in spools:
        return host_device
    return max(spools, key=lambda name: _find_last_start_s(spools[name]), default="")


def _find_last_start_s(spool_folder: Path) -> int:
    """Return when the spool's agent last started. The files' times would not survive a restore."""
    try:
        return max(map(epoch_created_s, _list_spool_epochs(spool_folder)), default=0)
    except StopError:
        return 0  # The agent reports a damaged spool when it opens it.
