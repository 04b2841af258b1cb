"""Serve a console on loopback in a thread of this process, so that a test can change its limits."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import lake
from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.access.remote_access import RemoteAccess
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.console.users import ConsoleUsers, set_password
from edgewater_server.serving.listener import open_listener
from edgewater_server.serving.web_server import WebServer
from tests.support.wait import until

USER = "anna"
PASSWORD = "plum:kettle nörth"  # noqa: S105 - for tests; the colon and the umlaut have to survive basic authentication


@dataclass(frozen=True, slots=True)
class ServedConsole:
    """A running console. `ca` is None if it serves plain HTTP."""

    directory: Path
    url: str
    ca: Path | None

    def open(self, **keywords: object) -> lake.Lake:
        """Open its lake as the viewer USER."""
        return lake.open(self.url, **{"user": USER, "password": PASSWORD, "ca": self.ca, **keywords})


@contextmanager
def serve_console(directory: Path, *, secured: bool = True) -> Iterator[ServedConsole]:
    """Serve the stack in `directory`. If `secured`, the console uses TLS and has the viewer USER."""
    console, tls = ConsoleApp(StatusPoller(directory)), None
    if secured:
        set_password(directory, USER, PASSWORD, "look")
        tls = RemoteAccess(directory, "127.0.0.1").create_tls_context()
    console.app.access = Authenticator(ConsoleUsers(directory), elsewhere=secured)
    server = WebServer(console.app, tls, 2, expects_sign_in=True)
    with open_listener("127.0.0.1", 0) as listener:
        url = f"{'https' if secured else 'http'}://127.0.0.1:{listener.getsockname()[1]}"
        thread = threading.Thread(target=lambda: asyncio.run(server.serve([listener])))
        thread.start()
        try:
            until(lambda: server.started, what="the console")
            yield ServedConsole(directory, url, directory / "console" / "authorities.pem" if secured else None)
        finally:
            server.should_exit = True
            thread.join()
