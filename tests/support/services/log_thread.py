"""Run the embedded Kafka server in a thread of the test process. It starts in milliseconds but does not apply
retention.

    with log_thread(tmp_path) as log:
        LogProducer(log.bootstrap_servers)
"""

import asyncio
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from edgewater.system.clock import SystemClock
from edgewater_server.brokers.log_server.connection import KafkaConnection
from edgewater_server.brokers.log_server.connection_pool import ConnectionPool
from edgewater_server.brokers.log_server.group_commit import GroupCommitter
from edgewater_server.brokers.log_server.group_coordinator import GroupCoordinator
from edgewater_server.brokers.log_server.handlers import BrokerContext
from edgewater_server.brokers.log_server.settings import LogSettings
from edgewater_server.brokers.log_server.store import LogStore
from tests.support.wait import DEADLINE_S


@dataclass(frozen=True)
class LogThread:
    """A running log server: its address, its connections and the means to stop it."""

    bootstrap_servers: str
    connections: ConnectionPool
    loop: asyncio.AbstractEventLoop
    ended: asyncio.Event


@contextmanager
def log_thread(directory: Path) -> Iterator[LogThread]:
    """Run a log server with its data in `directory`, on a free port."""
    started: Future[LogThread] = Future()
    with ThreadPoolExecutor(1, "log") as thread:
        serving = thread.submit(asyncio.run, _serve(LogSettings(dir=directory), started))
        serving.add_done_callback(lambda _: started.cancel())
        try:
            log = started.result(DEADLINE_S)
            try:
                yield log
            finally:
                log.loop.call_soon_threadsafe(log.ended.set)
        finally:
            serving.result(DEADLINE_S)


async def _serve(settings: LogSettings, started: Future[LogThread]) -> None:
    loop = asyncio.get_running_loop()
    durability, connections, ended = GroupCommitter(loop), ConnectionPool(settings), asyncio.Event()
    with LogStore(settings, durability) as store:
        coordinator = GroupCoordinator(settings, store.offsets, loop)
        broker = BrokerContext(
            settings, store, coordinator, SystemClock(), loop, "127.0.0.1", 0, unsent=connections.unsent
        )
        server = await loop.create_server(lambda: KafkaConnection(broker, connections), "127.0.0.1", 0)
        broker.port = server.sockets[0].getsockname()[1]
        started.set_result(LogThread(f"127.0.0.1:{broker.port}", connections, loop, ended))
        await ended.wait()
        server.close()
        await durability.drain()
        coordinator.close()
        for client in list(connections.open):
            client.close()
        await asyncio.sleep(0)
    durability.stop()
