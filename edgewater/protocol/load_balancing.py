"""Choosing one of several endpoints: random, round-robin, weighted, the less busy of two, by the hash of a key.

The agent chooses its MQTT broker with the first three, the gateway a device with any. Who is
down is the caller's knowledge, given as `excluded`. Weighted is nginx's smooth weighted round-robin: of
weights 5, 1, 1 it makes a a b a c a a, never five of one in a row when others wait.

A thousand agents are a thousand choosers that each pick once: so where a chooser begins, and where it goes when its
endpoint fails, is drawn at random, by the weights where there are any. Otherwise all would begin at the heaviest, and
all that lose one endpoint would go to the same next.

**Bounds**: an agent has 1 to 64 endpoints.
"""

from __future__ import annotations

import hashlib
import math
import random
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import Protocol

from edgewater.errors import RejectError, SettingsError, quoted, redacted

__all__ = [
    "CALL_STRATEGIES",
    "STRATEGIES",
    "Balancer",
    "Endpoint",
    "RandomChoice",
    "RoundRobin",
    "Weighted",
    "balancer",
    "chooser",
    "parse_endpoints",
]

STRATEGIES = ("random", "round-robin", "weighted")
CALL_STRATEGIES = ("least-busy", *STRATEGIES, "hash")
_ENDPOINTS_MAX = 64


@dataclass(frozen=True, slots=True)
class Endpoint:
    """Where to connect, and its share (1.0 is one share; 0 means: only when no other is left)."""

    url: str
    weight: float = 1.0


class Balancer(Protocol):
    """One strategy over fixed endpoints."""

    def pick(self, excluded: AbstractSet[str] = frozenset(), _key: str = "", /) -> Endpoint:
        """An endpoint whose url is not in `excluded`; when all are excluded, one of all."""
        ...


def _candidates(endpoints: Sequence[Endpoint], excluded: AbstractSet[str]) -> list[Endpoint]:
    return [endpoint for endpoint in endpoints if endpoint.url not in excluded] or list(endpoints)


class RandomChoice:
    """Each pick independent and uniform."""

    def __init__(self, endpoints: Sequence[Endpoint], generator: random.Random) -> None:
        self._endpoints = tuple(endpoints)
        self._generator = generator

    def pick(self, excluded: AbstractSet[str] = frozenset(), _key: str = "", /) -> Endpoint:
        return self._generator.choice(_candidates(self._endpoints, excluded))


class RoundRobin:
    """One after the other, in an order of this chooser's own."""

    def __init__(self, endpoints: Sequence[Endpoint], generator: random.Random) -> None:
        self._endpoints = generator.sample(endpoints, len(endpoints))
        self._next = 0

    def pick(self, excluded: AbstractSet[str] = frozenset(), _key: str = "", /) -> Endpoint:
        allowed = _candidates(self._endpoints, excluded)
        while True:
            chosen = self._endpoints[self._next % len(self._endpoints)]
            self._next += 1
            if chosen in allowed:
                return chosen


class Weighted:
    """Smooth weighted round-robin; the first pick among other candidates than before is drawn by weight."""

    def __init__(self, endpoints: Sequence[Endpoint], generator: random.Random) -> None:
        self._endpoints = tuple(endpoints)
        self._generator = generator
        self._weights: dict[Endpoint, float] = {}
        self._credit: dict[Endpoint, float] = {}

    def pick(self, excluded: AbstractSet[str] = frozenset(), _key: str = "", /) -> Endpoint:
        allowed = [each for each in self._endpoints if each.url not in excluded]
        allowed = [each for each in allowed if each.weight > 0] or allowed or list(self._endpoints)
        weights = {each: each.weight for each in allowed}
        if not any(weights.values()):
            weights = dict.fromkeys(allowed, 1.0)
        if weights != self._weights:
            self._weights, self._credit = weights, dict.fromkeys(allowed, 0.0)
            (chosen,) = self._generator.choices(allowed, list(weights.values()))
        else:
            chosen = max(allowed, key=lambda each: self._credit[each] + weights[each])
        for each, weight in weights.items():
            self._credit[each] += weight
        self._credit[chosen] -= sum(weights.values())
        return chosen


