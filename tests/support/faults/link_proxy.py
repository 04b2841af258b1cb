"""A TCP proxy that simulates connection resets, latency and half-open connections.

    with LinkProxy("127.0.0.2", log.port, "127.0.0.1", log.port) as link:
        link.cut(0.5)               # half of the connections are reset
        link.slow(0.2, 3.0)         # for 3 s each piece of data comes 0.2 s later
        link.half_open(2.0)         # for 2 s what is sent vanishes, then the connections are reset

It listens on another local address with the server's port. `replaced` substitutes strings of equal length in the
server's responses, so that the address Kafka advertises leads clients back through the proxy.

Dropped data is always followed by a reset, as when a router restarts. The proxy runs in a thread of the test process
and buffers CHUNK_BYTES per direction and connection.
"""

import asyncio
import contextlib
import random
import socket
import struct
import threading
from collections.abc import Coroutine
from dataclasses import dataclass
from types import TracebackType
from typing import Any, Self

from tests.support.wait import DEADLINE_S

CHUNK_BYTES = 64 << 10


@dataclass(slots=True)
class Slowness:
    """A period of added latency, and the number of data chunks that it has delayed."""

    delay_s: float = 0.0
    until_s: float = 0.0
    pieces: int = 0


class _Link:
    """A client's connection and the corresponding connection to the server."""

    def __init__(self) -> None:
        self.writers: list[asyncio.StreamWriter] = []
        self.vanishing = False

    def reset(self) -> None:
        """Close both connections with a TCP reset."""
        for writer in self.writers:
            raw: socket.socket | None = writer.get_extra_info("socket")
            if raw is not None:
                with contextlib.suppress(OSError):
                    raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            writer.transport.abort()


class LinkProxy:
    """A proxy that listens at `host`:`port` and forwards to `server_host`:`server_port`."""

    def __init__(
        self, host: str, port: int, server_host: str, server_port: int, *, replaced: tuple[bytes, bytes] | None = None
    ) -> None:
        assert replaced is None or len(replaced[0]) == len(replaced[1]), "lengths before the text would be wrong"
        self.host, self.port = host, port
        self._server_at = (server_host, server_port)
        self._replaced = replaced
        self.bytes_per_s = 0
        """The bandwidth of each connection in each direction, or 0 for no limit."""
        self.bytes_to_server = 0
        self.bytes_to_clients = 0
        self._links: set[_Link] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self._slowness = Slowness()
        self._half_open_until_s = 0.0
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="link-proxy", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        self._server = self._run(asyncio.start_server(self._serve_connection, self.host, self.port))
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._run(self._close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(DEADLINE_S)
        self._loop.close()

    def _run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(DEADLINE_S)

    async def _close(self) -> None:
        self._server.close()
        for link in list(self._links):
            link.reset()
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    # -- faults ------------------------------------------------------------------------------------------------

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return len(self._links)

    def cut(self, share: float, generator: random.Random) -> int:
        """Reset each connection with probability `share`, and return the number that were reset."""

        async def cut() -> int:
            # The seed repeats how many connections are chosen but not which, because a set has no order.
            chosen = [link for link in list(self._links) if generator.random() < share]
            for link in chosen:
                link.reset()
            return len(chosen)

        return self._run(cut())

    def slow(self, delay_s: float, for_s: float) -> Slowness:
        """Delay each chunk of data by `delay_s` for the next `for_s` seconds."""

        async def slow() -> Slowness:
            self._slowness = Slowness(delay_s, self._loop.time() + for_s)
            return self._slowness

        return self._run(slow())

    def half_open(self, for_s: float, share: float, generator: random.Random) -> int:
        """Silently drop all data on chosen and new connections for `for_s` seconds, then reset them.

        Each connection is chosen with probability `share`. Return the number that were chosen.
        """

        async def half_open() -> int:
            chosen = [link for link in list(self._links) if generator.random() < share]
            for link in chosen:
                link.vanishing = True
            self._half_open_until_s = max(self._half_open_until_s, self._loop.time() + for_s)
            self._loop.call_later(for_s, self._reset_vanishing)
            return len(chosen)

        return self._run(half_open())

    def end_half_open(self) -> None:
        """End `half_open()` early."""
        self._half_open_until_s = 0.0
        self._loop.call_soon_threadsafe(self._reset_vanishing)

    def _reset_vanishing(self) -> None:
        for link in list(self._links):
            if link.vanishing:
                link.reset()

    # -- data --------------------------------------------------------------------------------------------------

    async def _serve_connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None, "called as a task"
        link = _Link()
        link.writers.append(writer)
        self._tasks.add(task)
        self._links.add(link)
        link.vanishing = self._loop.time() < self._half_open_until_s
        try:
            try:
                to_reader, to_writer = await asyncio.open_connection(*self._server_at)
            except OSError:
                return  # the server is down; finally resets the client
            link.writers.append(to_writer)
            await asyncio.gather(
                self._pump(link, reader, to_writer, None), self._pump(link, to_reader, writer, self._replaced)
            )
        except ConnectionError, TimeoutError, asyncio.CancelledError:
            return  # the ends see it too
        finally:
            self._tasks.discard(task)
            self._links.discard(link)
            link.reset()

    async def _pump(
        self,
        link: _Link,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        replaced: tuple[bytes, bytes] | None,
    ) -> None:
        while data := await reader.read(min(self.bytes_per_s // 10, CHUNK_BYTES) or CHUNK_BYTES):
            if self.bytes_per_s:
                await asyncio.sleep(len(data) / self.bytes_per_s)
            slowness = self._slowness
            if self._loop.time() < slowness.until_s:
                slowness.pieces += 1
                await asyncio.sleep(slowness.delay_s)
            if link.vanishing:
                continue
            if writer is link.writers[0]:
                self.bytes_to_clients += len(data)
            else:
                self.bytes_to_server += len(data)
            writer.write(data.replace(*replaced) if replaced else data)
            await writer.drain()
        if link.vanishing:
            await asyncio.sleep(max(0.0, self._half_open_until_s - self._loop.time()))
        raise ConnectionResetError("one side ended")
