"""Build a bundle (`edgewater agent bundle`): one file that installs the agent on devices without network access.

The bundle is an executable zip archive (PEP 441). It holds the wheels for one platform and several Python versions,
their checksums, and `open_bundle.py`. For this machine's platform and Python version, the wheels are built from the
installed packages. For others, pip downloads them from its configured index.

Guarantees: the bundle is renamed into place only when it is complete.

Limits: only wheels are supported, because nothing is built on the device.
"""

from __future__ import annotations

import hashlib
import json
import os
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

from edgewater.errors import SettingsError, StopError
from edgewater.system.files.atomic_files import Sync, open_replacement

from . import open_bundle
from .program_files import DISTRIBUTIONS, THIS_PYTHON, ProgramFiles, write_wheel

PLATFORMS = {
    "aarch64": ("aarch64", ("manylinux2014_aarch64", "manylinux_2_28_aarch64", "linux_aarch64")),
    "armv7": ("armv7l", ("linux_armv7l", "manylinux2014_armv7l", "manylinux_2_31_armv7l")),
    "x86_64": ("x86_64", ("manylinux2014_x86_64", "manylinux_2_28_x86_64", "linux_x86_64")),
}
"""Maps each `--platform` value to the machine name that `uname` reports and to its wheel tags."""
_PIP_TIMEOUT_S = 600.0
_ARMV7_HINT = """\
PyPI has no msgspec wheel for armv7. Build it once, on a device with Python {python} and a network:
    sudo apt-get install gcc python3-dev python3-pip && pip wheel msgspec -w wheels
Copy that folder here, and name only the Python version of your devices:
    PIP_FIND_LINKS=wheels edgewater agent bundle --platform armv7 --python {python}
For Raspberry Pi OS, you can try PIP_EXTRA_INDEX_URL=https://www.piwheels.org/simple instead."""


def _download_wheels(wheel: Path, python: str, folder: Path, platform: str, preferred: list[str]) -> None:
    """Download the dependencies of `wheel`, in the `preferred` versions if pip finds those."""
    _, tags = PLATFORMS[platform]
    command = [
        sys.executable,
        "-P",
        "-m",
        "pip",
        "download",
        "--quiet",
        "--only-binary=:all:",
        "--python-version",
        python,
        "--implementation",
        "cp",
        *(f"--platform={tag}" for tag in tags),
        "--dest",
        str(folder),
        *preferred,
        str(wheel),
    ]
    result = subprocess.run(command, capture_output=True, text=True, timeout=_PIP_TIMEOUT_S, check=False)
    if result.returncode != 0 and preferred:
        _download_wheels(wheel, python, folder, platform, [])
    elif result.returncode != 0:
        stderr = result.stderr.strip()[-600:]
        hint = "see pip's output above"
        if "No module named pip" in stderr:
            hint = "install pip here"
        elif "No matching distribution found for msgspec" in stderr and platform == "armv7":
            hint = _ARMV7_HINT.format(python=python)
        elif "No matching distribution" in stderr:
            hint = "pip's index has no such wheel; add an index that has it with PIP_EXTRA_INDEX_URL or PIP_FIND_LINKS"
        raise StopError(f"no bundle for {platform} with Python {python}: {stderr}\n{hint}")


def build_bundle(program: ProgramFiles, platform: str, pythons: tuple[str, ...], out: Path) -> Path:
    """Write the bundle to `out` and return its path. Raise StopError if a wheel is unavailable.

    If `out` is a folder, the file is named after the version and platform.
    """
    machine, _ = PLATFORMS[platform]
    for python in pythons:
        if not python.replace(".", "", 1).isdecimal() or "." not in python:
            raise SettingsError(f"--python {python} is not a version; write 3.11, or several separated by commas")
    if out.is_dir():
        out /= f"edgewater-{program.version}-{platform}.pyz"

    # An installed agent can switch to a newer Python only if both have the same release of msgspec.
    has_local_wheels = machine == open_bundle.machine_architecture() and THIS_PYTHON in pythons
    preferred = [f"msgspec=={program.msgspec_version}"] if has_local_wheels else []

    with tempfile.TemporaryDirectory(prefix="edgewater-bundle-") as temporary_folder:
        edgewater_wheel = write_wheel(program, "edgewater", Path(temporary_folder))
        contents: dict[str, dict[str, str]] = {}
        wheels: dict[str, bytes] = {}
        for python in pythons:
            folder = Path(temporary_folder) / python
            folder.mkdir()
            if (machine, python) == (open_bundle.machine_architecture(), THIS_PYTHON):
                for distribution in DISTRIBUTIONS:
                    write_wheel(program, distribution, folder)
            else:
                _download_wheels(edgewater_wheel, python, folder, platform, preferred)
            wheel_data = {path.name: path.read_bytes() for path in sorted(folder.glob("*.whl"))}
            contents[python] = {wheel: hashlib.sha256(data).hexdigest() for wheel, data in wheel_data.items()}
            # Wheels are keyed by digest, because two Python versions may have different wheels with the same name.
            wheels |= {contents[python][wheel]: data for wheel, data in wheel_data.items()}
    with open_replacement(out, Sync.FILE, temporary=out.with_name(f".{out.name}.new")) as file:
        file.write(b"#!/usr/bin/env python3\n")
        with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as bundle:
            bundle.writestr("__main__.py", Path(open_bundle.__file__).read_text("utf-8"))
            manifest = {"version": program.version, "machine": machine, "pythons": contents}
            bundle.writestr(open_bundle.MANIFEST_NAME, json.dumps(manifest, indent=1))
            for digest, data in wheels.items():
                bundle.writestr(zipfile.ZipInfo(f"wheels/{digest}"), data)
        os.fchmod(file.fileno(), 0o755)
    return out
