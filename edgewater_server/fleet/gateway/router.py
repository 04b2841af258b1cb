"""Choose a device for each call, and fail over to another device where that is allowed.

Guarantees: a call that is known not to have run is retried on another device. A call that failed or may have run is
retried only if its rule is `safe` and the retry budget allows it. Every call finishes by its deadline.

Limits: a call is attempted on at most ATTEMPTS_MAX devices, and the pools of FUNCTIONS_MAX functions are cached.
Choosing a device takes time in proportion to the number of devices that serve the function.
"""

import asyncio
import random
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from edgewater.protocol.call_messages import Call, Offer, Reply, error_reply, json_reply
from edgewater.protocol.load_balancing import Balancer, Endpoint, create_call_balancer

from .call_rules import CallRule, matches_any_pattern
from .circuit_breaker import CircuitBreaker
from .device_client import FRESH_S, DeviceClient

ATTEMPTS_MAX = 6
FUNCTIONS_MAX = 1000
DISCOVERY_MIN_S = 3.0
DISCOVERY_MAX_S = 30.0
_REFRESH_S = 2.0
_OFFERS_A_SECOND = 100
_GATHER_S = 0.05
_NOT_CONNECTED = error_reply("", "refused", 503, "the gateway is not connected to any MQTT broker")


@dataclass(slots=True)
class CallRequest:
    """A call for one `device`, for any device of a `site`, or for any device at all.

    Each attempt is appended to `route` as a tuple of device, outcome and duration in milliseconds. `run` identifies
    the process to which the call was last sent.
    """

    call: Call
    rule: CallRule
    deadline_s: float
    device: str = ""
    site: str = ""
    key: str = ""
    route: list[tuple[str, str, float]] = field(default_factory=list)
    run: str = ""

    def get_discovery_deadline(self, now_s: float) -> float:
        """Return the time until which to wait for a probe response when there is no other device to try.

        On a slow link, the response waits behind rows for as long as the call's reply will, so it gets half the time.
        """
        wait_s = min(max(DISCOVERY_MIN_S, (self.deadline_s - now_s) / 2), DISCOVERY_MAX_S)
        return min(self.deadline_s, now_s + wait_s)


@dataclass(slots=True)
class DevicePool:
    """The devices that serve one function."""

    members: dict[str, Endpoint] = field(default_factory=dict)
    health: CircuitBreaker = field(default_factory=CircuitBreaker)
    choosers: dict[tuple[CallRule, str], tuple[list[Endpoint], Balancer]] = field(default_factory=dict)
    asked_s: float = float("-inf")
    gathered_s: float = 0.0


