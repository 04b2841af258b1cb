"""Run conda-forge's SeaweedFS with the start script of deploy/compose, on free ports of 127.0.0.1."""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
from pathlib import Path
from typing import Self

from edgewater_server.brokers.kafka.jars import cache_dir
from tests.support.ports import free_port
from tests.support.processes import ROOT
from tests.support.services.minio_server import S3Server
from tests.support.wait import DEADLINE_S, until

_OTHER_PORTS = ("s3.port.grpc", "filer.port", "filer.port.grpc", "volume.port", "volume.port.grpc")


def seaweedfs_binary() -> str | None:
    """Return the path of `weed` in the download cache, or None."""
    return shutil.which("weed", path=cache_dir() / "seaweedfs" / "bin")


def missing_seaweedfs() -> str:
    """Return how to install SeaweedFS, or an empty string if it is installed."""
    install = f"micromamba create -y -p {cache_dir() / 'seaweedfs'} -c conda-forge seaweedfs=4.18"
    return "" if seaweedfs_binary() else f"SeaweedFS is missing ({install})"


class SeaweedFs(S3Server):
    """A SeaweedFS server, which is killed at the end. It sees the data of a `Minio` with the same `directory`."""

    def __init__(self, directory: Path, **variables: str) -> None:
        super().__init__(directory)
        self.data = directory / "seaweedfs"
        self._variables = variables

    def __enter__(self) -> Self:
        self.port = free_port()
        self.data.mkdir(exist_ok=True)
        (self._directory / "minio").mkdir(exist_ok=True)
        variables = {
            "PATH": f"{Path(seaweedfs_binary()).parent}:{os.environ['PATH']}",
            "DATA_DIR": str(self.data),
            "MINIO_DIR": str(self._directory / "minio"),
            "MASTER_PORT": str(free_port()),
            "MASTER_GRPC_PORT": str(free_port()),
        }
        command = ["sh", ROOT / "deploy/compose/start/seaweedfs.sh", "-s3.ip.bind=127.0.0.1", f"-s3.port={self.port}"]
        command += [f"-{option}={free_port()}" for option in _OTHER_PORTS]
        log = self._directory / "seaweedfs.log"
        with log.open("ab") as file:
            process = self._process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                cwd=self.data,
                start_new_session=True,
                env=variables | self.environment() | self._variables,
            )

        def is_ready() -> bool:
            assert process.poll() is None, f"SeaweedFS exited with {process.returncode}:\n{log.read_text()[-2000:]}"
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", self.port)) == 0 and (self.data / "ready").exists()

        try:
            until(is_ready, what=f"SeaweedFS; see {log}")
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_error: object) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait(DEADLINE_S)
