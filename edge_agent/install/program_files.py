"""The program as files: those of the distributions that run now, or that lie unpacked in a folder, put into an
environment of their own or into a wheel.

A device needs neither pip nor the package python3-venv for it: Raspberry Pi OS Lite and Debian have neither. What is
installed is what runs the command, file by file (`importlib.metadata` knows which); in a developer's working copy,
whose distribution lists no modules, the packages themselves.

**Delivery**: a version is made beside the others and gets its name when it is complete and synced; so a folder with a
version's name is whole, whenever the making was cut off. **Bounds**: three distributions; without symbolic links.
"""

from __future__ import annotations

import base64
import hashlib
import os
import shutil
import subprocess
import sys
import zipfile
from collections.abc import Iterable, Iterator
from importlib import metadata
from pathlib import Path

from edgewater.errors import StopError
from edgewater.system.durable_folders import make_folder, sync_folder

__all__ = [
    "PARTS",
    "THIS_PYTHON",
    "Program",
    "place",
    "python_version",
    "running_program",
    "starter",
    "unpacked_program",
    "write_wheel",
]

PARTS = ("edgewater", "msgspec", "paho-mqtt")
"""The distributions of a device."""
THIS_PYTHON = "{}.{}".format(*sys.version_info)
_ROOMS = ("edgewater", "edge_agent", "stream_jobs", "lake", "edgewater_server")
_LEFT_OUT = ("__pycache__", "direct_url.json", "INSTALLER", "REQUESTED")
_COMPILED = ("edge_agent", "edgewater", "msgspec", "paho")
"""What a device runs; the command's other rooms are compiled by nobody there."""
# By its old name: the version in use may be from before the command went to edgewater.cli.
_STARTER = "#!/bin/sh\nexec '{python}' -m edge_agent.cli \"$@\"\n"


class Program:
    """Files of the program, as (name below site-packages, where it is now)."""

    def __init__(self, parts: Iterable[metadata.Distribution]) -> None:
        """`parts` are distributions; StopError when one of PARTS is missing."""
        self._parts = {part.metadata["Name"].lower().replace("_", "-"): part for part in parts}
        missing = [name for name in PARTS if name not in self._parts]
        if missing:
            raise StopError(f"the program is not whole: {', '.join(missing)} missing; get it anew")
        self.version = self._parts["edgewater"].version

    def files(self, name: str) -> Iterator[tuple[str, Path]]:
        """Of one part."""
        part = self._parts[name]
        found = []
        for file in part.files or ():
            path = Path(str(part.locate_file(file)))
            if not file.parts[0].startswith("..") and not set(file.parts) & set(_LEFT_OUT) and path.is_file():
                found.append((str(file), path))
        if name == "edgewater" and not any(file.startswith("edge_agent/") for file, _ in found):
            found = [(file, path) for file, path in found if ".dist-info/" in file]
            found += _working_copy()
        yield from found


def _working_copy() -> Iterator[tuple[str, Path]]:
    folder = Path(__file__).resolve().parents[2]
    for room in _ROOMS:
        for path in sorted((folder / room).rglob("*")):
            if path.is_file() and "__pycache__" not in path.parts:
                yield str(path.relative_to(folder)), path


def running_program() -> Program:
    """What runs this command."""
    try:
        return Program(metadata.distribution(name) for name in PARTS)
    except metadata.PackageNotFoundError as error:
        raise StopError(
            f"{error.name} is not installed as a package; install edgewater with pip, or use a bundle"
        ) from None


def unpacked_program(folder: Path) -> Program:
    """What lies in `folder` as in a site-packages."""
    return Program(metadata.distributions(path=[str(folder)]))


def python_version(python: Path) -> str:
    """`3.11` of an interpreter; StopError when it cannot be run."""
    try:
        done = subprocess.run(
            [python, "-I", "-c", "import sys; print('%d.%d' % sys.version_info[:2])"],
            capture_output=True,
            text=True,
            timeout=60,
            check=True,
        )
    except (OSError, subprocess.SubprocessError) as error:
        raise StopError(f"{python} cannot be run ({error}); install python3, or name one with --python") from None
    return done.stdout.strip()


def place(program: Program, folder: Path, python: Path) -> Path:
    """Make `folder`/VERSION, an environment of `python` with the program in it, in place of one that is there.

    StopError: the compiled libraries are for another Python.
    """
    version = python_version(python)
    if version != THIS_PYTHON:
        raise StopError(
            f"{python} is Python {version}, and the program here is for {THIS_PYTHON}; "
            f"run this command with {python}, or name another with --python"
        )
    make_folder(folder)
    new, old, final = folder / ".new", folder / f".old-{program.version}", folder / program.version
    if not final.exists() and old.exists():
        old.rename(final)
    for left in (new, old):
        shutil.rmtree(left, ignore_errors=True)
    packages = new / "lib" / f"python{version}" / "site-packages"
    packages.mkdir(parents=True)
    (new / "bin").mkdir()
    # PEP 405: this file and the link beside it are an environment. The system's packages are there for functions: on
    # Debian `apt-get install python3-gpiozero` is how a device gets its sensors' libraries. Ours come first.
    (new / "pyvenv.cfg").write_text(f"home = {python.parent}\ninclude-system-site-packages = true\n")
    (new / "bin" / "python3").symlink_to(python)
    for part in PARTS:
        for name, path in program.files(part):
            (packages / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(path, packages / name)
    _compile(python, packages)
    for path in new.rglob("*"):
        if not path.is_symlink():
            path.chmod(0o755 if path.is_dir() else 0o644)
    new.chmod(0o755)
    os.sync()
    if final.exists():
        # Power cut between these two: `launch.py prepare` puts the old one back.
        final.rename(old)
    new.rename(final)
    sync_folder(folder)
    shutil.rmtree(old, ignore_errors=True)
    return final


def _compile(python: Path, packages: Path) -> None:
    """The agent may not write there, and would compile itself anew at each start."""
    folders = [str(packages / name) for name in _COMPILED]
    done = subprocess.run(
        [python, "-I", "-m", "compileall", "-q", "--invalidation-mode", "unchecked-hash", *folders],
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode != 0:
        raise StopError(f"the program cannot be compiled: {(done.stdout + done.stderr).strip()[-1000:]}; get it anew")


def starter(python: Path) -> str:
    """The text of the command `edgewater`."""
    return _STARTER.format(python=python)


def write_wheel(program: Program, part: str, folder: Path) -> Path:
    """One part as a wheel in `folder`. Formats: PEP 427, and RECORD of PEP 376."""
    files = dict(program.files(part))
    (about,) = (name for name in files if name.endswith(".dist-info/WHEEL"))
    info = about.removesuffix("/WHEEL")
    tags = [line.split()[1] for line in files[about].read_text("utf-8").splitlines() if line.startswith("Tag:")]
    path = folder / f"{info.removesuffix('.dist-info')}-{tags[0]}.whl"
    record = []
    with zipfile.ZipFile(path, "w") as wheel:

        def add(name: str, data: bytes) -> None:
            # A fixed time: the same program gives the same file.
            wheel.writestr(zipfile.ZipInfo(name, (1980, 1, 1, 0, 0, 0)), data, zipfile.ZIP_DEFLATED)

        for name, file in files.items():
            if name != f"{info}/RECORD":
                data = file.read_bytes()
                digest = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()
                record.append(f"{name},sha256={digest},{len(data)}\n")
                add(name, data)
        add(f"{info}/RECORD", "".join([*record, f"{info}/RECORD,,\n"]).encode())
    return path
