"""The console's process: `edgewater console`, until SIGTERM or SIGINT, alone or as a part of `edgewater up`.

Until somebody can sign in it listens on this machine alone, whatever `host` says.

**Delivery**: reads, and keeps nothing. **Bounds**: it takes the processor that rows leave, and when memory gets
short, the system ends it before those that they need.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import socket
from collections.abc import Callable
from pathlib import Path

from edgewater.system.listen_addresses import client_host, host_port, is_loopback
from edgewater.system.status_file import StatusFile
from edgewater_server.web_server import WebServer, listening

from .app import Console
from .auth import Access
from .security_middleware import HERE
from .status_poller import LOOK_S, Watch
from .users import Users, has_users

__all__ = ["run"]

_FIRST_TO_GO = "500"
_NICE = 10
_END_S = 2


def run(directory: Path, host: str, port: int, run_dir: Path | None, ready: Callable[[str], None]) -> int:
    """Serve in the foreground; `ready` is told the address. StopError: no port, or no reading of the users."""
    with contextlib.suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text(_FIRST_TO_GO)
    _give_way()
    if not has_users(directory) and not is_loopback(host):
        host = HERE[0]
    with listening(host, port) as listener:
        return asyncio.run(_serve(directory, host, listener, run_dir, ready))


def _give_way() -> None:
    os.nice(_NICE)
    # Linux shares the processors among sessions first, and each part of `edgewater up` has one of its own.
    if os.getsid(0) == os.getpid():
        with contextlib.suppress(OSError):
            Path("/proc/self/autogroup").write_text(str(_NICE))


async def _serve(
    directory: Path, host: str, listener: socket.socket, run_dir: Path | None, ready: Callable[[str], None]
) -> int:
    watch = Watch(directory)
    console = Console(watch)
    console.app.names = HERE if host in HERE else (*HERE, host)
    console.app.access = Access(Users(directory), elsewhere=not is_loopback(host))
    others = tls = None
    if not is_loopback(host):
        from .remote_access import ForOthers

        others = ForOthers(directory, host)
        tls, console.app.names = others.context(), others.names
    server = WebServer(console.app, tls, _END_S)

    def end() -> None:
        console.ending.set()
        server.should_exit = True

    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, end)
    serving = asyncio.create_task(server.serve([listener]))
    port = listener.getsockname()[1]
    status = StatusFile(run_dir, "console")
    ready(f"https://{host_port(others.names[0], port)}" if others else f"http://{host_port(client_host(host), port)}")
    while not serving.done():
        status.write(host=host, port=port)
        await asyncio.to_thread(watch.look)
        if others is not None:
            await asyncio.to_thread(others.look)
            console.app.names = others.names
        await asyncio.wait([serving], timeout=LOOK_S)
    await serving
    return 0