class LeastBusy:
    """Of two drawn at random, the one with less under way; several choosers so do not all run to the same."""

    def __init__(self, endpoints: Sequence[Endpoint], generator: random.Random, busy: Mapping[str, int]) -> None:
        self._endpoints = tuple(endpoints)
        self._generator = generator
        self._busy = busy

    def pick(self, excluded: AbstractSet[str] = frozenset(), _key: str = "", /) -> Endpoint:
        allowed = _candidates(self._endpoints, excluded)
        return min(self._generator.sample(allowed, min(2, len(allowed))), key=lambda one: self._busy.get(one.url, 0))


class ConsistentHash:
    """Weighted rendezvous hashing: all choosers agree, and only the keys of who joins or leaves move."""

    def __init__(self, endpoints: Sequence[Endpoint]) -> None:
        self._endpoints = tuple(endpoints)

    def pick(self, excluded: AbstractSet[str] = frozenset(), key: str = "", /) -> Endpoint:
        def score(endpoint: Endpoint) -> tuple[float, int]:
            drawn = int.from_bytes(hashlib.blake2b(f"{endpoint.url}/{key}".encode(), digest_size=6).digest())
            return -endpoint.weight / math.log((drawn + 0.5) / 2**48), drawn

        return max(_candidates(self._endpoints, excluded), key=score)


def chooser(
    strategy: str, endpoints: Sequence[Endpoint], generator: random.Random, busy: Mapping[str, int]
) -> Balancer:
    """One of CALL_STRATEGIES; `busy` is what each endpoint has under way, as its owner keeps it."""
    if strategy == "least-busy":
        return LeastBusy(endpoints, generator, busy)
    if strategy == "hash":
        return ConsistentHash(endpoints)
    if strategy == "random":
        return RandomChoice(endpoints, generator)
    return RoundRobin(endpoints, generator) if strategy == "round-robin" else Weighted(endpoints, generator)


def balancer(strategy: str, endpoints: Sequence[Endpoint], generator: random.Random) -> Balancer:
    """The strategy named `strategy`, one of STRATEGIES, over `endpoints`."""
    if not 1 <= len(endpoints) <= _ENDPOINTS_MAX:
        raise SettingsError(f"{len(endpoints)} endpoints given; give 1 to {_ENDPOINTS_MAX}")
    if len({endpoint.url for endpoint in endpoints}) != len(endpoints):
        raise SettingsError("an endpoint is given twice; use weights to give one a larger share")
    if strategy in STRATEGIES:
        return chooser(strategy, endpoints, generator, {})
    raise SettingsError(f"balancing strategy {quoted(strategy)} is unknown; use one of {', '.join(STRATEGIES)}")


def parse_endpoints(text: str) -> tuple[Endpoint, ...]:
    """`url[;weight=N][,url...]` as endpoints; RejectError names what is wrong."""
    endpoints = []
    for part in filter(None, (piece.strip() for piece in text.split(","))):
        url, _, option = part.partition(";")
        weight = 1.0
        if option:
            name, _, number = option.partition("=")
            try:
                weight = float(number)
            except ValueError:
                weight = -1.0
            if name.strip() != "weight" or not 0 <= weight <= 1000:
                # A user or password with a ; in it ends up here.
                shown = f"***@{option.rpartition('@')[2]}" if "@" in option else option
                raise RejectError(
                    f"endpoint option {quoted(redacted(shown))} is unknown; write url;weight=N with N from 0 to 1000, "
                    "and %3B for a ; within a URL"
                )
        endpoints.append(Endpoint(url.strip(), weight))
    return tuple(endpoints)
