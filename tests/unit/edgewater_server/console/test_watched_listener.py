"""A client counts as a use of the console before the web server knows of it."""

import asyncio
from types import SimpleNamespace

from edgewater_server.console import watched_listener
from edgewater_server.console.watched_listener import UNUSED_S, WatchedListener
from edgewater_server.serving.listener import open_listener


def test_client_that_the_event_loop_accepts_counts_as_a_use(monkeypatch):
    clock = SimpleNamespace(monotonic=lambda: 0.0)
    monkeypatch.setattr(watched_listener, "time", clock)

    async def connect_once(listener):
        async with await asyncio.start_server(lambda _reader, writer: writer.close(), sock=listener):
            reader, writer = await asyncio.open_connection(*listener.getsockname())
            await reader.read()
            writer.close()

    with WatchedListener(open_listener("127.0.0.1", 0)) as listener:
        clock.monotonic = lambda: UNUSED_S
        assert listener.is_unused
        asyncio.run(connect_once(listener))
        assert not listener.is_unused
