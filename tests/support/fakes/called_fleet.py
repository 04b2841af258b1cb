"""Simulated devices for remote call tests. Each runs the agent's real call handling with a fake function and faults."""

import asyncio
import contextlib
import socket
import time
from collections import defaultdict
from collections.abc import AsyncIterator
from pathlib import Path
from typing import NamedTuple, Self

from edge_agent.calls.dispatcher import CallDispatcher, CallTarget
from edgewater.protocol.call_messages import Call, json_reply
from stream_jobs.ingest.mqtt_client.one_shot import OneShotMqttClient
from tests.support.processes import Product, edgewater
from tests.support.wait import DEADLINE_S, until


def gateway(folder: Path, mqtt: str, rules: str, *options: str | Path) -> Product:
    """Write `rules` to `rules.toml` and return a gateway process that has not been started."""
    (folder / "rules.toml").write_text(rules)
    command = edgewater("gateway", "--mqtt", mqtt, "--port", "0", "--config", folder / "rules.toml", *options)
    return Product(folder / "run", "gateway", [*command, "--run-dir", folder / "run"])


def port_of(started: Product) -> int:
    """Wait until the gateway is connected to its broker, and return its port."""
    until(lambda: started.ready()["ready"], what="the gateway's broker")
    return int(started.ready()["url"].rpartition(":")[2])


class Device:
    """A simulated device that answers calls.

    `state` is one of: up, slow, failing, stopped (receives its messages later), cut (neither sends nor receives), mute
    (only receives) and killed.
    """

    def __init__(self, name: str, port: int, functions: list[str]) -> None:
        self.name, self.state, self.slow_s = name, "up", 0.3
        self.ran = defaultdict[str, list[float]](list)
        """The start times of the calls, by query string."""
        self._port, self._functions, self._loop = port, functions, asyncio.get_running_loop()
        self.listens = asyncio.Event()
        self._start()

    def _start(self) -> None:
        self._dispatcher = dispatcher = CallDispatcher(self.name, 1.0, self._publish)
        self._client = client = OneShotMqttClient(self.name, None, 5)
        client.on_socket_open = lambda _c, _u, sock: sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # type: ignore[attr-defined]
        client.on_connect = lambda *_: client.subscribe(
            [(topic, 1) for topic in dispatcher.get_topic_filters(self._functions)]
        )  # type: ignore[assignment]
        client.on_subscribe = lambda *_: self._loop.call_soon_threadsafe(self.listens.set)  # type: ignore[assignment]
        client.on_message = lambda _c, _u, message: self._loop.call_soon_threadsafe(
            self._receive, message.topic, bytes(message.payload)
        )  # type: ignore[assignment]
        client.connect("127.0.0.1", self._port)
        client.loop_start()

    def become(self, state: str) -> None:
        """Switch to another state."""
        before, self.state = self.state, state
        if state == "killed":
            self._client.disconnect()
            self._client.loop_stop()
        elif before == "killed":
            self._start()
        self._dispatch()

    def _publish(self, topic: str, payload: bytes) -> None:
        if self.state not in ("cut", "killed", "mute", "stopped"):
            self._client.publish(topic, payload)

    def _receive(self, topic: str, payload: bytes) -> None:
        if self.state not in ("cut", "killed"):
            self._dispatcher.enqueue_message(topic, payload)
            self._dispatch()

    def _dispatch(self) -> None:
        if self.state not in ("stopped", "killed"):
            self._dispatcher.dispatch(dict.fromkeys(self._functions, CallTarget(1, 4, self._run)))

    def _run(self, call: Call) -> None:
        self.ran[call.query].append(time.monotonic())
        self._loop.call_later(self.slow_s if self.state == "slow" else 0.002, self._done, call)

    def _done(self, call: Call) -> None:
        self._dispatcher.on_reply(json_reply(call.id, self.name, 500 if self.state == "failing" else 200))
        self._dispatch()


@contextlib.asynccontextmanager
async def fleet(count: int, port: int, functions: list[str]) -> AsyncIterator[list[Device]]:
    """Connect `count` devices to the broker at `port`, and yield them once all have subscribed."""
    devices = [Device(f"d{number}", port, functions) for number in range(count)]
    try:
        await asyncio.wait_for(asyncio.gather(*(device.listens.wait() for device in devices)), DEADLINE_S)
        yield devices
    finally:
        for device in devices:
            device.become("killed")


class Answer(NamedTuple):
    """An HTTP response. Header names are in lower case."""

    status: int
    headers: dict[str, str]
    body: bytes
    started_s: float
    took_s: float


class Caller:
    """A minimal HTTP client with one persistent connection to a local port."""

    def __init__(self, port: int) -> None:
        self._port = port

    async def __aenter__(self) -> Self:
        self._reader, self._writer = await asyncio.open_connection("127.0.0.1", self._port)
        return self

    async def __aexit__(self, *_: object) -> None:
        self._writer.close()
        await self._writer.wait_closed()

    async def get(self, path: str) -> Answer:
        """Send a GET request and return the response."""
        started_s = time.monotonic()
        self._writer.write(f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
        first, *lines = (await self._reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
        headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
        body = await self._reader.readexactly(int(headers["content-length"]))
        return Answer(int(first.split()[1]), headers, body, started_s, time.monotonic() - started_s)
