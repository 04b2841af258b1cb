"""Run the PostgreSQL server inside the console, with the console's users, attempt limits and sessions."""

import asyncio
import importlib.util
import socket
import ssl
from collections.abc import AsyncIterator, Callable
from concurrent.futures import CancelledError
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.errors import RetryError, StopError
from edgewater.install_advice import advise_install
from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.postgres.server import PostgresServer
from edgewater_server.console.postgres.session_settings import Dialect
from edgewater_server.console.users import ConsoleUser, ConsoleUsers
from edgewater_server.serving.listener import open_listener
from edgewater_server.stack_files.data_directory import check_port

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot


def check_postgres_port(host: str, port: int) -> None:
    """Raise StopError if a console cannot serve PostgreSQL's protocol at this address."""
    if importlib.util.find_spec("cryptography") is None:
        raise StopError(f"[console] postgres_port needs cryptography for its certificate: {advise_install('ca')}")
    if reason := check_port(host, port):
        raise StopError(
            f"port {port}, where BI tools connect, is unavailable: {reason}; choose another [console] postgres_port"
        )


def open_postgres_listener(host: str, port: int) -> socket.socket:
    """Return the listening socket for `serve_postgres()`. Raise as `check_postgres_port()`."""
    check_postgres_port(host, port)
    return open_listener(host, port)


@asynccontextmanager
async def serve_postgres(
    listener: socket.socket,
    tls: ssl.SSLContext,
    directory: Path,
    access: Authenticator,
    get_snapshot: Callable[[], InternalSnapshot],
    dialect: str,
    timezone: str,
) -> AsyncIterator[None]:
    """Serve `listener` in other threads while the context is open. `access` is used only in the running event loop."""
    loop = asyncio.get_running_loop()

    def sign_in(address: str, name: str, password: str) -> ConsoleUser:
        try:
            return asyncio.run_coroutine_threadsafe(access.sign_in_sql_client(address, name, password), loop).result()
        except CancelledError:
            raise RetryError("the console is stopping; try again later") from None

    server = PostgresServer(listener, tls, ConsoleUsers(directory), sign_in, get_snapshot, Dialect(dialect), timezone)
    stack = ExitStack()
    stack.enter_context(server)
    try:
        yield
    finally:
        # The loop has to keep running for the clients that are signing in.
        await asyncio.to_thread(stack.close)
