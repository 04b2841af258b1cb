"""Check the installed size and memory use of a device installation, which is the wheel without extras.

    python -m tools.light_install         (or: make light-install)

The tool builds the wheel and installs it with its two locked dependencies into a temporary environment. There it runs
`edgewater --help` and `edgewater agent --help`, and checks that importing the agent needs no server library. It then
measures the memory of `edgewater agent run` while the built-in `host` function sends rows. The broker and a fake bridge
run in the development environment.

It prints the installed size in MB and the agent's PSS, and exits with status 1 if either exceeds its limit.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from tests.support.fakes.acknowledger import Acknowledger
from tests.support.processes import ROOT, Product
from tests.support.services.device_python import DEVICE_PYTHON
from tests.support.services.servers import EmbeddedMqtt
from tests.support.wait import until

INSTALLED_MB_MAX = 10.0
"""The README's limit for what `edgewater agent install` puts on a device."""
PSS_MB_MAX = 30.0
_RUN_S = 5.0
_DISTRIBUTIONS = ("edgewater", "paho-mqtt", "msgspec")
_SIZES = f"""
import importlib.metadata as metadata, json, pathlib
sizes, bytecode = {{}}, 0
for name in {_DISTRIBUTIONS!r}:
    found = metadata.distribution(name)
    files = {{pathlib.Path(found.locate_file(one)).resolve() for one in found.files}}
    sizes[name] = sum(one.stat().st_size for one in files if one.is_file())
    bytecode += sum(one.stat().st_size for one in files if one.suffix == ".pyc")
others = sorted({{one.metadata["Name"].lower() for one in metadata.distributions()}} - set(sizes))
print(json.dumps({{"sizes": sizes, "bytecode": bytecode, "others": others}}))
"""
_PLACED = """
import pathlib, sys
from edge_agent.install.program_files import install_version, running_program
folder = install_version(running_program(), pathlib.Path(sys.argv[1]), pathlib.Path(sys.executable))
print(sum(one.lstat().st_size for one in folder.rglob("*") if one.is_file()) / 1e6)
"""
_LOADED = "import edge_agent.agent, edgewater.cli.main, json, sys; print(json.dumps(sorted(sys.modules)))"
_CLOUD = {
    "aiokafka",
    "deltalake",
    "duckdb",
    "faust",
    "kafka",
    "lake",
    "edgewater_server",
    "psutil",
    "pyarrow",
    "stream_jobs",
}


class LightInstallError(Exception):
    """A step failed. The message says which one and why."""


def run(*command: str | Path, timeout_s: float = 300.0) -> str:
    """Run a command in the repository root with a minimal environment and return its output. Raise if it fails."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    result = subprocess.run(
        [str(part) for part in command],
        cwd=ROOT,
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=timeout_s,
        check=False,
    )
    if result.returncode != 0:
        line = " ".join(str(part) for part in command)
        raise LightInstallError(f"{line} ended with {result.returncode}:\n{result.stdout}{result.stderr}")
    return result.stdout


def install(folder: Path) -> Path:
    """Build the wheel, install it into a new environment in `folder` and return that environment's `bin` directory."""
    run(sys.executable, "-m", "build", "--wheel", "--no-isolation", "--outdir", folder / "dist", ROOT)
    (wheel,) = (folder / "dist").glob("*.whl")
    run(DEVICE_PYTHON, "-m", "venv", folder / "venv")
    binaries = folder / "venv" / "bin"
    lock = ROOT / "requirements" / "agent.txt"
    run(binaries / "python", "-m", "pip", "install", "--quiet", "--require-hashes", "-r", lock)
    # No --no-deps here: pip then proves that the wheel asks for nothing that is not there already.
    run(binaries / "python", "-m", "pip", "install", "--quiet", "--no-index", wheel)
    return binaries


