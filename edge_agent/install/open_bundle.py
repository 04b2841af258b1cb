"""Opens a bundle: one file with the agent for devices without a network. It is the bundle's own `__main__.py` too,
so it imports the standard library only.

    python3 edgewater-0.2.0-aarch64.pyz install --device pump-7 --mqtt mqtts://broker.example

**Delivery**: what does not have its checksum is not run. **Bounds**: wheels are unpacked into a temporary folder, and
removed with it.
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

__all__ = ["CONTENTS", "BundleError", "machine", "main", "unpack", "unpack_wheel"]

CONTENTS = "bundle.json"
"""What a bundle holds: version, machine, and for each Python its wheels with their SHA-256."""


class BundleError(Exception):
    """The bundle is damaged, or for another machine; the message says what to do."""


def machine() -> str:
    """aarch64, armv7l, x86_64 ...: of the programs; below 32-bit ones there may be a 64-bit kernel."""
    found = os.uname().machine
    return "armv7l" if found == "aarch64" and struct.calcsize("P") == 4 else found


def unpack_wheel(wheel: Path, folder: Path) -> None:
    """As installers do it (PEP 427) for wheels that bring modules only. BundleError: it brings more."""
    with zipfile.ZipFile(wheel) as file:
        if any(".data/" in name for name in file.namelist()):
            raise BundleError(f"{wheel.name} brings more than modules; install it with pip")
        file.extractall(folder)


def unpack(bundle: Path, folder: Path, python: str) -> None:
    """The packages for `python` (3.11), as in a site-packages."""
    try:
        with zipfile.ZipFile(bundle) as file:
            contents = json.loads(file.read(CONTENTS))
            if contents["machine"] != machine():
                raise BundleError(
                    f"{bundle.name} is for {contents['machine']}, and this is {machine()}; "
                    f"make one with `edgewater agent bundle --platform {machine()}`"
                )
            wheels = contents["pythons"].get(python)
            if wheels is None:
                raise BundleError(
                    f"{bundle.name} is for Python {', '.join(contents['pythons'])}, and this is {python}; "
                    f"make one with `edgewater agent bundle --python {python}`"
                )
            for name, digest in wheels.items():
                data = file.read(f"wheels/{digest}")
                if hashlib.sha256(data).hexdigest() != digest:
                    raise BundleError(f"{bundle.name} is damaged: {name} has another checksum; copy it again")
                wheel = folder / Path(name).name
                wheel.write_bytes(data)
                unpack_wheel(wheel, folder)
                wheel.unlink()
    except (zipfile.BadZipFile, KeyError, ValueError) as error:
        raise BundleError(f"{bundle.name} is no bundle, or damaged ({error}); copy it again") from None


def main() -> int:
    """Run `edgewater agent ...` of the bundle that this is the start of."""
    bundle = Path(sys.argv[0]).resolve()
    with tempfile.TemporaryDirectory(prefix="edgewater-") as name:
        try:
            unpack(bundle, Path(name), "{}.{}".format(*sys.version_info))
        except BundleError as error:
            print(f"edgewater: {error}", file=sys.stderr)
            return 1
        command = [sys.executable, "-m", "edgewater.cli.main", "agent", *(sys.argv[1:] or ["--help"])]
        return subprocess.run(command, env={**os.environ, "PYTHONPATH": name}, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
