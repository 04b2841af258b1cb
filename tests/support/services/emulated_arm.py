"""Run Debian's Python for ARM under qemu-user-static, without changing the machine's binfmt_misc.

    python = emulated_python(ARMV7)         # a script that behaves like the device's /usr/bin/python3
    folder = cross_built_msgspec(ARMV7)     # for PIP_FIND_LINKS

The root file systems and the wheel are cached, so only the first run needs Debian's mirror and a compiler.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path

from edgewater_server.brokers.kafka.jars import cache_dir

_ARMV7_TRIPLET = "arm-linux-gnueabihf"
_PACKAGE_BY_PROGRAM = {
    "mmdebstrap": "mmdebstrap",
    "qemu-arm-static": "qemu-user-static",
    f"{_ARMV7_TRIPLET}-gcc": f"gcc-{_ARMV7_TRIPLET} libc6-dev-armhf-cross",
}
# Python derives sys.executable from argv[0]. With -0, child processes therefore also start through this script.
_WRAPPER = """\
#!/bin/sh
root="$(dirname "$(readlink -f "$0")")/../.."
exec {qemu} -cpu {cpu} -L "$root" -0 "$0" "$root/usr/bin/python{python}" "$@"
"""


@dataclass(frozen=True)
class Board:
    """A processor with a release of Debian. `platform` is the value for `agent bundle --platform`."""

    platform: str
    architecture: str
    qemu: str
    cpu: str
    suite: str
    python: str


AARCH64 = Board("aarch64", "arm64", "qemu-aarch64-static", "cortex-a72", "trixie", "3.13")
"""A Raspberry Pi 4. The default processor of QEMU has pointer authentication, which is very slow to emulate."""
ARMV7 = Board("armv7", "armhf", "qemu-arm-static", "cortex-a7", "bookworm", "3.11")
"""A Raspberry Pi 2. Debian 12 is the last release in which this platform's time_t has 32 bits."""


def missing_emulation() -> str:
    """Return what is missing and how to install it, or an empty string."""
    packages = " ".join(package for program, package in _PACKAGE_BY_PROGRAM.items() if not shutil.which(program))
    return f"programs are missing (apt-get install {packages})" if packages else ""


def _run(*command: str | Path, **variables: str) -> None:
    result = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, check=False)
    assert result.returncode == 0, f"{command[0]} failed:\n{result.stdout[-2000:]}{result.stderr[-2000:]}"


def _cached_folder(name: str, fill: Callable[[Path], None]) -> Path:
    """Return a folder in the cache. It is renamed into place, so an interrupted run leaves no partial one."""
    folder = cache_dir() / "arm" / name
    if not folder.is_dir():
        folder.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=folder.parent) as work:
            fill(Path(work, name))
            Path(work, name).rename(folder)
    return folder


def _root_folder(board: Board) -> Path:
    def extract(root: Path) -> None:
        packages = "python3,libpython3-dev" if board == ARMV7 else "python3"
        _run(
            "mmdebstrap",
            "--mode=chrootless",
            "--variant=extract",
            f"--arch={board.architecture}",
            f"--include={packages}",
            board.suite,
            root,
        )
        if not (root / "lib").exists():
            (root / "lib").symlink_to("usr/lib")  # Debian 13 leaves this link to a package that is not extracted.
        wrapper = root / "usr" / "bin" / "python3"
        wrapper.unlink()
        wrapper.write_text(_WRAPPER.format(qemu=shutil.which(board.qemu), cpu=board.cpu, python=board.python))
        wrapper.chmod(0o755)

    return _cached_folder(f"{board.suite}-{board.architecture}", extract)


def emulated_python(board: Board) -> Path:
    """Return the script that runs the board's Python, which has no pip and no other packages."""
    return _root_folder(board) / "usr" / "bin" / "python3"


def cross_built_msgspec(board: Board) -> Path:
    """Return a folder with an armv7 wheel of the installed version of msgspec, because PyPI has only its source."""
    root, version = _root_folder(board), metadata.version("msgspec")
    tag = board.python.replace(".", "")

    def build(folder: Path) -> None:
        _run(
            sys.executable,
            "-m",
            "pip",
            "wheel",
            "--no-cache-dir",
            "--no-deps",
            "--no-binary=msgspec",
            "--wheel-dir",
            folder,
            f"msgspec=={version}",
            CC=f"{_ARMV7_TRIPLET}-gcc",
            CFLAGS=f"-O2 -DNDEBUG -fwrapv -I{root}/usr/include/python{board.python} -idirafter {root}/usr/include",
            # The board's libraries must be found before this machine's, which setuptools adds.
            LDSHARED=f"{_ARMV7_TRIPLET}-gcc -shared -L/usr/{_ARMV7_TRIPLET}/lib",
            SETUPTOOLS_EXT_SUFFIX=f".cpython-{tag}-{_ARMV7_TRIPLET}.so",
        )
        (wheel,) = folder.glob("*.whl")
        wheel.rename(folder / f"msgspec-{version}-cp{tag}-cp{tag}-linux_armv7l.whl")

    return _cached_folder(f"msgspec-{version}-cp{tag}", build)
