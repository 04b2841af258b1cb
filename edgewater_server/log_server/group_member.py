"""Members of a consumer group, what they say and what they are told. Pure.

**Delivery**: nothing here survives the process.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from enum import Enum

from .error_codes import Code

__all__ = ["JoinReply", "Joining", "Member", "Replies", "State", "SyncReply", "renamed", "subscription"]

_VERSION_BYTES = 2
_COUNT = struct.Struct(">i")
_SIZE = struct.Struct(">H")


class State(Enum):
    """As ListGroups and DescribeGroups spell them."""

    EMPTY = "Empty"
    PREPARING = "PreparingRebalance"
    COMPLETING = "CompletingRebalance"
    STABLE = "Stable"


@dataclass(frozen=True, kw_only=True)
class Joining:
    """What a member says when it joins; times in seconds, protocols in order of preference with their metadata."""

    member_id: str
    instance_id: str | None
    client_id: str
    client_host: str
    session_timeout_s: float
    rebalance_timeout_s: float
    protocol_type: str
    protocols: tuple[tuple[str, bytes], ...]


@dataclass(frozen=True, kw_only=True)
class JoinReply:
    """Answer to JoinGroup; `members` (member id, instance id, metadata) is for the leader only."""

    code: Code
    member_id: str = ""
    generation: int = -1
    protocol: str = ""
    leader: str = ""
    members: tuple[tuple[str, str | None, bytes], ...] = ()


@dataclass(frozen=True)
class SyncReply:
    """Answer to SyncGroup."""

    code: Code
    assignment: bytes = b""


Replies = list[tuple[int, JoinReply | SyncReply]]


@dataclass
class Member:
    """A member of the group; `deadline_s` is when its session ends unless it is heard from."""

    joining: Joining
    deadline_s: float
    assignment: bytes = b""
    join_ticket: int | None = None
    sync_ticket: int | None = None

    @property
    def id(self) -> str:
        """Its member id."""
        return self.joining.member_id

    @property
    def waiting(self) -> bool:
        """Whether it waits for an answer; then its session cannot end."""
        return self.join_ticket is not None or self.sync_ticket is not None

    @property
    def bytes_held(self) -> int:
        """What is kept of its metadata and assignment."""
        return len(self.assignment) + sum(len(metadata) for _, metadata in self.joining.protocols)

    @property
    def protocol_names(self) -> set[str]:
        """Names of the protocols it supports."""
        return {name for name, _ in self.joining.protocols}

    def metadata(self, protocol: str) -> bytes:
        """Its metadata for the chosen protocol."""
        return dict(self.joining.protocols).get(protocol, b"")


def subscription(metadata: bytes) -> set[str] | None:
    """Topics in a consumer's metadata (ConsumerProtocolSubscription: version int16, array of strings), or None."""
    try:
        (count,) = _COUNT.unpack_from(metadata, _VERSION_BYTES)
        topics: set[str] = set()
        position = _VERSION_BYTES + _COUNT.size
        for _ in range(count):
            (size,) = _SIZE.unpack_from(metadata, position)
            position += _SIZE.size + size
            topics.add(metadata[position - size : position].decode())
    except (struct.error, UnicodeDecodeError):
        return None
    return topics if position <= len(metadata) else None


def renamed(joining: Joining, member_id: str) -> Joining:
    """The same with another member id."""
    return Joining(
        **{**{name: getattr(joining, name) for name in Joining.__dataclass_fields__}, "member_id": member_id}
    )
