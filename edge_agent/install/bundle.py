"""`edgewater agent bundle`: one file that installs the agent on devices without a network, made where there is one.

The file is a zip that Python runs (PEP 441): wheels for one kind of machine and some versions of Python, their
checksums, and `open_bundle.py`. For machines like this one the libraries are those that run here, for others pip
chooses them, from the index that it is set up for.

**Delivery**: the file gets its name when it is whole. **Bounds**: wheels only: nothing is compiled on the device.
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

from . import open_bundle
from .program_files import PARTS, THIS_PYTHON, Program, write_wheel

__all__ = ["PLATFORMS", "PYTHONS", "make_bundle"]

PLATFORMS = {
    "aarch64": ("aarch64", ("manylinux2014_aarch64", "manylinux_2_28_aarch64", "linux_aarch64")),
    "armv7": ("armv7l", ("linux_armv7l", "manylinux2014_armv7l", "manylinux_2_31_armv7l")),
    "x86_64": ("x86_64", ("manylinux2014_x86_64", "manylinux_2_28_x86_64", "linux_x86_64")),
}
"""What people say -> (what the machine says of itself, the tags of its wheels)."""
PYTHONS = ("3.11", "3.13")
"""Those of Debian 12 and 13, and of Raspberry Pi OS made from them."""
_PIP_TIMEOUT_S = 600.0


def _download(wheel: Path, tags: tuple[str, ...], python: str, folder: Path, platform: str) -> None:
    command = [
        sys.executable,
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
        str(wheel),
    ]
    done = subprocess.run(command, capture_output=True, text=True, timeout=_PIP_TIMEOUT_S, check=False)
    if done.returncode != 0:
        said = done.stderr.strip()[-600:]
        hint = "look at what pip says"
        if "No module named pip" in said:
            hint = "install pip here"
        elif "No matching distribution" in said:
            hint = "pip's index has no such wheel; name one that has, as PIP_EXTRA_INDEX_URL or PIP_FIND_LINKS"
            if platform == "armv7":
                hint += " (piwheels.org builds them for 32-bit Raspberry Pi OS)"
        raise StopError(f"no bundle for {platform} with Python {python}: {said}\n{hint}")


def make_bundle(program: Program, platform: str, pythons: tuple[str, ...], out: Path) -> Path:
    """Write the bundle to `out` (a folder: with a name that says what it is). StopError: a wheel is missing."""
    machine, tags = PLATFORMS[platform]
    for python in pythons:
        if not python.replace(".", "", 1).isdecimal() or "." not in python:
            raise SettingsError(f"--python {python} is no version; write 3.11, or several separated by commas")
    if out.is_dir():
        out /= f"edgewater-{program.version}-{platform}.pyz"
    with tempfile.TemporaryDirectory(prefix="edgewater-bundle-") as name:
        own = write_wheel(program, "edgewater", Path(name))
        contents: dict[str, dict[str, str]] = {}
        wheels: dict[str, bytes] = {}
        for python in pythons:
            folder = Path(name) / python
            folder.mkdir()
            if (machine, python) == (open_bundle.machine(), THIS_PYTHON):
                for part in PARTS:
                    write_wheel(program, part, folder)
            else:
                _download(own, tags, python, folder, platform)
            found = {path.name: path.read_bytes() for path in sorted(folder.glob("*.whl"))}
            contents[python] = {wheel: hashlib.sha256(data).hexdigest() for wheel, data in found.items()}
            # By content: another Python may have another wheel of the same name.
            wheels |= {contents[python][wheel]: data for wheel, data in found.items()}
    temporary = out.with_name(f".{out.name}.new")
    with temporary.open("wb") as file:
        file.write(b"#!/usr/bin/env python3\n")
        with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as bundle:
            bundle.writestr("__main__.py", Path(open_bundle.__file__).read_text("utf-8"))
            about = {"version": program.version, "machine": machine, "pythons": contents}
            bundle.writestr(open_bundle.CONTENTS, json.dumps(about, indent=1))
            for digest, data in wheels.items():
                bundle.writestr(zipfile.ZipInfo(f"wheels/{digest}"), data)
        file.flush()
        os.fsync(file.fileno())
    temporary.chmod(0o755)
    temporary.replace(out)
    return out
