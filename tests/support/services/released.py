"""Run processes with the code of an earlier release, next to the current code.

old = released_program("7cdfd8e")               # skips the test if the git history lacks the commit
run_by(bridge, old)                             # the next start of this `Product` runs the release
run_by(bridge, None)                            # the next start runs the current code
"""

import os
import subprocess
import sys
import zipfile
from pathlib import Path

from edge_agent.install.program_files import running_program, write_wheel
from tests.support.processes import ROOT, Product, python_module
from tests.support.required import requires
from tests.support.services.released_wheels import unpacked_release
from tests.support.wait import until


def released_program(commit: str) -> Path:
    """Return the folder with the packages of that release. Tests share it, and must not change it."""
    requires("released-wheels")
    target = unpacked_release(commit)
    # Verify the import path. Otherwise a test of mixed versions could run the current code twice.
    command = [sys.executable, "-P", "-c", "import stream_jobs; print(stream_jobs.__file__)"]
    result = subprocess.run(command, env=os.environ | released_environment(target), capture_output=True, check=True)
    assert Path(os.fsdecode(result.stdout)).is_relative_to(target)
    return target


def released_environment(program: Path) -> dict[str, str]:
    """Return the environment in which Python imports the release instead of the current code. Tests stay importable."""
    return {"PYTHONPATH": os.pathsep.join((str(program), str(ROOT)))}


def run_by(product: Product, program: Path | None) -> Product:
    """Make `product` run the code in `program` from its next start, or the current code if that is None.

    Both use the same command line, because an upgrade does not change the systemd units that users have written.
    """
    # Every version has this module, because the launchers on devices use it.
    product.command = python_module("edge_agent.cli", *product.command[3:])
    product.environment.pop("PYTHONPATH", None)
    product.environment |= {} if program is None else released_environment(program)
    # A forked process keeps today's modules, whatever its PYTHONPATH says.
    product.forked = program is None
    return product


def runs_release(product: Product, program: Path) -> bool:
    """Return True if the running process of `product` is an interpreter that was started on the code in `program`."""
    # The file is empty until the kernel has finished the exec.
    variables = until(Path(f"/proc/{product.pid}/environ").read_bytes, what="its environment").split(b"\0")
    return os.fsencode(f"PYTHONPATH={released_environment(program)['PYTHONPATH']}") in variables


def wheel_of(version: str, folder: Path, change: tuple[str, str] | None = None) -> Path:
    """Build a wheel of the current code with another version number and a change to its agent."""
    program = running_program()
    original = write_wheel(program, "edgewater", folder)
    original = original.rename(original.with_suffix(".zip"))  # The new wheel has the same name if `version` is today's.
    wheel = folder / f"edgewater-{version}-py3-none-any.whl"
    changed_files = []
    with zipfile.ZipFile(original) as old, zipfile.ZipFile(wheel, "w", zipfile.ZIP_DEFLATED) as new:
        for name in old.namelist():
            data = old.read(name).decode() if name.endswith((".py", "METADATA", "RECORD")) else ""
            if name.endswith("METADATA"):
                data = data.replace(f"Version: {program.version}", f"Version: {version}", 1)
            if change and name in ("edge_agent/agent.py", "edge_agent/connection_factory.py") and change[0] in data:
                data = data.replace(*change)
                changed_files.append(name)
            renamed = name.replace(f"-{program.version}.dist-info", f"-{version}.dist-info")
            new.writestr(
                renamed, data.replace(f"-{program.version}.dist-info", f"-{version}.dist-info") or old.read(name)
            )
    assert change is None or len(changed_files) == 1, (change, changed_files)
    original.unlink()
    return wheel
