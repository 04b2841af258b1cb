"""Unpack and run a bundle, the single-file installer for devices without network access.

This file is also the bundle's `__main__.py`, so it imports only the standard library.

    python3 edgewater-0.11.0-aarch64.pyz install --device pump-7 --mqtt mqtts://broker.example

Guarantees: nothing is run if a wheel's checksum is wrong. The wheels are unpacked into a temporary folder, which is
removed afterwards.
"""

from __future__ import annotations

import hashlib
import json
import os
import struct
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

MANIFEST_NAME = "bundle.json"
"""The bundle's manifest lists its version, its machine and, for each Python version, the wheels and their SHA-256."""
_MACHINES_32_BIT = {"aarch64": "armv7l", "armv8l": "armv7l", "x86_64": "i686"}
_PLATFORM_BY_MACHINE = {"aarch64": "aarch64", "armv7l": "armv7", "x86_64": "x86_64"}


class BundleError(Exception):
    """The bundle is damaged or was built for another platform. The message says what to do."""


def machine_architecture() -> str:
    """Return the architecture of this Python, such as aarch64, armv7l or x86_64.

    A 32-bit system may run on a 64-bit kernel, so `uname` alone is not enough.
    """
    kernel_machine = os.uname().machine
    return _MACHINES_32_BIT.get(kernel_machine, kernel_machine) if struct.calcsize("P") == 4 else kernel_machine


def _suggest_bundle(python: str) -> str:
    platform = _PLATFORM_BY_MACHINE.get(machine_architecture())
    if platform is None:
        return "there are no bundles for this processor, so install Edgewater's wheel with pip"
    return f"make one with `edgewater agent bundle --platform {platform} --python {python}`"


def unpack_wheel(wheel: Path, folder: Path) -> None:
    """Install a wheel into `folder` (PEP 427). Raise BundleError if it contains more than modules."""
    with zipfile.ZipFile(wheel) as file:
        if any(".data/" in name for name in file.namelist()):
            raise BundleError(f"{wheel.name} contains more than modules; install it with pip")
        file.extractall(folder)


def _select_spare_wheels(pythons: dict[str, dict[str, str]], python: str) -> dict[str, str]:
    """Return the builds of the same releases for newer Pythons, with which the agent outlasts a system upgrade."""
    own_wheels = pythons[python]
    releases = [name.split("-")[:2] for name in own_wheels]

    spare_wheels = {}
    for version, wheels in pythons.items():
        if int(version.partition(".")[2]) <= int(python.partition(".")[2]):
            continue
        for name in sorted(wheels.keys() - own_wheels.keys()):
            if name.split("-")[:2] in releases:
                spare_wheels[name] = wheels[name]
    return spare_wheels


def unpack_bundle(bundle: Path, folder: Path, python: str) -> None:
    """Unpack the packages for a Python version such as "3.11" into `folder`, laid out like site-packages."""
    try:
        with zipfile.ZipFile(bundle) as file:
            contents = json.loads(file.read(MANIFEST_NAME))
            if contents["machine"] != machine_architecture():
                raise BundleError(
                    f"{bundle.name} is for {contents['machine']}, and this is {machine_architecture()}; "
                    + _suggest_bundle(python)
                )
            wheels = contents["pythons"].get(python)
            if wheels is None:
                raise BundleError(
                    f"{bundle.name} is for Python {', '.join(contents['pythons'])}, and this is {python}; "
                    + _suggest_bundle(python)
                )
            # The wheels for this Python come last, so only the compiled modules of the spare ones remain.
            for name, digest in (_select_spare_wheels(contents["pythons"], python) | wheels).items():
                data = file.read(f"wheels/{digest}")
                if hashlib.sha256(data).hexdigest() != digest:
                    raise BundleError(f"{bundle.name} is damaged: {name} has the wrong checksum; copy it again")
                wheel = folder / Path(name).name
                wheel.write_bytes(data)
                unpack_wheel(wheel, folder)
                wheel.unlink()
    except (zipfile.BadZipFile, KeyError, ValueError) as error:
        raise BundleError(f"{bundle.name} is not a bundle, or is damaged ({error}); copy it again") from None


def main() -> int:
    """Run `edgewater agent ...` from the bundle that contains this file, and return its exit status."""
    bundle = Path(sys.argv[0]).resolve()
    with tempfile.TemporaryDirectory(prefix="edgewater-") as name:
        try:
            unpack_bundle(bundle, Path(name), "{}.{}".format(*sys.version_info))
        except BundleError as error:
            print(f"edgewater: {error}", file=sys.stderr)
            return 1
        # Without -P, modules in the working directory would take the place of the bundle's, and run as root.
        command = [sys.executable, "-P", "-m", "edgewater.cli.main", "agent", *(sys.argv[1:] or ["--help"])]
        return subprocess.run(command, env={**os.environ, "PYTHONPATH": name}, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
