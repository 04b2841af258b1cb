"""Run the same scenario with older client versions on both logs, and compare the outcomes.

All clients of one log run concurrently in separate processes, because they mostly wait.
"""

import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.compilers import JAVA_RELEASE
from tests.support.required import requires
from tests.support.services.old_clients import JAVA_VERSIONS, OLD_PYTHON, java_class_path, python_folder
from tests.support.wait import DEADLINE_S

from .conftest import Log
from .matrix import shows

HERE = Path(__file__).parent
SCENARIO = HERE / "old-clients" / "scenario.py"
NOW = "now"
"""Stands for the clients installed in this environment, which support additional codecs."""
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
VERSIONS = {
    ("kafka-python", "2023"): "2.0.2", ("kafka-python", "2025"): "2.2.15", ("kafka-python", NOW): "3.0",
    ("aiokafka", "2023"): "0.8.1", ("aiokafka", "2025"): "0.12.0", ("aiokafka", NOW): "0.15",
    ("confluent-kafka", "2023"): "2.0.2", ("confluent-kafka", "2025"): "2.8.2",
}  # fmt: skip
PYTHON = list(VERSIONS)
FEATURE = "topic, idempotent records of every codec, group, commit"
PROCESSES = 3
TIMEOUT_S = 3 * DEADLINE_S


def python_scenario(client: str, listed: str, bootstrap: str, name: str) -> dict[str, object]:
    """Run the scenario with a Python client from this requirements list, and return its output."""
    python = sys.executable if listed == NOW else OLD_PYTHON
    folders = [python_folder("codecs", python)] + ([] if listed == NOW else [python_folder(listed)])
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, reversed(folders)))}
    done = subprocess.run(
        [python, str(SCENARIO), client, bootstrap, name],
        env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT_S, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr[-4000:]
    told: dict[str, object] = json.loads(done.stdout)
    return told | {"errors": done.stderr[-2000:]}


def java_scenario(version: str, classes: Path, bootstrap: str, name: str) -> str:
    """Run the scenario with this version of the Java client, and return its output."""
    path = os.pathsep.join([str(classes), java_class_path(version)])
    done = subprocess.run(
        ["java", "-XX:TieredStopAtLevel=1", "-cp", path, "OldClient", bootstrap, name],
        stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT_S, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr[-4000:]
    return done.stdout


@pytest.fixture(scope="module")
def classes(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The Java scenario, compiled against the oldest client."""
    requires("old-clients")
    requires("jdk")
    folder = tmp_path_factory.mktemp("classes")
    command = ["javac", "--release", str(JAVA_RELEASE), "-cp", java_class_path(JAVA_VERSIONS[0]), "-d", str(folder)]
    subprocess.run([*command, str(HERE / "java" / "OldClient.java")], check=True, timeout=DEADLINE_S)
    return folder


Scenarios = dict[tuple[str, str], Future[object]]


@pytest.fixture(scope="module")
def scenarios(any_log: Log, classes: Path) -> Iterator[Scenarios]:
    """The scenarios of all clients, running in the background."""
    begin: list[tuple[tuple[str, str], Callable[[], object]]] = []
    for client, listed in PYTHON:
        name = f"old-{client}-{listed}"
        begin.append(((client, listed), lambda c=client, o=listed, n=name: python_scenario(c, o, any_log.bootstrap, n)))
    for version in JAVA_VERSIONS:
        name = f"old-java-{version}"
        begin.append((("Java", version), lambda v=version, n=name: java_scenario(v, classes, any_log.bootstrap, n)))
    with ThreadPoolExecutor(PROCESSES) as pool:
        yield {key: pool.submit(scenario) for key, scenario in begin}


def show_python(test: Callable[..., None]) -> Callable[..., None]:
    """Declare a row of the matrix for each Python client and version."""
    for (client, _), version in VERSIONS.items():
        test = shows(f"{client} {version}", FEATURE)(test)
    return test


def show_java(test: Callable[..., None]) -> Callable[..., None]:
    """Declare a row of the matrix for each Java client version."""
    for version in JAVA_VERSIONS:
        test = shows(f"Java {version}", FEATURE)(test)
    return test


@pytest.mark.extended
@pytest.mark.parametrize(("client", "listed"), PYTHON)
@show_python
def test_old_python_clients_produce_consume_and_resume_from_commits(
    any_log: Log, scenarios: Scenarios, client: str, listed: str
) -> None:
    told = scenarios[client, listed].result(TIMEOUT_S)
    assert isinstance(told, dict)
    assert told.pop("version").startswith(VERSIONS[client, listed])
    errors = told.pop("errors")
    assert told == {
        "created": "yes",
        "sent": dict.fromkeys(CODECS, 20),
        "first": [20, 10, 0, 0, 0],
        "second": [0, 10, 20, 20, 20],
    }, errors


@pytest.mark.extended
@pytest.mark.parametrize("version", JAVA_VERSIONS)
@show_java
def test_old_java_clients_produce_consume_and_resume_from_commits(
    any_log: Log, scenarios: Scenarios, version: str
) -> None:
    sent = "".join(f"{codec}: 20\n" for codec in CODECS)
    expected = f"version: {version}\n{sent}first: [20, 10, 0, 0, 0]\nsecond: [0, 10, 20, 20, 20]\n"
    assert scenarios["Java", version].result(TIMEOUT_S) == expected
