"""Chooses a device for a call, and another one where that is allowed.

**Delivery**: a call that is known not to have run goes to another device; one that failed or may have run only when its
rule says `safe`, and the budget allows. It ends by its deadline. **Bounds**: TRIES_MAX devices for a call,
FUNCTIONS_MAX functions remembered; a choice takes time in proportion to the devices that serve the function.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from edgewater.protocol.call_messages import Call, Offer, Reply, failure
from edgewater.protocol.load_balancing import Balancer, Endpoint, chooser

from .call_rules import Rule, among
from .circuit_breaker import Health
from .device_client import FRESH_S, Devices

__all__ = ["Pool", "Router", "Wish"]

TRIES_MAX = 6
FUNCTIONS_MAX = 1000
SEARCH_S = 3.0
"""So long a device may take to say that it is there, when there is no other."""
_REFRESH_S, _OFFERS_A_SECOND = 2.0, 100
_GATHER_S = 0.05


@dataclass(slots=True)
class Wish:
    """A call, for one `device`, one of a `site`, or any; `route` gets each try: device, end and milliseconds."""

    call: Call
    rule: Rule
    deadline_s: float
    device: str = ""
    site: str = ""
    key: str = ""
    route: list[tuple[str, str, float]] = field(default_factory=list)


@dataclass(slots=True)
class Pool:
    """The devices that serve one function."""

    members: dict[str, Endpoint] = field(default_factory=dict)
    health: Health = field(default_factory=Health)
    choosers: dict[tuple[Rule, str], tuple[list[Endpoint], Balancer]] = field(default_factory=dict)
    asked_s: float = float("-inf")
    gathered_s: float = 0.0


class Router:
    """`site_of` says where a device is."""

    def __init__(self, devices: Devices, site_of: Callable[[str], str | None]) -> None:
        self._devices = devices
        self._site_of = site_of
        self._generator = random.Random()
        self.pools: dict[str, Pool] = {}
        devices.offered = self._offered

    def _offered(self, device: str, offer: Offer) -> None:
        for function, pool in self.pools.items():
            if function in offer.functions:
                pool.members[device] = Endpoint(device, offer.weight)
            else:
                pool.members.pop(device, None)

    async def call(self, wish: Wish) -> Reply:
        """The function's answer, or why there is none."""
        function = wish.call.function
        if not self._devices.connected:
            return failure("", "refused", 503, "the gateway reaches no MQTT broker")
        pool = self.pools[function] = self.pools.pop(function) if function in self.pools else Pool()
        if len(self.pools) > FUNCTIONS_MAX:
            del self.pools[next(iter(self.pools))]
        pool.health.called()
        if not wish.device:
            await self._search(pool, wish)
        whose = f" of site {wish.site}" if wish.site else ""
        reply = failure("", "refused", 503, f"no device{whose} that serves {function} answers")
        ran = None
        while len(wish.route) < TRIES_MAX and time.monotonic() < wish.deadline_s:
            device, last = self._choose(pool, wish)
            if not device:
                break
            began_s = time.monotonic()
            pool.health.busy[device] += 1
            try:
                reply = await self._try(pool.health, device, wish, last=last)
            finally:
                pool.health.busy.subtract([device])
                if not pool.health.busy[device]:
                    del pool.health.busy[device]
            wish.route.append((device, f"{reply.outcome} {reply.status}", round(1e3 * (time.monotonic() - began_s), 1)))
            if reply.outcome in ("done", "unknown"):
                ran = reply
                if reply.status < 500 or last or not wish.rule.safe or not pool.health.retry():
                    break
        # `Not run` is said only where it holds of every try.
        return ran or reply

    async def _search(self, pool: Pool, wish: Wish) -> None:
        """Ask now and then who serves it, and wait where nobody is known."""
        until_s = min(wish.deadline_s, time.monotonic() + SEARCH_S) - _GATHER_S
        while True:
            now_s = time.monotonic()
            every_s = _REFRESH_S + len(pool.members) / _OFFERS_A_SECOND if pool.members else 2 * FRESH_S
            if now_s >= pool.asked_s + every_s:
                heard = self._devices.heard
                pool.members = {
                    name: one for name, one in pool.members.items() if name in heard and heard[name].at_s > pool.asked_s
                }
                if now_s >= pool.asked_s + 10 * every_s:
                    pool.gathered_s = now_s + _GATHER_S
                pool.asked_s = now_s
                self._devices.ask_all(wish.call.function)
            if now_s >= until_s or (now_s >= pool.gathered_s and any(self._fits(name, wish) for name in pool.members)):
                return
            await asyncio.sleep(_GATHER_S)

    def _fits(self, device: str, wish: Wish) -> bool:
        return (not wish.site or self._site_of(device) == wish.site) and among(device, wish.rule.devices)

    def _choose(self, pool: Pool, wish: Wish) -> tuple[str, bool]:
        """A device that was not tried, if there is one; and whether it is the last."""
        if wish.device:
            return "" if wish.route else wish.device, True
        endpoints = [one for name, one in pool.members.items() if self._fits(name, wish)]
        tried = {device for device, _, _ in wish.route}
        left = {one.url for one in endpoints} - tried
        if not left:
            return "", True
        known, choice = pool.choosers.get((wish.rule, wish.site), (None, None))
        if choice is None or known != endpoints:
            choice = chooser(wish.rule.strategy, endpoints, self._generator, pool.health.busy)
            pool.choosers[wish.rule, wish.site] = endpoints, choice
        resting = pool.health.resting(time.monotonic())
        return choice.pick(tried if left <= resting else tried | resting, wish.key).url, len(left) == 1

    def _patience(self, device: str, wish: Wish) -> float:
        """Until when to wait for a sign of life, where another device could be asked."""
        heard, now_s = self._devices.heard.get(device), time.monotonic()
        return now_s + min(FRESH_S + 3 * (heard.round_trip_s if heard else 0), (wish.deadline_s - now_s) / 3)

    async def _try(self, health: Health, device: str, wish: Wish, *, last: bool) -> Reply:
        began_s = time.monotonic()
        until_s = min(wish.deadline_s, began_s + SEARCH_S) if last else self._patience(device, wish)
        heard = await self._devices.reached(device, until_s)
        if heard is None:
            if not wish.device:
                health.rest(device, time.monotonic())
            why = f"{device} does not answer in {until_s - began_s:.1f} s: it is away, or its setting calls is off"
            return failure("", "refused", 503, why)
        if wish.call.function not in heard.offer.functions:
            names = ", ".join(name for name in heard.offer.functions if not name.startswith("@")) or "nothing"
            return failure("", "refused", 503, f"{device} does not run {wish.call.function} now; it serves {names}")
        with self._devices.calling(device, heard, wish.call, wish.deadline_s) as reply:
            while not reply.done() and (left_s := wish.deadline_s - time.monotonic()) > 0:
                await asyncio.wait([reply], timeout=left_s if last else min(left_s, FRESH_S + heard.round_trip_s))
                # A long call is no lost one: its device still answers.
                if not reply.done() and not last:
                    again = await self._devices.reached(device, self._patience(device, wish))
                    if again is None or again.offer.session != heard.offer.session:
                        health.rest(device, time.monotonic())
                        if wish.rule.safe:
                            break
                        last = True
        now_s = time.monotonic()
        health.answered(device, now_s, now_s - began_s, failed=not reply.done() or reply.result().status >= 500)
        if reply.done():
            return reply.result()
        why = f"{device} was sent the call, and gave no answer in {now_s - began_s:.1f} s; it may have run"
        return failure("", "unknown", 504, why)
