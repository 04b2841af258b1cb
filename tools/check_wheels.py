"""Check that the README's commands need no compiler, on each supported Python and platform.

    python -m tools.check_wheels          the versions among the classifiers of pyproject.toml
    python -m tools.check_wheels 3.16     another version, to see whether it can be added

A Python that is too old for the server is checked only for a device's libraries.

The result depends on the package index, so a weekly workflow and the release run this, and `.ci/run` does not.
"""

import argparse
import itertools
import os
import re
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

from edgewater.install_advice import SERVER_PYTHON
from tools.install import install_with_uv

_ROOT = Path(__file__).resolve().parents[1]
_PLATFORMS = ("x86_64-manylinux_2_28", "aarch64-manylinux_2_28", "aarch64-apple-darwin")
_LOCKS = [_ROOT / "requirements" / f"{name}.txt" for name in ("uv", "demo", "test")]
_DEVICE_INSTALLATIONS = {"pip install without extras": [f"--requirement={_ROOT / 'pyproject.toml'}"]}
_SERVER_INSTALLATIONS = {
    "make demo test": ["--no-deps", "--require-hashes", *(f"--requirement={lock}" for lock in _LOCKS)],
    "pip install": [f"--requirement={_ROOT / 'pyproject.toml'}", "--extra=all"],
}
_BUILT_FROM_SOURCE = "faust-streaming"
"""It has no wheel for Linux on ARM, but its C extensions are optional."""


def list_supported_pythons() -> list[str]:
    """Return the versions that the package's classifiers name, such as "3.11", from the oldest to the newest."""
    project = tomllib.loads((_ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    return re.findall(r"Python :: (3\.\d+)", "\n".join(project["classifiers"]))


def can_run_server(python: str) -> bool:
    return tuple(map(int, python.split("."))) >= SERVER_PYTHON


def _try_install(label: str, *arguments: str) -> bool:
    """Install into a temporary folder. uv prints the reason for a failure."""
    with tempfile.TemporaryDirectory() as folder:
        try:
            install_with_uv("--quiet", f"--target={folder}", f"--no-binary={_BUILT_FROM_SOURCE}", *arguments)
        except subprocess.CalledProcessError:
            print(f"FAILED  {label}", flush=True)
            return False

    print(f"ok      {label}", flush=True)
    return True


def main() -> int:
    """Print a line for each check, and return 1 if any has failed."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("pythons", nargs="*", default=list_supported_pythons())
    options = parser.parse_args()

    # The cache might hold a wheel that a compiler has built.
    os.environ["CC"] = os.environ["CXX"] = "/nonexistent/compiler"
    build = ["--no-cache", "--no-deps", f"--constraint={_LOCKS[-1]}", _BUILT_FROM_SOURCE]
    results = [_try_install(f"{_BUILT_FROM_SOURCE} builds without a compiler", *build)]

    for python, platform in itertools.product(options.pythons, _PLATFORMS):
        target = ["--dry-run", "--only-binary=:all:", f"--python-version={python}", f"--python-platform={platform}"]
        installations = _SERVER_INSTALLATIONS if can_run_server(python) else _DEVICE_INSTALLATIONS
        for name, requirements in installations.items():
            results.append(_try_install(f"Python {python} on {platform}: {name}", *target, *requirements))
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
