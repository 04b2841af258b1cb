"""Run MinIO, a real S3 server with conditional puts and signed requests, on a free port of 127.0.0.1.

    with Minio(tmp_path) as store:
        store.make_bucket("plant")
        lake.open("s3://plant/lake", create=True)     # with store.environment() in the environment

The program is one statically linked file from conda-forge, so it can also be copied into a container image.
"""

import os
import shutil
import subprocess
import urllib.error
import urllib.request
from pathlib import Path
from types import TracebackType
from typing import Self

from edgewater_server.brokers.kafka.jars import cache_dir
from tests.support.ports import free_port
from tests.support.services.moto_server import KEY_ID, SECRET, environment
from tests.support.wait import DEADLINE_S, until

SERVER_ENVIRONMENT = {"MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
"""Without these, MinIO opens a second port and asks its makers for a newer release."""


def minio_binary() -> str | None:
    """Return the path of `minio` in PATH or in the download cache, or None."""
    return shutil.which("minio") or shutil.which("minio", path=cache_dir() / "minio" / "bin")


def missing_minio() -> str:
    """Return how to install MinIO, or an empty string if it is installed."""
    install = f"micromamba create -y -p {cache_dir() / 'minio'} -c conda-forge minio-server"
    return "" if minio_binary() else f"minio is missing ({install})"


class S3Server:
    """The address and the buckets of a server that keeps its objects and its output in `directory`."""

    def __init__(self, directory: Path) -> None:
        self.port = 0
        self._directory = directory
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def endpoint(self) -> str:
        """The server's URL."""
        return f"http://127.0.0.1:{self.port}"

    def environment(self) -> dict[str, str]:
        """Return the environment variables that point a process to this server."""
        return environment(self.endpoint)

    def make_bucket(self, name: str) -> None:
        """Create an empty bucket."""
        from pyarrow.fs import S3FileSystem

        S3FileSystem(
            access_key=KEY_ID,
            secret_key=SECRET,
            region="us-east-1",
            endpoint_override=self.endpoint,
            allow_bucket_creation=True,
        ).create_dir(name)


class Minio(S3Server):
    """A MinIO server."""

    def __enter__(self) -> Self:
        binary = minio_binary()
        assert binary is not None, "call requires('minio') first"
        self.port = self.port or free_port()
        log = self._directory / "minio.log"
        command: list[str | Path] = [binary, "server", "--address", f"127.0.0.1:{self.port}"]
        command += ["--certs-dir", self._directory / "minio-certificates", self._directory / "minio"]
        keys = {"MINIO_ROOT_USER": KEY_ID, "MINIO_ROOT_PASSWORD": SECRET}
        with log.open("ab") as file:
            process = self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, env=os.environ | SERVER_ENVIRONMENT | keys
            )

        def is_ready() -> bool:
            assert process.poll() is None, f"minio ended with {process.returncode}:\n{log.read_text()[-2000:]}"
            try:
                url = f"{self.endpoint}/minio/health/cluster"
                urllib.request.urlopen(url, timeout=DEADLINE_S).close()  # noqa: S310 - our own server
            except urllib.error.HTTPError as response:
                response.close()  # Python warns of an unclosed one, which fails whichever test is running.
                return False
            except OSError:
                return False
            return True

        try:
            until(is_ready, what="MinIO")
        except BaseException:
            self._stop()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stop()

    def _stop(self) -> None:
        assert self._process is not None, "started"
        self._process.kill()
        self._process.wait(DEADLINE_S)
