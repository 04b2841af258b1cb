"""Download and cache pinned versions of Apache Spark and Delta's jars, and read a lake with them.

PySpark comes from PyPI and is checked by hash. It is in no lock file because it has 435 MB. Delta's jars (10 MB) come
from Maven Central, as listed in pom.xml. `python -m tests.support.services.spark` downloads both in advance, so that
this does not count against a test's timeout. A folder is renamed into place only when it is complete.

Limits: the cache takes 500 MB, and Spark gets one core and 1 GB of memory. A download times out after
old_clients.FETCH_TIMEOUT_S, and a read after READ_TIMEOUT_S.
"""

import hashlib
import json
import os
import pickle
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from edgewater_server.brokers.kafka.jars import cache_dir, java_command
from tests.support.services.old_clients import fetch_once

__all__ = ["SparkTable", "missing_spark", "read_with_spark"]

_HERE = Path(__file__).parent
_REQUIREMENTS, _POM = _HERE / "requirements.txt", _HERE / "pom.xml"
READ_TIMEOUT_S = 900.0


class SparkTable(NamedTuple):
    """A table as Spark read it: Spark's type name for each column, and the rows."""

    types: dict[str, str]
    rows: list[dict[str, Any]]


def _folder(name: str, source: Path) -> Path:
    digest = hashlib.sha256(source.read_bytes() + repr(sys.version_info[:2]).encode()).hexdigest()
    return cache_dir() / f"spark-{name}-{digest[:12]}"


def _python() -> Path:
    """Return the folder with PySpark, for PYTHONPATH. Raise OSError if the download fails."""
    pip: list[str | Path] = [sys.executable, "-m", "pip", "install", "--quiet"]
    options: list[str | Path] = ["--no-deps", "--no-compile", "--require-hashes", "--requirement", _REQUIREMENTS]
    return fetch_once(_folder("python", _REQUIREMENTS), lambda output_dir: [*pip, "--target", output_dir, *options])


def _jars() -> Path:
    """Return the folder with Delta's jars. Raise OSError if the download fails."""

    def command(output_dir: Path) -> list[str | Path]:
        repository = f"-Dmaven.repo.local={cache_dir() / 'spark-repository'}"
        options: list[str | Path] = ["--batch-mode", "--quiet", "--strict-checksums", repository, "--file", _POM]
        return ["mvn", *options, f"-DoutputDirectory={output_dir}", "dependency:copy-dependencies"]

    return fetch_once(_folder("delta", _POM), command)


def missing_spark() -> str:
    """Return why Spark is unavailable and what to do, or an empty string if it is available."""
    if java_command() is None:
        return "Java 17 or newer is missing (apt-get install default-jre-headless)"
    if shutil.which("mvn") is None:
        return "Maven, which fetches Delta's jars, is missing (apt-get install maven)"
    try:
        _python()
        _jars()
    except (OSError, subprocess.TimeoutExpired) as error:
        return (
            "PySpark and Delta's jars could not be fetched from PyPI and Maven Central (connect to them and run "
            f"python -m tests.support.services.spark): {error}"
        )
    return ""


def read_with_spark(
    tables: Mapping[str, tuple[Path, int | None]],
    directory: Path,
    queries: Sequence[str] = (),
    scripts: Sequence[str] = (),
) -> tuple[dict[str, SparkTable], list[list[dict[str, Any]]]]:
    """Read tables and run queries in one Spark process. Return the tables by name and the query results.

    `tables` maps each name to a folder and a Delta version (None for the latest). `queries` refer to these names.
    The Python files `scripts` run before the queries, in `directory` and in the same Spark session.
    """
    request, answer = directory / "request.json", directory / "answer.pickle"
    plain = {name: (str(folder), version) for name, (folder, version) in tables.items()}
    request.write_text(json.dumps({"tables": plain, "queries": list(queries), "scripts": list(scripts)}))
    environment = os.environ | {"PYTHONPATH": str(_python()), "SPARK_LOCAL_DIRS": str(directory), "TZ": "UTC"}
    java = Path(java_command() or "java").resolve()
    environment |= {"JAVA_HOME": str(java.parent.parent), "SPARK_LOCAL_IP": "127.0.0.1"}
    done = subprocess.run(
        [sys.executable, "-P", _HERE / "reader.py", _jars(), request, answer],
        env=environment,
        cwd=directory,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=READ_TIMEOUT_S,
        check=False,
    )
    assert done.returncode == 0, f"Spark ended with {done.returncode}:\n{done.stdout[-2000:]}\n{done.stderr[-6000:]}"
    result = pickle.loads(answer.read_bytes())  # noqa: S301 - written by our own process just now
    return {name: SparkTable(*table) for name, table in result["tables"].items()}, result["answers"]