class CallRouter:
    """Routes calls to devices. `site_of` returns the site of a device."""

    def __init__(self, devices: DeviceClient, site_of: Callable[[str], str | None]) -> None:
        self._devices = devices
        self._site_of = site_of
        self._generator = random.Random()
        self.pools: dict[str, DevicePool] = {}
        devices.on_offer = self._update_pools

    def _update_pools(self, device: str, offer: Offer) -> None:
        for function, pool in self.pools.items():
            if function in offer.functions:
                pool.members[device] = Endpoint(device, offer.weight)
            else:
                pool.members.pop(device, None)

    async def call(self, request: CallRequest) -> Reply:
        """Return the function's reply, or an error reply that explains why there is none."""
        function = request.call.function
        if not self._devices.connected:
            return _NOT_CONNECTED
        pool = self.pools[function] = self.pools.pop(function) if function in self.pools else DevicePool()
        if len(self.pools) > FUNCTIONS_MAX:
            del self.pools[next(iter(self.pools))]
        pool.health.record_call()
        if not request.device:
            await self._discover_devices(pool, request)
        site_text = f" of site {request.site}" if request.site else ""
        reply = error_reply("", "refused", 503, f"no device{site_text} that serves {function} responds")
        executed_reply = None
        while len(request.route) < ATTEMPTS_MAX and time.monotonic() < request.deadline_s:
            device, last = self._choose_device(pool, request)
            if not device:
                break
            started_s = time.monotonic()
            pool.health.busy[device] += 1
            try:
                reply = await self._attempt_call(pool.health, device, request, last=last)
            finally:
                pool.health.busy.subtract([device])
                if not pool.health.busy[device]:
                    del pool.health.busy[device]
            request.route.append(
                (device, f"{reply.outcome} {reply.status}", round(1e3 * (time.monotonic() - started_s), 1))
            )
            if reply.outcome in ("done", "unknown"):
                executed_reply = reply
                if reply.status < 500 or last or not request.rule.safe or not pool.health.take_retry():
                    break
        # Report that the call did not run only if that is true of every attempt.
        return executed_reply or reply

    async def read_run(self, request: CallRequest) -> Reply:
        """Reply with the id of the function's current process on `request.device`, without calling the function."""
        if not self._devices.connected:
            return _NOT_CONNECTED

        started_s = time.monotonic()
        until_s = request.get_discovery_deadline(started_s)
        received = await self._devices.get_fresh_offer(request.device, until_s)
        if received is None:
            return _refuse_as_offline(request.device, until_s - started_s)
        if request.call.function not in received.offer.functions:
            return _refuse_as_not_served(request.device, request.call.function, received.offer)

        request.run = received.offer.get_run(request.call.function)
        return json_reply("", {"run": request.run})

    async def _discover_devices(self, pool: DevicePool, request: CallRequest) -> None:
        """Refresh the pool periodically, and wait for offers if it has no eligible device."""
        until_s = request.get_discovery_deadline(time.monotonic()) - _GATHER_S
        while True:
            now_s = time.monotonic()
            interval_s = _REFRESH_S + len(pool.members) / _OFFERS_A_SECOND if pool.members else 2 * FRESH_S
            if now_s >= pool.asked_s + interval_s:
                offers = self._devices.offers
                pool.members = {
                    name: endpoint
                    for name, endpoint in pool.members.items()
                    if name in offers and offers[name].at_s > pool.asked_s
                }
                if now_s >= pool.asked_s + 10 * interval_s:
                    pool.gathered_s = now_s + _GATHER_S
                pool.asked_s = now_s
                self._devices.request_offers(request.call.function)
            if now_s >= until_s or (
                now_s >= pool.gathered_s and any(self._is_eligible(name, request) for name in pool.members)
            ):
                return
            await asyncio.sleep(_GATHER_S)

    def _is_eligible(self, device: str, request: CallRequest) -> bool:
        return (not request.site or self._site_of(device) == request.site) and matches_any_pattern(
            device, request.rule.devices
        )

    def _choose_device(self, pool: DevicePool, request: CallRequest) -> tuple[str, bool]:
        """Return a device that has not been tried ("" if there is none), and whether it is the last candidate."""
        if request.device:
            return "" if request.route else request.device, True
        endpoints = [endpoint for name, endpoint in pool.members.items() if self._is_eligible(name, request)]
        tried = {device for device, _, _ in request.route}
        untried = {endpoint.url for endpoint in endpoints} - tried
        if not untried:
            return "", True
        cached_endpoints, balancer = pool.choosers.get((request.rule, request.site), (None, None))
        if balancer is None or cached_endpoints != endpoints:
            balancer = create_call_balancer(request.rule.strategy, endpoints, self._generator, pool.health.busy)
            pool.choosers[request.rule, request.site] = endpoints, balancer
        cooling_down = pool.health.list_cooling_down(time.monotonic())
        return balancer.pick(tried if untried <= cooling_down else tried | cooling_down, request.key).url, len(
            untried
        ) == 1

    def _get_probe_deadline(self, device: str, request: CallRequest) -> float:
        """Return the time until which to wait for a probe response when another device could be tried."""
        received = self._devices.offers.get(device)
        now_s = time.monotonic()
        return now_s + min(FRESH_S + 3 * (received.round_trip_s if received else 0), (request.deadline_s - now_s) / 3)

    async def _attempt_call(self, breaker: CircuitBreaker, device: str, request: CallRequest, *, last: bool) -> Reply:
        started_s = time.monotonic()
        until_s = request.get_discovery_deadline(started_s) if last else self._get_probe_deadline(device, request)
        received = await self._devices.get_fresh_offer(device, until_s)
        if received is None:
            if not request.device:
                breaker.start_cool_down(device, time.monotonic())
            return _refuse_as_offline(device, until_s - started_s)
        if request.call.function not in received.offer.functions:
            return _refuse_as_not_served(device, request.call.function, received.offer)

        request.run = received.offer.get_run(request.call.function)
        with self._devices.send_call(device, received, request.call, request.deadline_s) as reply:
            while not reply.done() and (remaining_s := request.deadline_s - time.monotonic()) > 0:
                await asyncio.wait(
                    [reply], timeout=remaining_s if last else min(remaining_s, FRESH_S + received.round_trip_s)
                )
                # Tell a slow call from a lost one by checking that the device still responds to probes.
                if not reply.done() and not last:
                    latest = await self._devices.get_fresh_offer(device, self._get_probe_deadline(device, request))
                    if latest is None or latest.offer.session != received.offer.session:
                        breaker.start_cool_down(device, time.monotonic())
                        if request.rule.safe:
                            break
                        last = True
        now_s = time.monotonic()
        breaker.record_result(device, now_s, now_s - started_s, failed=not reply.done() or reply.result().status >= 500)
        if reply.done():
            return reply.result()
        reason = f"{device} was sent the call, but did not respond in {now_s - started_s:.1f} s; the call may have run"
        return error_reply("", "unknown", 504, reason)


def _refuse_as_offline(device: str, waited_s: float) -> Reply:
    reason = f"{device} did not respond in {waited_s:.1f} s: it is offline, or its setting calls is off"
    return error_reply("", "refused", 503, reason)


def _refuse_as_not_served(device: str, function: str, offer: Offer) -> Reply:
    if names := ", ".join(name for name in offer.functions if not name.startswith("@")):
        reason = f"{device} does not run {function} now; it serves {names}"
    else:
        reason = f"{device} is online, but {function} is not running there; check its name and the agent's log"
    return error_reply("", "refused", 503, reason)
