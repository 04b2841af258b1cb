"""Download and cache pinned older Kafka clients from PyPI and Maven Central.

The Python clients are listed with hashes in tests/compatibility/kafka/old-clients. The Java clients are the
JAVA_VERSIONS, fetched with the pom in tests/compatibility/kafka/java. Each directory is renamed into place once it is
complete. The cache takes about 100 MB, and a download times out after FETCH_TIMEOUT_S.
"""

import hashlib
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from edgewater_server.brokers.kafka.jars import cache_dir
from tests.support.processes import ROOT

LISTS = ROOT / "tests" / "compatibility" / "kafka" / "old-clients"
POM = ROOT / "tests" / "compatibility" / "kafka" / "java" / "pom.xml"
PYTHON_LISTS = ("2023", "2025", "codecs")
OLD_PYTHON = "/usr/bin/python3.11"
"""Debian 12's Python, which runs the old clients because they have no wheels for a current one."""
JAVA_VERSIONS = ("2.8.2", "3.3.2", "3.9.1")
FETCH_TIMEOUT_S = 300.0


def _folder(name: str, source: Path) -> Path:
    """Return the path in the cache, which depends on the requirements list and the Python version."""
    digest = hashlib.sha256(source.read_bytes() + repr(sys.version_info[:2]).encode()).hexdigest()
    return cache_dir() / f"old-clients-{name}-{digest[:12]}"


def fetch_once(target: Path, command: Callable[[Path], Sequence[str | Path]]) -> Path:
    """Create `target` by running a command on a temporary folder and renaming that.

    If the command fails, raise OSError with the end of its output.
    """
    if target.is_dir():
        return target
    target.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="old-clients-", dir=target.parent) as folder:
        output_dir = Path(folder, "made")
        done = subprocess.run(
            [str(part) for part in command(output_dir)],
            cwd=folder,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=FETCH_TIMEOUT_S,
            check=False,
        )
        if done.returncode != 0:
            raise OSError("\n".join((done.stdout + done.stderr).strip().splitlines()[-5:]))
        # A second process may have been quicker; both copies are the same.
        if not target.is_dir():
            shutil.move(output_dir, target)
    return target


def python_folder(name: str, python: str = OLD_PYTHON) -> Path:
    """Return the folder with the clients of list `name`, for the PYTHONPATH of `python`. Raise OSError on failure."""
    source = LISTS / f"{name}.txt"
    pip = [sys.executable, "-m", "pip", "--python", python, "install", "--quiet"]
    pip += ["--no-deps", "--require-hashes", "--only-binary", ":all:"]
    target = _folder(f"{name}-old-python" if python == OLD_PYTHON else name, source)
    return fetch_once(target, lambda output_dir: [*pip, "--target", output_dir, "--requirement", source])


def java_class_path(version: str) -> str:
    """Return the class path of the Java client `version`. Raise OSError if the download fails."""

    def command(output_dir: Path) -> list[str | Path]:
        repository = f"-Dmaven.repo.local={cache_dir() / 'old-clients-repository'}"
        options = ["--batch-mode", "--quiet", "--strict-checksums", f"-DkafkaVersion={version}", repository]
        return ["mvn", *options, "--file", POM, f"-DoutputDirectory={output_dir}", "dependency:copy-dependencies"]

    return str(fetch_once(_folder(f"java-{version}", POM), command) / "*")


def missing_clients() -> str:
    """Return why the clients are unavailable and what to do, or an empty string if all are available."""
    if shutil.which("mvn") is None:
        return "Maven, which fetches the Java clients, is missing (apt-get install maven)"
    if shutil.which(OLD_PYTHON) is None:
        return f"{OLD_PYTHON} is missing (apt-get install python3.11)"
    try:
        python_folder("codecs", sys.executable)
        with ThreadPoolExecutor(2) as pool:
            python = pool.submit(lambda: [python_folder(name) for name in PYTHON_LISTS])
            # One after the other: they share Maven's repository.
            java = pool.submit(lambda: [java_class_path(version) for version in JAVA_VERSIONS])
            python.result()
            java.result()
    except (OSError, subprocess.TimeoutExpired) as error:
        return f"they could not be fetched from PyPI and Maven Central (connect to them and run it again): {error}"
    return ""
