"""The gateway's MQTT side: probe devices, collect their offers (the functions they serve), and send them calls.

No messages are sent while there are no calls.

Guarantees: a call is sent at most once.

Limits: the newest DEVICES_MAX offers are cached.
"""

import asyncio
import contextlib
import logging
import secrets
import time
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from edgewater.errors import DecodeError, quote_value
from edgewater.protocol import call_messages
from edgewater.protocol.call_messages import Call, Offer, Probe, Reply
from edgewater_server.fleet.broker_pool import BrokerPool
from stream_jobs.ingest.mqtt_client.connection import MqttConnection

DEVICES_MAX = 100_000
FRESH_S = 0.25
"""A device whose offer is older than this is probed before a call. If the probe times out, nothing has run."""
_PROBE_RETRY_S = 1.0

log = logging.getLogger("edgewater.gateway")


class ReceivedOffer(NamedTuple):
    """A device's latest offer, its arrival time, and the index of the broker that delivered it."""

    offer: Offer
    at_s: float
    broker: int

    @property
    def round_trip_s(self) -> float:
        """The time from sending the probe to receiving this offer."""
        return max(0.0, self.at_s - self.offer.asked_s)


class DeviceClient:
    """Exchanges messages with devices through all brokers.

    Create it inside the event loop, and call `tick()` several times a second. The `on_offer` callback receives every
    offer.
    """

    def __init__(self, urls: Sequence[str], identity: str) -> None:
        self._id = secrets.token_hex(6)
        self._loop = asyncio.get_running_loop()
        replies = f"{call_messages.REPLY_TOPIC_PREFIX}{self._id}/+"
        self._pool = BrokerPool(urls, "gateway", replies, self._on_message, identity)
        self.brokers = self._pool.brokers
        self.offers: dict[str, ReceivedOffer] = {}
        self.on_offer: Callable[[str, Offer], None] = lambda _device, _offer: None
        self._probes: dict[str, asyncio.Future[None]] = {}
        self._replies: dict[tuple[str, str], asyncio.Future[Reply]] = {}

    @property
    def connected(self) -> bool:
        """True if at least one broker is connected."""
        return self._pool.connected

    def is_connecting(self, *, with_other_hosts: bool) -> bool:
        """Return True if a broker is neither connected nor known to be unreachable."""
        awaited = [broker for broker in self.brokers if with_other_hosts or broker not in self._pool.on_other_hosts]
        return not all(broker.connected or broker.state == "unreachable" for broker in awaited)

    def request_offers(self, function: str) -> None:
        """Ask all devices that serve `function` to send an offer."""
        self._publish(self.brokers, call_messages.DISCOVERY_TOPIC_PREFIX + function, Probe(self._id, time.monotonic()))

    async def get_fresh_offer(self, device: str, until_s: float) -> ReceivedOffer | None:
        """Return a fresh offer, probing the device if needed. Return None if it does not respond by `until_s`."""
        since_s = time.monotonic() - FRESH_S
        while (received := self.offers.get(device)) is None or received.at_s < since_s:
            now_s = time.monotonic()
            if now_s >= until_s:
                return None
            if device not in self._probes:
                self._probes[device] = probe = self._loop.create_future()
                self._loop.call_later(_PROBE_RETRY_S, self._finish_probe, device, probe)
                self._publish(self.brokers, call_messages.CALL_TOPIC_PREFIX + device, Probe(self._id, now_s))
            await asyncio.wait([self._probes[device]], timeout=until_s - now_s)
        return received

    @contextlib.contextmanager
    def send_call(
        self, device: str, received: ReceivedOffer, call: Call, deadline_s: float
    ) -> Iterator[asyncio.Future[Reply]]:
        """Send the call once, and provide a future for its reply."""
        # The device's deadline is earlier, to leave time for a `too-late` reply to get here.
        start_by_s = deadline_s - min(0.5, (deadline_s - time.monotonic()) / 10)
        call = replace(
            call,
            gateway=self._id,
            id=call.id[:32] + secrets.token_hex(8),
            session=received.offer.session,
            deadline_s=received.offer.clock_s + start_by_s - received.at_s,
        )
        self._replies[device, call.id] = self._loop.create_future()
        try:
            self._publish([self.brokers[received.broker]], call_messages.CALL_TOPIC_PREFIX + device, call)
            yield self._replies[device, call.id]
        finally:
            del self._replies[device, call.id]

    def _finish_probe(self, device: str, probe: asyncio.Future[None] | None) -> None:
        if probe is not None and not probe.done():
            self._probes.pop(device).set_result(None)

    def _on_message(self, broker: int, topic: str, payload: bytes) -> None:
        # The name can be trusted, because the broker lets a device publish only under its own name.
        device = topic.rpartition("/")[2]
        try:
            message = call_messages.decode(payload)
        except DecodeError as error:
            log.warning("device %s: %s", quote_value(device), error)
            return
        if isinstance(message, Offer):
            known = self.offers.get(device)
            if known is not None and known.broker != broker and message.asked_s < known.offer.asked_s:
                return  # It was delayed at a broker that the device has left.
            if self.offers.pop(device, None) is None and len(self.offers) >= DEVICES_MAX:
                del self.offers[next(iter(self.offers))]
            self.offers[device] = ReceivedOffer(message, time.monotonic(), broker)
            self.on_offer(device, message)
            self._finish_probe(device, self._probes.get(device))
        elif isinstance(message, Reply) and (reply := self._replies.get((device, message.id))) and not reply.done():
            reply.set_result(message)

    def _publish(self, brokers: Sequence[MqttConnection], topic: str, message: Probe | Call) -> None:
        for broker in brokers:
            self._pool.publish(broker, topic, call_messages.encode(message))

    def tick(self) -> None:
        """Keep the broker connections alive, and reconnect those that were lost."""
        self._pool.tick()
