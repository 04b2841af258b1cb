"""Copy the files of Edgewater and its dependencies into a new virtual environment or a wheel.

The files come from the running installation or from an unpacked folder, and `importlib.metadata` lists them. In a
developer's editable installation, whose metadata lists no modules, the source packages are copied instead. A device
thus needs neither pip nor python3-venv, which Debian and Raspberry Pi OS Lite lack.

Guarantees: a version is built next to the others and renamed into place once it is complete and synced. A folder named
after a version is therefore always complete.

Limits: only the three DISTRIBUTIONS are copied, and symbolic links are not preserved. An installed version lacks the
server's packages, so a wheel that is made from it declares no extras.
"""

from __future__ import annotations

import base64
import hashlib
import os
import re
import shlex
import shutil
import subprocess
import sys
import zipfile
from collections.abc import Iterable, Iterator
from importlib import metadata
from pathlib import Path

from edgewater.errors import StopError
from edgewater.server_packages import SERVER_PACKAGES
from edgewater.system.files.durable_folders import make_folder, sync_folder

DISTRIBUTIONS = ("edgewater", "msgspec", "paho-mqtt")
"""The distributions that a device needs."""
THIS_PYTHON = "{}.{}".format(*sys.version_info)
_SOURCE_PACKAGES = ("edgewater", "edge_agent", *SERVER_PACKAGES)
_EXCLUDED_NAMES = ("__pycache__", "direct_url.json", "INSTALLER", "REQUESTED")
_COMPILED_PACKAGES = ("edge_agent", "edgewater", "msgspec", "paho")
"""The packages that a device runs."""
_RUNS_WITHOUT_SERVER = "edgewater/server_packages.py"
"""A version without this file expects all of its packages, and is installed whole."""
_EXTRA_FIELD = re.compile(rb"^(?:Provides-Extra:|Requires-Dist:.*\bextra ==).*\n", re.MULTILINE)
_EXTENSION = re.compile(r"(?P<module>.+)\.cpython-3(?P<minor>\d+)-[^/]+\.so")


class ProgramFiles:
    """The files of one version of Edgewater and its dependencies."""

    def __init__(self, distributions: Iterable[metadata.Distribution]) -> None:
        """Raise StopError if one of DISTRIBUTIONS is missing."""
        self._distributions = {
            distribution.metadata["Name"].lower().replace("_", "-"): distribution for distribution in distributions
        }
        missing = [name for name in DISTRIBUTIONS if name not in self._distributions]
        if missing:
            raise StopError(f"the program is incomplete: {', '.join(missing)} missing; get a new copy")
        self.version = self._distributions["edgewater"].version
        self.msgspec_version = self._distributions["msgspec"].version

    def files(self, name: str) -> Iterator[tuple[str, Path]]:
        """Yield each file of the distribution `name` as its path below site-packages and its current location."""
        distribution = self._distributions[name]
        entries = []
        for file in distribution.files or ():
            path = Path(str(distribution.locate_file(file)))
            if not file.parts[0].startswith("..") and not set(file.parts) & set(_EXCLUDED_NAMES) and path.is_file():
                entries.append((str(file), path))
        if name == "edgewater" and not any(file.startswith("edge_agent/") for file, _ in entries):
            entries = [(file, path) for file, path in entries if ".dist-info/" in file]
            entries += _source_tree_files()
        yield from (dict(entries) | _find_spare_extensions(entries)).items()


def _find_spare_extensions(entries: Iterable[tuple[str, Path]]) -> dict[str, Path]:
    """Return the compiled modules for all Python versions. No RECORD lists those that `unpack_bundle` has added."""
    extensions = {}
    for name, path in entries:
        if match := _EXTENSION.fullmatch(path.name):
            for spare in sorted(path.parent.glob(f"{match['module']}.cpython-3*.so")):
                extensions[str(Path(name).with_name(spare.name))] = spare
    return extensions


def _source_tree_files() -> Iterator[tuple[str, Path]]:
    folder = Path(__file__).resolve().parents[2]
    for package in _SOURCE_PACKAGES:
        for path in sorted((folder / package).rglob("*")):
            if path.is_file() and "__pycache__" not in path.parts:
                yield str(path.relative_to(folder)), path


def _is_server_file(name: str) -> bool:
    return name.partition("/")[0] in SERVER_PACKAGES


def _device_files(program: ProgramFiles) -> dict[str, Path]:
    files = {name: path for distribution in DISTRIBUTIONS for name, path in program.files(distribution)}
    if _RUNS_WITHOUT_SERVER not in files:
        return files
    return {name: path for name, path in files.items() if not _is_server_file(name)}


def running_program() -> ProgramFiles:
    """Return the files of the installation that runs this command."""
    try:
        return ProgramFiles(metadata.distribution(name) for name in DISTRIBUTIONS)
    except metadata.PackageNotFoundError as error:
        raise StopError(
            f"{error.name} is not installed as a package; install edgewater with pip, or use a bundle"
        ) from None


def unpacked_program(folder: Path) -> ProgramFiles:
    """Return the files in `folder`, which is laid out like site-packages."""
    return ProgramFiles(metadata.distributions(path=[str(folder)]))


