"""Load balancing strategies: random, round-robin, weighted, least busy of two, and consistent hashing.

The agent chooses its MQTT broker with one of the first three. The gateway chooses a device with any of them. The caller
tracks which endpoints are down and passes them as `excluded`. The weighted strategy is nginx's smooth weighted
round-robin: the weights 5, 1, 1 give a a b a c a a rather than five a's in a row.

A thousand agents are a thousand balancers that each pick only once. The first pick, and the first after an endpoint
fails, is therefore random (by weight, if there are weights). Otherwise all agents would start at the heaviest endpoint,
and all that lose an endpoint would fail over to the same one.

Limits: an agent has 1 to 64 endpoints.
"""

from __future__ import annotations

import hashlib
import math
import random
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import Protocol

from edgewater.errors import RejectError, SettingsError, quote_value, redact_url

STRATEGIES = ("random", "round-robin", "weighted")
CALL_STRATEGIES = ("least-busy", *STRATEGIES, "hash")
_ENDPOINTS_MAX = 64


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A URL and its relative weight. An endpoint with weight 0 is used only if no other is available."""

    url: str
    weight: float = 1.0


class Balancer(Protocol):
    """A load balancing strategy over a fixed set of endpoints."""

    def pick(self, excluded: AbstractSet[str] = frozenset(), _key: str = "", /) -> Endpoint:
        """Return an endpoint whose URL is not in `excluded`. If all are excluded, choose among all of them."""
        ...


def _candidates(endpoints: Sequence[Endpoint], excluded: AbstractSet[str]) -> list[Endpoint]:
    return [endpoint for endpoint in endpoints if endpoint.url not in excluded] or list(endpoints)


class RandomChoice:
    """Pick uniformly at random."""

    def __init__(self, endpoints: Sequence[Endpoint], generator: random.Random) -> None:
        self._endpoints = tuple(endpoints)
        self._generator = generator

    def pick(self, excluded: AbstractSet[str] = frozenset(), _key: str = "", /) -> Endpoint:
        return self._generator.choice(_candidates(self._endpoints, excluded))


class RoundRobin:
    """Pick the endpoints in turn, in an order that is shuffled for each balancer."""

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


class WeightedRoundRobin:
    """Smooth weighted round-robin. Whenever the set of candidates changes, the next pick is random by weight."""

    def __init__(self, endpoints: Sequence[Endpoint], generator: random.Random) -> None:
        self._endpoints = tuple(endpoints)
        self._generator = generator
        self._weights: dict[Endpoint, float] = {}
        self._credit: dict[Endpoint, float] = {}

    def pick(self, excluded: AbstractSet[str] = frozenset(), _key: str = "", /) -> Endpoint:
        allowed = [endpoint for endpoint in self._endpoints if endpoint.url not in excluded]
        weighted = [endpoint for endpoint in allowed if endpoint.weight > 0]
        allowed = weighted or allowed or list(self._endpoints)
        weights = {endpoint: endpoint.weight for endpoint in allowed}
        if not any(weights.values()):
            weights = dict.fromkeys(allowed, 1.0)

        if weights != self._weights:
            self._weights = weights
            self._credit = dict.fromkeys(allowed, 0.0)
            (chosen,) = self._generator.choices(allowed, list(weights.values()))
        else:
            chosen = max(allowed, key=lambda endpoint: self._credit[endpoint] + weights[endpoint])

        for endpoint, weight in weights.items():
            self._credit[endpoint] += weight
        self._credit[chosen] -= sum(weights.values())
        return chosen


class LeastBusy:
    """Draw two endpoints at random and pick the one with fewer calls in flight.

    The random draw keeps several balancers from all choosing the same endpoint.
    """

    def __init__(self, endpoints: Sequence[Endpoint], generator: random.Random, busy: Mapping[str, int]) -> None:
        self._endpoints = tuple(endpoints)
        self._generator = generator
        self._busy = busy

    def pick(self, excluded: AbstractSet[str] = frozenset(), _key: str = "", /) -> Endpoint:
        allowed = _candidates(self._endpoints, excluded)
        drawn = self._generator.sample(allowed, min(2, len(allowed)))
        return min(drawn, key=lambda endpoint: self._busy.get(endpoint.url, 0))


class ConsistentHash:
    """Weighted rendezvous hashing. All balancers agree, and only the keys of an added or removed endpoint move."""

    def __init__(self, endpoints: Sequence[Endpoint]) -> None:
        self._endpoints = tuple(endpoints)

    def pick(self, excluded: AbstractSet[str] = frozenset(), key: str = "", /) -> Endpoint:
        def score(endpoint: Endpoint) -> tuple[float, int]:
            hashed = int.from_bytes(hashlib.blake2b(f"{endpoint.url}/{key}".encode(), digest_size=6).digest())
            fraction = (hashed + 0.5) / 2**48  # It is never 0 or 1, so its logarithm can be a divisor.
            return -endpoint.weight / math.log(fraction), hashed

        return max(_candidates(self._endpoints, excluded), key=score)


def create_call_balancer(
    strategy: str, endpoints: Sequence[Endpoint], generator: random.Random, busy: Mapping[str, int]
) -> Balancer:
    """Create a balancer for one of CALL_STRATEGIES. The caller keeps `busy` up to date with the calls in flight per
    URL.
    """
    if strategy == "least-busy":
        return LeastBusy(endpoints, generator, busy)
    if strategy == "hash":
        return ConsistentHash(endpoints)
    if strategy == "random":
        return RandomChoice(endpoints, generator)
    if strategy == "round-robin":
        return RoundRobin(endpoints, generator)
    return WeightedRoundRobin(endpoints, generator)


def create_balancer(strategy: str, endpoints: Sequence[Endpoint], generator: random.Random) -> Balancer:
    """Create a balancer for one of STRATEGIES. Raise SettingsError if the strategy or the endpoints are invalid."""
    if not 1 <= len(endpoints) <= _ENDPOINTS_MAX:
        raise SettingsError(f"{len(endpoints)} endpoints given; give 1 to {_ENDPOINTS_MAX}")
    if len({endpoint.url for endpoint in endpoints}) != len(endpoints):
        raise SettingsError("an endpoint is given twice; use weights to give one a larger share")
    if strategy in STRATEGIES:
        return create_call_balancer(strategy, endpoints, generator, {})
    raise SettingsError(f"balancing strategy {quote_value(strategy)} is unknown; use one of {', '.join(STRATEGIES)}")


def parse_endpoints(text: str) -> tuple[Endpoint, ...]:
    """Parse `url[;weight=N][,url...]`. Raise RejectError for an invalid option."""
    endpoints = []
    for part in filter(None, (piece.strip() for piece in text.split(","))):
        url, _, option = part.partition(";")
        weight = _parse_weight(option) if option else 1.0
        endpoints.append(Endpoint(url.strip(), weight))
    return tuple(endpoints)


def _parse_weight(option: str) -> float:
    name, _, number = option.partition("=")
    try:
        weight = float(number)
    except ValueError:
        weight = -1.0
    if name.strip() == "weight" and 0 <= weight <= 1000:
        return weight

    # A user or password with a ; in it ends up here.
    masked = f"***@{option.rpartition('@')[2]}" if "@" in option else option
    raise RejectError(
        f"endpoint option {quote_value(redact_url(masked))} is unknown; "
        "write url;weight=N with N from 0 to 1000, and %3B for a ; within a URL"
    )
