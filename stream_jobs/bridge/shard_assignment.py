"""Assign shards to bridges by consistent hashing over the members of their consumer group.

Kafka chooses the group's leader. The leader places all bridges on the hash ring by weight and assigns the shards. The
ring depends only on names and weights, so every leader computes the same result. When one of n equal bridges joins or
leaves, about 1/n of the shards move.

Guarantees: a shard may briefly be served by two bridges or by none. Deduplication makes the first case harmless. In the
second, devices keep their unacknowledged batches.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from edgewater import limits
from edgewater.errors import SettingsError, quote_value
from edgewater.protocol.sharding import shard_table
from edgewater.protocol.topics import LOG_SHARDS
from stream_jobs.kafka_client import BRIDGE_GROUP, GroupMembership, MemberSettings
from stream_jobs.shard_sets import GROUPED, decode_assignment, encode_assignment, format_shard_ranges, parse_shards

from .settings import BridgeSettings

__all__ = [
    "ShardAssignment",
    "assign_shards",
]

_NAME_CHARACTERS_MAX = 249
_WEIGHT_MIN = 0.01
"""Smaller positive weights are raised to this, so that the member gets at least one point on the ring."""


def assign_shards(member_metadata: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return each member's encoded assignment, given the weights they announced. If all are 0, they count as equal."""
    weights = {name: _parse_weight(data) for name, data in member_metadata.items()}
    if not any(weights.values()):
        weights = dict.fromkeys(weights, 1.0)
    owners = shard_table(weights)
    return {
        name: encode_assignment(frozenset(shard for shard, owner in enumerate(owners) if owner == name))
        for name in weights
    }


def _parse_weight(data: bytes) -> float:
    """Parse a member's weight. An invalid value, which may come from another version, counts as 1."""
    try:
        weight = float(data)
    except ValueError:
        return 1.0
    if not 0 <= weight <= limits.RING_WEIGHT_MAX:
        return 1.0
    return max(weight, _WEIGHT_MIN) if weight else 0.0


def _create_group_member(settings: BridgeSettings, changed: Callable[[], None]) -> GroupMembership:
    """Create the bridge's group member without starting it. Raise SettingsError if Kafka would reject its name."""
    name = settings.name
    allowed = set("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-")
    if not 1 <= len(name) <= _NAME_CHARACTERS_MAX or set(name) - allowed or name in (".", ".."):
        raise SettingsError(
            f"name {quote_value(name)} cannot be a member of a group; use 1 to {_NAME_CHARACTERS_MAX} letters, digits, "
            "dots, dashes and underscores"
        )
    return GroupMembership(
        MemberSettings(
            connection=settings.log_connection,
            client_id=f"edgewater-{name}",
            group=BRIDGE_GROUP,
            topic=LOG_SHARDS,
            name=name,
            user_data=f"{settings.weight:g}".encode(),
            session_timeout_s=settings.session_timeout_s,
        ),
        assign_shards,
        changed,
    )


class ShardAssignment:
    """The shards that this bridge serves, either fixed in the settings or assigned by the consumer group."""

    def __init__(self, settings: BridgeSettings, changed: Callable[[], None]) -> None:
        self.shards: frozenset[int] = frozenset()
        self._member = _create_group_member(settings, changed) if settings.shards == GROUPED else None
        self._fixed = frozenset() if self._member is not None else parse_shards(settings.shards)
        self._assigned = self._started = False
        self._generation = -1

    @property
    def is_assigned(self) -> bool:
        """Whether an assignment has been received. It may contain no shards."""
        return self._assigned

    def start(self) -> None:
        """Join the group. Call this once the log is reachable; further calls do nothing."""
        if not self._started:
            self._started = True
            if self._member is not None:
                self._member.start()

    def poll_changes(self) -> tuple[frozenset[int], frozenset[int]]:
        """Return the shards (gained, lost) since the last call. Raise StopError if another bridge has this name."""
        shards = self._fixed
        if self._member is not None:
            if self._member.failure is not None:
                raise self._member.failure
            latest = self._member.latest
            if latest is None:
                return frozenset(), frozenset()
            self._generation, assignment = latest
            shards = decode_assignment(assignment)
        gained, lost = shards - self.shards, self.shards - shards
        self.shards = shards
        self._assigned = True
        return gained, lost

    def status_fields(self) -> dict[str, Any]:
        fields: dict[str, Any] = {"shards": len(self.shards), "shard_ranges": format_shard_ranges(self.shards)}
        if self._member is not None:
            fields |= {"group": self._member.state, "generation": self._generation}
        return fields

    def close(self) -> None:
        """Leave the group."""
        if self._member is not None and self._started:
            self._member.close()
