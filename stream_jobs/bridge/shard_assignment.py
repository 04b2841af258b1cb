"""Which shards each bridge serves: the ring over the members of the bridges' group.

Bridges are members of one consumer group; its leader (Kafka's choice) puts all of them on the ring with their weights
and says which shards each gets. The ring sees names and weights only, so every leader would say the same, and when
one of n equal bridges comes or goes about 1/n of the shards move.

**Delivery**: two bridges may serve a shard for a moment, or none; the dedup state makes the first harmless, and devices
keep what they were not told about.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from edgewater import limits
from edgewater.errors import SettingsError, quoted
from edgewater.protocol.sharding import shard_table
from edgewater.protocol.topics import LOG_SHARDS
from stream_jobs.kafka_client import BRIDGES, Member, MemberSettings

from .settings import GROUPED, BridgeSettings, parse_shards

__all__ = ["GROUP", "Serving", "decode_share", "encode_share", "ranges", "shares"]

GROUP = BRIDGES
_NAME_CHARACTERS_MAX = 249
_WEIGHT_LEAST = 0.01
"""Above 0 everybody has a point on the ring."""


def encode_share(shards: frozenset[int]) -> bytes:
    """One bit a shard, as hexadecimal digits: tools take what is in an assignment for text."""
    return format(sum(1 << shard for shard in shards), f"0{limits.SHARDS // 4}x").encode()


def decode_share(data: bytes) -> frozenset[int]:
    """The inverse of `encode_share`; what is none gives no shards."""
    try:
        bits = int(data[: limits.SHARDS // 4], 16)
    except ValueError:
        return frozenset()
    return frozenset(shard for shard in range(limits.SHARDS) if bits >> shard & 1)


def shares(said: Mapping[str, bytes]) -> dict[str, bytes]:
    """What each member gets, from the weight that each said. Where nobody has a weight above 0, all are equal."""
    weights = {name: _weight(data) for name, data in said.items()}
    if not any(weights.values()):
        weights = dict.fromkeys(weights, 1.0)
    owners = shard_table(weights)
    return {
        name: encode_share(frozenset(shard for shard, owner in enumerate(owners) if owner == name)) for name in weights
    }


def _weight(data: bytes) -> float:
    """What a member of another version says and nobody understands counts as one share."""
    try:
        weight = float(data)
    except ValueError:
        return 1.0
    if not 0 <= weight <= limits.RING_WEIGHT_MAX:
        return 1.0
    return max(weight, _WEIGHT_LEAST) if weight else 0.0


def ranges(shards: frozenset[int]) -> str:
    """`0-127,200` for people; the inverse of `settings.parse_shards`."""
    parts: list[str] = []
    for shard in sorted(shards):
        if shard - 1 in shards:
            parts[-1] = f"{parts[-1].partition('-')[0]}-{shard}"
        else:
            parts.append(str(shard))
    return ",".join(parts)


def _member_of(settings: BridgeSettings, changed: Callable[[], None]) -> Member:
    """The bridge as a member, not started yet; SettingsError for a name that Kafka does not take."""
    name = settings.name
    allowed = set("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-")
    if not 1 <= len(name) <= _NAME_CHARACTERS_MAX or set(name) - allowed or name in (".", ".."):
        raise SettingsError(
            f"name {quoted(name)} cannot be a member of a group; use 1 to {_NAME_CHARACTERS_MAX} letters, digits, "
            "dots, dashes and underscores"
        )
    return Member(
        MemberSettings(
            bootstrap_servers=settings.bootstrap_servers,
            client_id=f"edgewater-{name}",
            group=GROUP,
            topic=LOG_SHARDS,
            name=name,
            said=f"{settings.weight:g}".encode(),
            session_timeout_s=settings.session_timeout_s,
            identity=settings.identity,
        ),
        shares,
        changed,
    )


class Serving:
    """The shards that this bridge serves, fixed or by the group."""

    def __init__(self, settings: BridgeSettings, changed: Callable[[], None]) -> None:
        self.shards: frozenset[int] = frozenset()
        self._member = _member_of(settings, changed) if settings.shards == GROUPED else None
        self._fixed = frozenset() if self._member is not None else parse_shards(settings.shards)
        self._known = self._begun = False
        self._generation = -1

    @property
    def known(self) -> bool:
        """Whether it is known which; `shards` may be none even so."""
        return self._known

    def begin(self) -> None:
        """The log is there: join the group. Again: nothing."""
        if not self._begun:
            self._begun = True
            if self._member is not None:
                self._member.start()

    def follow(self) -> tuple[frozenset[int], frozenset[int]]:
        """(gained, lost) since the last call. StopError when another bridge has this one's name."""
        shards = self._fixed
        if self._member is not None:
            if self._member.failure is not None:
                raise self._member.failure
            latest = self._member.latest
            if latest is None:
                return frozenset(), frozenset()
            self._generation, share = latest
            shards = decode_share(share)
        gained, lost = shards - self.shards, self.shards - shards
        self.shards, self._known = shards, True
        return gained, lost

    def fields(self) -> dict[str, Any]:
        """For the status."""
        found: dict[str, Any] = {"shards": len(self.shards), "shard_ranges": ranges(self.shards)}
        if self._member is not None:
            found |= {"group": self._member.state, "generation": self._generation}
        return found

    def close(self) -> None:
        """Leave the group."""
        if self._member is not None and self._begun:
            self._member.close()