def installed_mb(binaries: Path) -> tuple[float, float]:
    """Return the size of the wheel and its dependencies, with and without bytecode. Fail on unexpected packages."""
    report = json.loads(run(binaries / "python", "-c", _SIZES, timeout_s=60))
    unexpected = set(report["others"]) - {"pip", "setuptools", "wheel"}
    if unexpected:
        raise LightInstallError(f"the base install brings along {sorted(unexpected)}")
    for name, size in report["sizes"].items():
        print(f"  {name:<12} {size / 1e6:6.2f} MB")
    total = sum(report["sizes"].values())
    return total / 1e6, (total - report["bytecode"]) / 1e6


def pss_mb(pid: int) -> tuple[float, float]:
    """Return a process's PSS and private memory, in MB of 10^6 bytes."""
    fields = dict(re.findall(r"^(\w+):\s+(\d+) kB", Path(f"/proc/{pid}/smaps_rollup").read_text(), re.MULTILINE))
    own = int(fields["Private_Clean"]) + int(fields["Private_Dirty"])
    return int(fields["Pss"]) * 1024 / 1e6, own * 1024 / 1e6


def descendants(pid: int) -> Iterator[int]:
    """Yield the IDs of all descendant processes."""
    for name in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
        yield int(name)
        yield from descendants(int(name))


def agent_memory_mb(binaries: Path, folder: Path) -> float:
    """Run the agent with the `host` function for a few seconds and return its PSS in MB. Fail if no rows arrive."""
    run_dir = folder / "run"
    with EmbeddedMqtt(run_dir) as broker, Acknowledger(broker.port, keep=False):
        command: list[str | Path] = [
            binaries / "edgewater",
            "agent",
            "run",
            "--device",
            "light",
            "--mqtt",
            broker.url,
            "--dir",
            folder / "agent",
            "--run-dir",
            run_dir,
            "--drain-timeout-s",
            "10",
        ]
        # Of the developer's environment nothing may be found: neither its packages nor the working copy.
        agent = Product(run_dir, "agent-light", command, environment={"PYTHONPATH": "", "PYTHONNOUSERSITE": "1"})
        with agent:
            agent.ready()
            started = time.monotonic()
            until(lambda: (agent.status() or {}).get("rows_durable", 0) > 0, 30, "durable rows")
            until(lambda: time.monotonic() - started > _RUN_S, _RUN_S + 5, "the run's seconds")
            share, own = pss_mb(agent.pid)
            status = agent.status() or {}
            print(
                f"  agent        {share:6.2f} MB PSS, {own:.2f} MB its own, {status.get('rows_durable')} rows through"
            )
            for pid in descendants(agent.pid):
                child_share, child_own = pss_mb(pid)
                name = Path(f"/proc/{pid}/comm").read_text().strip()
                print(f"  {name:<12} {child_share:6.2f} MB PSS, {child_own:.2f} MB its own")
    return share


def main() -> int:
    """Run all steps. Return 0 if every measurement is within its limit."""
    try:
        with tempfile.TemporaryDirectory(prefix="edgewater-light-") as name:
            folder = Path(name)
            binaries = install(folder)
            print("installed without extras:")
            by_pip, uncompiled = installed_mb(binaries)
            size = float(run(binaries / "python", "-I", "-c", _PLACED, folder / "versions"))
            run(binaries / "edgewater", "--help", timeout_s=30)
            run(binaries / "edgewater", "agent", "--help", timeout_s=30)
            loaded = set(json.loads(run(binaries / "python", "-c", _LOADED, timeout_s=30)))
            if loaded & _CLOUD:
                raise LightInstallError(f"importing the agent loads {sorted(loaded & _CLOUD)}")
            print("running:")
            share = agent_memory_mb(binaries, folder)
    except (LightInstallError, AssertionError, subprocess.TimeoutExpired) as error:
        print(f"light install: {error}", file=sys.stderr)
        return 1
    print(
        f"light install: {size:.1f} MB by `agent install` (limit {INSTALLED_MB_MAX}),"
        f" {by_pip:.1f} MB by pip, {uncompiled:.1f} MB by `pip --no-compile`,"
        f" agent's PSS {share:.1f} MB (limit {PSS_MB_MAX:.0f})"
    )
    return 0 if size <= INSTALLED_MB_MAX and share <= PSS_MB_MAX else 1


if __name__ == "__main__":
    sys.exit(main())
