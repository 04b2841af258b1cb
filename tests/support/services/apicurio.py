"""Run Apicurio Registry, a real schema registry with Confluent's protocol, from its archive at Maven Central."""

import contextlib
import hashlib
import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path

import urllib3

from edgewater_server.brokers.kafka.jars import java_command
from tests.support.ports import free_port
from tests.support.wait import DEADLINE_S, until

VERSION = "2.3.1.Final"
_SHA256 = "be3a1b4358cf0e4a1b11a8a4dca04ea9c25f575fb70a9fc93d3f2df0f8fbbfd8"
_FETCH_TIMEOUT_S = 600


def _fetch_archive(folder: Path) -> Path:
    """Fetch only the archive, because the pom of its dependencies names other repositories."""
    artifact = f"io.apicurio:apicurio-registry-app:{VERSION}:tar.gz:all"
    goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy"
    command = ["mvn", "--batch-mode", "--quiet", goal, f"-Dartifact={artifact}", f"-DoutputDirectory={folder}"]
    subprocess.run(command, cwd=folder, check=True, timeout=_FETCH_TIMEOUT_S)

    (archive,) = folder.glob("*.tar.gz")
    assert hashlib.sha256(archive.read_bytes()).hexdigest() == _SHA256
    return archive


@contextlib.contextmanager
def run_apicurio(folder: Path) -> Iterator[str]:
    """Yield the URL of its API for Confluent's clients."""
    folder.mkdir()
    with tarfile.open(_fetch_archive(folder)) as archive:
        archive.extractall(folder, filter="data")

    port = free_port()
    url = f"http://127.0.0.1:{port}/apis/ccompat/v6"
    options = ["-XX:TieredStopAtLevel=1", "-Dquarkus.http.host=127.0.0.1", f"-Dquarkus.http.port={port}"]
    command = [java_command(), *options, "-jar", next(folder.glob("*-runner.jar"))]
    log = folder / "log"
    with log.open("wb") as output, subprocess.Popen(command, stdout=output, stderr=output, cwd=folder) as process:

        def answers() -> bool:
            assert process.poll() is None, log.read_text()
            try:
                return urllib3.request("GET", f"{url}/subjects", retries=False, timeout=DEADLINE_S).status == 200
            except urllib3.exceptions.HTTPError:
                return False

        try:
            until(answers, 4 * DEADLINE_S, "Apicurio Registry", poll_s=0.5)
            yield url
        finally:
            process.kill()
