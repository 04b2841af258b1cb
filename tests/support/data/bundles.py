"""Build bundles of the current code that work, or that have one fault, and a function whose rows can be counted."""

import sys
from pathlib import Path

from edge_agent.install.bundle import build_bundle
from edge_agent.install.open_bundle import machine_architecture
from edge_agent.install.program_files import THIS_PYTHON
from edge_agent.install.upgrade import open_upgrade_source
from tests.support.services.released import wheel_of

_HANG = '__import__("time").sleep(1e6)'
FAULTS = {
    "crashes": ("def rotate_client_id(", "def missing_method("),
    "hangs": (
        "self._status.write(state)",
        f"self._status.write(state); self.sender.status.session_answered and {_HANG}",
    ),
    "cannot connect": ("url,\n            client_id=", '"mqtt://127.0.0.1:9", client_id='),
    "breaks a function": ("EXIT_OK = 0", 'EXIT_OK = 0\n__import__("os").environ["BREAKS_THE_COUNTER"] = "1"'),
    "has a new spool format": ("EXIT_OK = 0", "EXIT_OK = 0\nimport edge_agent.spool_file as f; f.VERSION += 1"),
}
"""Changes to `edge_agent/agent.py` or its connection factory."""

_COUNTER = """
import importlib.metadata, itertools, os, time
from edgewater import every

version = importlib.metadata.version("edgewater")
name, numbers = f"start_{{time.time_ns()}}_{{version}}_{{os.geteuid()}}", itertools.count()

@every(0.2)
def counter():
    if "BREAKS_THE_COUNTER" in os.environ:
        raise RuntimeError("this does not work with the new version")
    number = next(numbers)
    with open("{ledger}", "a") as ledger:
        print(name, number, file=ledger)
    return {{name: number}}
"""


def bundle_of(version: str, folder: Path, fault: str = "", python: str = THIS_PYTHON) -> Path:
    """Write `folder`/VERSION.pyz for this machine and that Python version. `fault` is a key of FAULTS."""
    wheel = wheel_of(version, folder, FAULTS[fault] if fault else None)
    with open_upgrade_source(str(wheel), Path(sys.prefix)) as program:
        return build_bundle(program, machine_architecture(), (python,), folder / f"{version}.pyz")


def fragile_counter(ledger: str | Path) -> str:
    """Return a function file that counts from 0 as `start_TIME_VERSION_USER`, and notes each row in `ledger`."""
    return _COUNTER.format(ledger=ledger)
