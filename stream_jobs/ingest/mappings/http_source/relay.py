"""Pass a standby's connections on to the owner, for load balancers that cannot tell the two apart.

Kubernetes routes to every ready pod, and a rolling update never ends while a pod is not ready. The bytes are copied as
they are, so TLS ends at the owner, and only the owner reads tokens and remembers retries.

Guarantees: a connection is passed on at most once, and only if its peer may use this port.

Limits: beyond RELAYED_MAX connections, the standby answers by itself. If the owner cannot be reached, the connection is
closed.
"""

import asyncio
import contextlib
import logging
import socket

from edgewater.limits import KIB
from edgewater.system.network.listen_addresses import format_host_port

from .access import HttpAccess

_log = logging.getLogger(__name__)

RELAYED_MAX = 256
_CONNECT_TIMEOUT_S = 3.0
_OWNER_CHECK_INTERVAL_S = 1.0
_CHUNK_BYTES = 64 * KIB


class ConnectionRelay:
    """The main loop calls `set_route()`, and the HTTP thread does the rest. An empty `own_host` turns it off."""

    def __init__(self, own_host: str, access: HttpAccess) -> None:
        self.own_host = own_host
        self._access = access
        self._owner: tuple[str, int] | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self.problem = ""

    def set_route(self, owner: tuple[str, int] | None, partner_hosts: frozenset[str]) -> None:
        """Pass new connections on to `owner`, unless it is None, and serve those that the partners pass on."""
        if not self.own_host:
            return
        if owner != self._owner:
            self.problem = ""
        self._access.partner_hosts = partner_hosts
        self._owner = owner

    def take(self, connection: socket.socket, peer: str) -> bool:
        """Begin to pass on a new connection, or return False if this service must answer it."""
        owner = self._owner
        if owner is None or len(self._tasks) >= RELAYED_MAX:
            return False
        if peer in self._access.partner_hosts or not self._access.admits_peer(peer):
            return False  # It was passed on once already, or must be refused.

        task = asyncio.create_task(self._pass_on(connection, owner))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return True

    async def close(self, timeout_s: float) -> None:
        """Close all connections, after giving the answers that are on their way `timeout_s` to arrive."""
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=timeout_s)
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)

    async def _pass_on(self, client: socket.socket, owner: tuple[str, int]) -> None:
        with client, socket.socket(socket.AF_INET6 if ":" in self.own_host else socket.AF_INET) as upstream:
            client.setblocking(False)
            if not await self._connect(upstream, owner):
                return

            requests = asyncio.create_task(_copy_bytes(client, upstream))
            answers = asyncio.create_task(_copy_bytes(upstream, client))
            copies = [requests, answers]
            try:
                # An owner that is cut off never closes its end.
                while self._owner == owner and not answers.done():
                    await asyncio.wait([answers], timeout=_OWNER_CHECK_INTERVAL_S)
                await asyncio.wait([answers], timeout=_OWNER_CHECK_INTERVAL_S)
            finally:
                for copy in copies:
                    copy.cancel()
                await asyncio.wait(copies)

    async def _connect(self, upstream: socket.socket, owner: tuple[str, int]) -> bool:
        upstream.setblocking(False)
        upstream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        try:
            upstream.bind((self.own_host, 0))  # The owner knows its partners by their addresses.
            async with asyncio.timeout(_CONNECT_TIMEOUT_S):
                await asyncio.get_running_loop().sock_connect(upstream, owner)
        except OSError as error:
            if owner == self._owner and not self.problem:
                self.problem = (
                    f"HTTP connections cannot be passed on to the owner at {format_host_port(*owner)} "
                    f"({error.strerror or 'no answer'}); check [mapping] http_relay_host and the firewall"
                )
                _log.warning("%s", self.problem)
            return False
        self.problem = ""
        return True


async def _copy_bytes(source: socket.socket, target: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    with contextlib.suppress(OSError):  # One end has gone, which the other learns from the end of the stream.
        while data := await loop.sock_recv(source, _CHUNK_BYTES):
            await loop.sock_sendall(target, data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_WR)
