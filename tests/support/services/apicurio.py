"""Run Apicurio Registry, a real schema registry with Confluent's protocol, from its archive at Maven Central."""

import contextlib
import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path

import urllib3

from edgewater_server.brokers.kafka.jars import java_command
from tests.support.ports import free_port
from tests.support.services.maven import fetch_archive
from tests.support.wait import DEADLINE_S, until

VERSION = "2.3.1.Final"
_SHA256 = "be3a1b4358cf0e4a1b11a8a4dca04ea9c25f575fb70a9fc93d3f2df0f8fbbfd8"
_ARTIFACT = f"io.apicurio:apicurio-registry-app:{VERSION}:tar.gz:all"


@contextlib.contextmanager
def run_apicurio(folder: Path) -> Iterator[str]:
    """Yield the URL of its API for Confluent's clients."""
    folder.mkdir()
    with tarfile.open(fetch_archive(_ARTIFACT, _SHA256, folder)) as archive:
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
