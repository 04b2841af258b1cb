"""Install packages into the environment of this Python, which need have nothing but pip.

    python -m tools.install requirements/demo.txt    exactly the packages of a lock file
    python -m tools.install --versions lowest        the project and the tools of `make test`, without a lock

uv does the work, because it downloads and unpacks in parallel. It gets pip's indexes, certificates and proxy.
Where uv cannot be installed or cannot reach the index, pip installs the lock file.
"""

import argparse
import importlib.util
import subprocess
import sys
from pathlib import Path

from edgewater.system.pip_settings import build_uv_environment, list_uv_options, parse_pip_settings

_PIP = (sys.executable, "-m", "pip")
_UV_LOCK = Path(__file__).resolve().parents[1] / "requirements" / "uv.txt"
_LOCKED = ("--no-deps", "--require-hashes", "--requirement")
"""A lock file is complete. With dependencies, pip would look beyond it for newer packages that have extras."""
_RESOLUTIONS = {"newest": "highest", "lowest": "lowest-direct"}


def install_with_uv(*arguments: str) -> None:
    """Run `uv pip install` with pip's settings. Raise CalledProcessError if it fails."""
    if importlib.util.find_spec("uv") is None:
        subprocess.run([*_PIP, "install", "--quiet", "--only-binary=:all:", *_LOCKED, str(_UV_LOCK)], check=True)

    listing = subprocess.check_output([*_PIP, "config", "list"], encoding="utf-8")
    settings = parse_pip_settings(listing, "install")

    command = [sys.executable, "-m", "uv", "pip", "install", "--no-config", f"--python={sys.executable}"]
    subprocess.run([*command, *list_uv_options(settings), *arguments], env=build_uv_environment(settings), check=True)


def install_lock(lock: str) -> None:
    """Install the packages of a lock file, and verify their hashes."""
    print(f"installing {lock}", flush=True)
    try:
        install_with_uv(*_LOCKED, lock)
    except subprocess.CalledProcessError:
        print("uv has failed; installing with pip, which takes longer", flush=True)
        subprocess.run([*_PIP, "install", "--no-compile", *_LOCKED, lock], check=True)


def install_versions(versions: str) -> None:
    """Install the newest or the lowest versions that pyproject.toml allows."""
    # The project comes last, so that no tool of the tests can move one of its dependencies.
    install_with_uv("--group=test")
    install_with_uv("--upgrade", f"--resolution={_RESOLUTIONS[versions]}", "--editable=.[all,chat,postgres,telemetry]")


def main() -> int:
    """Install what the command line names, and return the installer's exit status."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    choice = parser.add_mutually_exclusive_group(required=True)
    choice.add_argument("lock", nargs="?")
    choice.add_argument("--versions", choices=_RESOLUTIONS)
    options = parser.parse_args()

    try:
        if options.versions:
            install_versions(options.versions)
        else:
            install_lock(options.lock)
    except subprocess.CalledProcessError as error:
        return error.returncode  # The installer has printed the reason.
    return 0


if __name__ == "__main__":
    sys.exit(main())
