"""Own the listening socket of each WSGI app, so that the port stays open while the app's process restarts.

The first app listens on `http_port`, and further apps on the next ports, in the order of the files on the command line.
`may_have_app` guesses from a file's text whether it has an app, so that ports do not depend on which file loads first.

Guarantees: a connection in the listen backlog survives a restart of the app's process, but not of the agent.

Limits: each socket has a backlog of BACKLOG_MAX. Clients wait while an app fails to load.
"""

from __future__ import annotations

import logging
import socket
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from edgewater.errors import SettingsError, StopError, quote_value
from edgewater.scripts.wsgi import mentions_app
from edgewater.system.shared_files.last_good_files import locate

LOOPBACK = ("127.", "localhost", "::1", "ip6-localhost")
BACKLOG_MAX = 512
_PORT_MAX = 65_535

log = logging.getLogger("edgewater.functions.http")


@dataclass(frozen=True, slots=True)
class HttpSettings:
    """The listen address of WSGI apps, and each app's limits on body size and connections."""

    host: str = "127.0.0.1"
    port: int = 8080
    body_bytes_max: int = 1 << 20
    connections_max: int = 100


def may_have_app(path: str) -> bool:
    """Return True if a function file appears to define or import the name `app` or `application`."""
    try:
        return mentions_app(locate(Path(path)).read_bytes())
    except OSError:
        return False


def open_listening_socket(host: str, port: int) -> socket.socket:
    """Listen on `host` and `port`, where 0 means any free port. Raise StopError if that fails."""
    try:
        addresses = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        family, kind, protocol, _, address = addresses[0]
        listener = socket.socket(family, kind, protocol)
    except OSError as error:
        raise StopError(f"http_host {quote_value(host)} is not an address of this machine: {error}") from None

    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(address)
        listener.listen(BACKLOG_MAX)
    except OSError as error:
        listener.close()
        raise StopError(
            f"cannot serve HTTP at {host} port {port}: {error.strerror or error}; stop the program that uses it, or "
            "set http_port to another port or to 0 for any free one"
        ) from None
    return listener


def get_socket_url(listening: socket.socket) -> str:
    """Return `http://host:port` for a listening socket."""
    host, port = listening.getsockname()[:2]
    return f"http://[{host}]:{port}" if ":" in host else f"http://{host}:{port}"


class HttpPorts:
    """Opens a socket when an app is first loaded, and keeps it open until `release()` or `close()`."""

    def __init__(self, settings: HttpSettings, paths: Sequence[str]) -> None:
        """`paths` are the function files in command-line order."""
        self.settings = settings
        self._sockets: dict[str, socket.socket] = {}
        self._app_paths = [path for path in paths if may_have_app(path)]

    def reserve(self, path: str, file: str) -> None:
        """Give the source `path` the next port if its deployed `file` appears to have an app, whenever that loads."""
        if path not in self._app_paths and may_have_app(file):
            self._app_paths.append(path)

    def open(self, name: str, path: str) -> socket.socket:
        """Return the listening socket of function `name` in file `path`. Raise StopError if its port is unavailable."""
        listener = self._sockets.get(name)
        if listener is None:
            listener = self._sockets[name] = open_listening_socket(self.settings.host, self._assign_port(path))
            log.info("%s serves %s", get_socket_url(listener), name)
            if not self.settings.host.startswith(LOOPBACK):
                log.warning(
                    "%s can be reached from other machines (http_host %s) and has no authentication: put an "
                    "authenticating proxy in front of it, or set http_host to 127.0.0.1",
                    get_socket_url(listener),
                    self.settings.host,
                )
        return listener

    def _assign_port(self, path: str) -> int:
        if not self.settings.port:
            return 0
        if path not in self._app_paths:
            self._app_paths.append(path)
        port = self.settings.port + self._app_paths.index(path)
        if port > _PORT_MAX:
            raise SettingsError(f"http_port {self.settings.port} leaves no port for the app of {path}; lower it")
        return port

    def url(self, name: str) -> str:
        """Return the URL of function `name`, or an empty string if it does not serve HTTP."""
        return get_socket_url(self._sockets[name]) if name in self._sockets else ""

    def release(self, name: str) -> None:
        """Close the socket of a function that no longer serves HTTP, so that callers are refused and do not hang."""
        if (listening := self._sockets.pop(name, None)) is not None:
            listening.close()

    def close(self) -> None:
        for listener in self._sockets.values():
            listener.close()
        self._sockets.clear()