def python_version(python: Path) -> str:
    """Return an interpreter's version, such as "3.11". Raise StopError if it cannot be run."""
    try:
        result = subprocess.run(
            [python, "-I", "-c", "import sys; print('%d.%d' % sys.version_info[:2])"],
            capture_output=True,
            text=True,
            timeout=60,
            check=True,
        )
    except (OSError, subprocess.SubprocessError) as error:
        raise StopError(f"{python} cannot be run ({error}); install python3, or name one with --python") from None
    return result.stdout.strip()


def install_version(program: ProgramFiles, folder: Path, python: Path) -> Path:
    """Create `folder`/VERSION, a virtual environment of `python` with the program in it, and return its path.

    An existing copy of that version is replaced. Raise StopError if the program's compiled libraries are for another
    Python version.
    """
    version = python_version(python)
    if version != THIS_PYTHON:
        raise StopError(
            f"{python} is Python {version}, and the program here is for {THIS_PYTHON}; "
            f"run this command with {python}, or name another with --python"
        )
    make_folder(folder)
    new = folder / ".new"
    old = folder / f".old-{program.version}"
    final = folder / program.version
    if not final.exists() and old.exists():
        old.rename(final)
    for leftover in (new, old):
        shutil.rmtree(leftover, ignore_errors=True)
    packages = new / "lib" / f"python{version}" / "site-packages"
    packages.mkdir(parents=True)
    (new / "bin").mkdir()
    # This file and the link to the interpreter make a virtual environment (PEP 405). System packages stay visible,
    # because on Debian functions get their sensor libraries with commands like `apt-get install python3-gpiozero`. The
    # environment's own packages take precedence.
    (new / "pyvenv.cfg").write_text(f"home = {python.parent}\ninclude-system-site-packages = true\n")
    (new / "bin" / "python3").symlink_to(python)
    for name, path in _device_files(program).items():
        (packages / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(path, packages / name)
    _link_other_pythons(new, packages, python)
    _compile_bytecode(python, packages)
    for path in new.rglob("*"):
        if not path.is_symlink():
            path.chmod(0o755 if path.is_dir() else 0o644)
    new.chmod(0o755)
    os.sync()
    if final.exists():
        # If power is cut between the two renames, `launch.py prepare` restores the old copy.
        final.rename(old)
    new.rename(final)
    sync_folder(folder)
    shutil.rmtree(old, ignore_errors=True)
    return final


def _link_other_pythons(environment: Path, packages: Path, python: Path) -> None:
    """Prepare the choices that `launch.find_python` has after a system upgrade."""
    own_name = packages.parent.name
    (environment / "bin" / own_name).symlink_to(python.resolve())

    for path in packages.rglob("*.so"):
        if match := _EXTENSION.fullmatch(path.name):
            library = environment / "lib" / f"python3.{match['minor']}"
            if not library.exists():
                library.symlink_to(own_name)


def _compile_bytecode(python: Path, packages: Path) -> None:
    """Compile the packages now. The agent cannot write to them, so it would otherwise recompile at every start."""
    folders = [str(packages / name) for name in _COMPILED_PACKAGES]
    result = subprocess.run(
        [python, "-I", "-m", "compileall", "-q", "--invalidation-mode", "unchecked-hash", *folders],
        capture_output=True,
        text=True,
        check=False,
    )
    if result.returncode != 0:
        raise StopError(
            f"the program cannot be compiled: {(result.stdout + result.stderr).strip()[-1000:]}; reinstall it"
        )


def render_wrapper_script(python: Path, launcher: Path) -> str:
    """Return the text of the `edgewater` shell script. The launcher works even if `python` has been replaced."""
    command = shlex.join([str(python), "-I", "-S", str(launcher), "command", str(launcher.parent)])
    return f'#!/bin/sh\nexec {command} "$@"\n'


def write_wheel(program: ProgramFiles, distribution: str, folder: Path) -> Path:
    """Write one distribution as a wheel (PEP 427, with the RECORD of PEP 376) into `folder`, and return its path."""
    files = dict(program.files(distribution))
    (wheel_metadata,) = (name for name in files if name.endswith(".dist-info/WHEEL"))
    dist_info = wheel_metadata.removesuffix("/WHEEL")
    tags = [
        line.split()[1] for line in files[wheel_metadata].read_text("utf-8").splitlines() if line.startswith("Tag:")
    ]
    path = folder / f"{dist_info.removesuffix('.dist-info')}-{tags[0]}.whl"
    is_for_devices = distribution == "edgewater" and not any(map(_is_server_file, files))
    record = []
    with zipfile.ZipFile(path, "w") as wheel:

        def add(name: str, data: bytes) -> None:
            # A fixed timestamp makes the wheel reproducible.
            wheel.writestr(zipfile.ZipInfo(name, (1980, 1, 1, 0, 0, 0)), data, zipfile.ZIP_DEFLATED)

        for name, file in files.items():
            if name != f"{dist_info}/RECORD":
                data = file.read_bytes()
                if is_for_devices and name == f"{dist_info}/METADATA":
                    data = _EXTRA_FIELD.sub(b"", data)
                digest = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()
                record.append(f"{name},sha256={digest},{len(data)}\n")
                add(name, data)
        add(f"{dist_info}/RECORD", "".join([*record, f"{dist_info}/RECORD,,\n"]).encode())
    return path
