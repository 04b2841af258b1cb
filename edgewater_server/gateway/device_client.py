"""The devices as the gateway reaches them through its brokers: who is there, who serves what, and their answers.

Nothing is sent while nobody calls. **Delivery**: at most once. **Bounds**: DEVICES_MAX offers, the newest.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
import secrets
import time
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from edgewater.errors import DecodeError, quoted
from edgewater.protocol import call_messages
from edgewater.protocol.call_messages import Call, Offer, Probe, Reply
from stream_jobs.mqtt_client.connection import MqttConnection

__all__ = ["Devices", "Heard"]

DEVICES_MAX = 100_000
FRESH_S = 0.25
"""Who has not been heard for so long is asked before it gets a call: silence then means that nothing ran."""
_ASK_AGAIN_S = 1.0
_READ_MAX = 1000

log = logging.getLogger("edgewater.gateway")


class Heard(NamedTuple):
    """A device's last offer, when it came, and through which broker."""

    offer: Offer
    at_s: float
    broker: int

    @property
    def round_trip_s(self) -> float:
        """Of the probe that it answers."""
        return max(0.0, self.at_s - self.offer.asked_s)


class Devices:
    """Made within the event loop; `tick` several times a second. `offered` is told each offer."""

    def __init__(self, urls: Sequence[str], identity: str) -> None:
        self._id = secrets.token_hex(6)
        self._loop = asyncio.get_running_loop()
        self.brokers = [
            MqttConnection(
                url,
                f"edgewater-gateway-{self._id}-{number}",
                [f"{call_messages.ANSWER}{self._id}/+"],
                functools.partial(self._received, number),
                identity=identity,
            )
            for number, url in enumerate(urls)
        ]
        self.heard: dict[str, Heard] = {}
        self.offered: Callable[[str, Offer], None] = lambda _device, _offer: None
        self._watched = dict.fromkeys(self.brokers, (-1, False))
        self._probes: dict[str, asyncio.Future[None]] = {}
        self._replies: dict[tuple[str, str], asyncio.Future[Reply]] = {}

    @property
    def connected(self) -> bool:
        """Whether some broker is there."""
        return any(broker.connected for broker in self.brokers)

    def ask_all(self, function: str) -> None:
        """Have those offer themselves that serve it."""
        self._tell(self.brokers, call_messages.WANTED + function, Probe(self._id, time.monotonic()))

    async def reached(self, device: str, until_s: float) -> Heard | None:
        """Its offer of just now; None where it does not answer in time."""
        since_s = time.monotonic() - FRESH_S
        while (heard := self.heard.get(device)) is None or heard.at_s < since_s:
            now_s = time.monotonic()
            if now_s >= until_s:
                return None
            if device not in self._probes:
                self._probes[device] = probe = self._loop.create_future()
                self._loop.call_later(_ASK_AGAIN_S, self._probed, device, probe)
                self._tell(self.brokers, call_messages.CALL + device, Probe(self._id, now_s))
            await asyncio.wait([self._probes[device]], timeout=until_s - now_s)
        return heard

    @contextlib.contextmanager
    def calling(self, device: str, heard: Heard, call: Call, deadline_s: float) -> Iterator[asyncio.Future[Reply]]:
        """Send it once; the reply that may come."""
        # Earlier by what a `too-late` needs to get here.
        begin_by_s = deadline_s - min(0.5, (deadline_s - time.monotonic()) / 10)
        call = replace(
            call,
            gateway=self._id,
            id=call.id[:32] + secrets.token_hex(8),
            session=heard.offer.session,
            deadline_s=heard.offer.clock_s + begin_by_s - heard.at_s,
        )
        self._replies[device, call.id] = self._loop.create_future()
        try:
            self._tell([self.brokers[heard.broker]], call_messages.CALL + device, call)
            yield self._replies[device, call.id]
        finally:
            del self._replies[device, call.id]

    def _probed(self, device: str, probe: asyncio.Future[None] | None) -> None:
        if probe is not None and not probe.done():
            self._probes.pop(device).set_result(None)

    def _received(self, broker: int, topic: str, payload: bytes) -> bool:
        # The broker lets a device write under its own name only.
        device = topic.rpartition("/")[2]
        try:
            message = call_messages.decode(payload)
        except DecodeError as error:
            log.warning("device %s: %s", quoted(device), error)
            return True
        if isinstance(message, Offer):
            if self.heard.pop(device, None) is None and len(self.heard) >= DEVICES_MAX:
                del self.heard[next(iter(self.heard))]
            self.heard[device] = Heard(message, time.monotonic(), broker)
            self.offered(device, message)
            self._probed(device, self._probes.get(device))
        elif isinstance(message, Reply) and (reply := self._replies.get((device, message.id))) and not reply.done():
            reply.set_result(message)
        return True

    def _tell(self, brokers: Sequence[MqttConnection], topic: str, message: Probe | Call) -> None:
        for broker in brokers:
            broker.tell(topic, call_messages.encode(message))
            self._write(broker)

    def tick(self) -> None:
        """Keep the connections."""
        for broker in self.brokers:
            broker.tick(time.monotonic())
            self._write(broker)

    def _read(self, broker: MqttConnection) -> None:
        broker.read(_READ_MAX)
        if broker.unread:
            self._loop.call_soon(self._read, broker)
        self._write(broker)

    def _write(self, broker: MqttConnection) -> None:
        """Send what waits, and watch the socket as it is then."""
        if broker.wants_write and broker.fileno() >= 0:
            broker.write()
        before, now = self._watched[broker], (broker.fileno(), broker.wants_write)
        if now == before:
            return
        self._watched[broker] = now
        if before[0] >= 0:
            with contextlib.suppress(OSError):  # of a socket that is closed; the loop forgets it all the same
                self._loop.remove_writer(before[0])
            self._loop.remove_reader(before[0])
        if now[0] >= 0:
            self._loop.add_reader(now[0], self._read, broker)
            if now[1]:
                self._loop.add_writer(now[0], self._write, broker)
