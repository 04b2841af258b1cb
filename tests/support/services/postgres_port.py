"""Serve a lake over PostgreSQL's protocol in this process, on loopback, as the console does."""

import asyncio
import contextlib
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import lake
from edgewater_server.console import postgres_port
from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.access.remote_access import RemoteAccess
from edgewater_server.console.users import ConsoleUsers, set_password
from edgewater_server.serving.listener import open_listener
from lake.snapshot import unwrap_snapshot
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.stores.location import locate_lake
from tests.support.wait import DEADLINE_S


@dataclass(frozen=True)
class PostgresPort:
    """The connection parameters. `ca` is the file that verifies the server's certificate."""

    port: int
    ca: Path
    host: str = "127.0.0.1"
    user: str = "anna"
    password: str = "three-unrelated-words"  # noqa: S105 - a test's user
    database: str = "memory"

    @property
    def uri(self) -> str:
        address = f"{self.user}:{self.password}@{self.host}:{self.port}/{self.database}"
        return f"postgresql://{address}?sslmode=verify-full&sslrootcert={self.ca}"


@contextlib.contextmanager
def serve_postgres(directory: Path, dialect: str = "postgresql", timezone: str = "UTC") -> Iterator[PostgresPort]:
    """Add a viewer and a certificate to `directory`, which is a stack's directory or a lake, and serve its lake."""
    with contextlib.ExitStack() as stack:
        data_lake = stack.enter_context(lake.open(locate_lake(directory) or directory))
        listener = stack.enter_context(open_listener(PostgresPort.host, 0))
        port = PostgresPort(listener.getsockname()[1], directory / "console" / "authorities.pem")
        set_password(directory, port.user, port.password, "look")
        tls = RemoteAccess(directory, port.host).create_tls_context()
        access = Authenticator(ConsoleUsers(directory))
        lock, ready, stop = threading.Lock(), threading.Event(), threading.Event()

        def get_snapshot() -> InternalSnapshot:
            with lock:
                return unwrap_snapshot(data_lake.snapshot())

        async def serve() -> None:
            async with postgres_port.serve_postgres(listener, tls, directory, access, get_snapshot, dialect, timezone):
                ready.set()
                await asyncio.to_thread(stop.wait)

        thread = threading.Thread(target=asyncio.run, args=(serve(),))
        thread.start()
        stack.callback(thread.join)
        stack.callback(stop.set)
        assert ready.wait(DEADLINE_S)
        yield port
