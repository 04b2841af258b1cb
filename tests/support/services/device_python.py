"""The system's Python, on which a device runs the agent, and the agent's two libraries for it."""

import hashlib
import os
import subprocess
import sys
from pathlib import Path

from edgewater_server.brokers.kafka.jars import cache_dir
from tests.support.processes import ROOT
from tests.support.services.old_clients import fetch_once

DEVICE_PYTHON = "/usr/bin/python3"
"""It may be older than the Python that we develop with."""
_LOCK = ROOT / "requirements" / "agent.txt"


def fetch_device_libraries() -> Path:
    """Return a folder for the PYTHONPATH of DEVICE_PYTHON. Raise OSError if the download fails."""
    digest = hashlib.sha256(_LOCK.read_bytes() + os.fsencode(os.path.realpath(DEVICE_PYTHON))).hexdigest()
    pip = [sys.executable, "-m", "pip", "--python", DEVICE_PYTHON, "install", "--quiet", "--require-hashes"]
    target = cache_dir() / f"device-libraries-{digest[:12]}"
    return fetch_once(target, lambda output_dir: [*pip, "--target", output_dir, "--requirement", _LOCK])


def missing_device_python() -> str:
    """Return why that Python or its libraries are unavailable, or an empty string if they are there."""
    if not Path(DEVICE_PYTHON).exists():
        return f"{DEVICE_PYTHON} is missing (apt-get install python3)"
    try:
        fetch_device_libraries()
    except (OSError, subprocess.TimeoutExpired) as error:
        return f"the agent's libraries could not be fetched from PyPI (connect to it and run it again): {error}"
    return ""
