"""Run the PostgreSQL server inside the console, with the console's users, attempt limits and sessions."""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater_server.postgres.server import PostgresServer

from .auth import Authenticator
from .users import ConsoleUser, ConsoleUsers

if TYPE_CHECKING:
    from lake.snapshot import Snapshot

__all__ = ["serve_postgres"]


@asynccontextmanager
async def serve_postgres(
    listener: socket.socket,
    tls: ssl.SSLContext,
    directory: Path,
    access: Authenticator,
    get_snapshot: Callable[[], Snapshot],
) -> AsyncIterator[None]:
    """Serve `listener` in other threads while the context is open. `access` is used only in the running event loop."""
    loop = asyncio.get_running_loop()

    def sign_in(address: str, name: str, password: str) -> ConsoleUser:
        return asyncio.run_coroutine_threadsafe(access.sign_in_sql_client(address, name, password), loop).result()

    stack = ExitStack()
    stack.enter_context(PostgresServer(listener, tls, ConsoleUsers(directory), sign_in, get_snapshot))
    try:
        yield
    finally:
        # The loop has to keep running for the clients that are signing in.
        await asyncio.to_thread(stack.close)
