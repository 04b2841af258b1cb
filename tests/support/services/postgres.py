"""Run a real PostgreSQL in a temporary directory. It listens only on a Unix socket and must start within DEADLINE_S."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from types import TracebackType
from typing import Self

from tests.support.wait import DEADLINE_S, until

_USER = "postgres"


def _programs() -> Path | None:
    """Return the folder with PostgreSQL's programs, or None. Debian has one folder per version."""
    candidates = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"), key=lambda path: int(path.parts[-3]))
    return candidates[-1].parent if candidates else None


def missing_postgres() -> str:
    """Return why PostgreSQL is unavailable, or an empty string if it is available."""
    return "" if _programs() else "PostgreSQL is missing (apt-get install postgresql)"


class Postgres:
    """A PostgreSQL server. `url` points to an empty database."""

    def __init__(self) -> None:
        # Its user has to reach the folder, and a socket's path is short.
        self._directory = Path(tempfile.mkdtemp(prefix="pg-", dir="/tmp"))
        self.url = f"postgresql://{_USER}@/postgres?host={self._directory}"
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        programs = _programs()
        assert programs is not None, "call requires('postgresql') first"
        # It refuses to run as root.
        user = _USER if os.geteuid() == 0 else None
        if user:
            shutil.chown(self._directory, user)
        data, log = self._directory / "data", self._directory / "log"
        initdb: list[str | Path] = [programs / "initdb", "--auth=trust", f"--username={_USER}", "--no-sync", "-D", data]
        subprocess.run([*initdb, "-E", "UTF8"], check=True, stdout=subprocess.DEVNULL, user=user, cwd=self._directory)
        command: list[str | Path] = [programs / "postgres", "-D", data, "-k", self._directory]
        command += ["-c", "listen_addresses=", "-F"]
        with log.open("wb") as file:
            self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, user=user, cwd=self._directory
            )
        ready: list[str | Path] = [programs / "pg_isready", "-q", "-h", self._directory]
        until(lambda: subprocess.run(ready, check=False).returncode == 0, what="PostgreSQL")
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._process is not None:
            self._process.terminate()
            try:
                self._process.wait(DEADLINE_S)
            except subprocess.TimeoutExpired:
                self._process.kill()
                self._process.wait(DEADLINE_S)
        shutil.rmtree(self._directory)
