"""The members of a consumer group, and the requests and replies of the group protocol. Nothing here is persisted."""

import struct
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from .error_codes import ErrorCode

_VERSION_BYTES = 2
_COUNT = struct.Struct(">i")
_SIZE = struct.Struct(">H")


class GroupState(Enum):
    """The state of a group. The values are the names that ListGroups and DescribeGroups use."""

    EMPTY = "Empty"
    PREPARING = "PreparingRebalance"
    COMPLETING = "CompletingRebalance"
    STABLE = "Stable"


@dataclass(frozen=True, kw_only=True)
class JoinRequest:
    """The fields of a JoinGroup request. `protocols` holds (name, metadata) pairs in order of preference."""

    member_id: str
    instance_id: str | None
    client_id: str
    client_host: str
    session_timeout_s: float
    rebalance_timeout_s: float
    protocol_type: str
    protocols: tuple[tuple[str, bytes], ...]


class JoinedMember(NamedTuple):
    """What the leader learns about a member in order to assign partitions to it."""

    member_id: str
    instance_id: str | None
    metadata: bytes


@dataclass(frozen=True, kw_only=True)
class JoinReply:
    """The reply to JoinGroup. Only the leader gets `members`."""

    code: ErrorCode
    member_id: str = ""
    generation: int = -1
    protocol: str = ""
    leader: str = ""
    members: tuple[JoinedMember, ...] = ()


@dataclass(frozen=True)
class SyncReply:
    """The reply to SyncGroup."""

    code: ErrorCode
    assignment: bytes = b""


Replies = list[tuple[int, JoinReply | SyncReply]]


@dataclass
class GroupMember:
    """A member of a group. Its session expires at `deadline_s` unless it sends another request."""

    joining: JoinRequest
    deadline_s: float
    assignment: bytes = b""
    join_ticket: int | None = None
    sync_ticket: int | None = None

    @property
    def id(self) -> str:
        return self.joining.member_id

    @property
    def has_pending_request(self) -> bool:
        """Whether the member is waiting for a reply. Its session cannot expire meanwhile."""
        return self.join_ticket is not None or self.sync_ticket is not None

    @property
    def bytes_held(self) -> int:
        """The size of the member's metadata and assignment."""
        return len(self.assignment) + sum(len(metadata) for _, metadata in self.joining.protocols)

    @property
    def protocol_names(self) -> set[str]:
        return {name for name, _ in self.joining.protocols}

    def get_metadata(self, protocol: str) -> bytes:
        return dict(self.joining.protocols).get(protocol, b"")


def parse_subscription(metadata: bytes) -> set[str] | None:
    """Return the topics in a consumer's metadata, or None if it is malformed.

    The format is ConsumerProtocolSubscription: an int16 version followed by an array of strings.
    """
    try:
        (count,) = _COUNT.unpack_from(metadata, _VERSION_BYTES)
        topics: set[str] = set()
        position = _VERSION_BYTES + _COUNT.size
        for _ in range(count):
            (size,) = _SIZE.unpack_from(metadata, position)
            position += _SIZE.size + size
            topics.add(metadata[position - size : position].decode())
    except struct.error, UnicodeDecodeError:
        return None
    return topics if position <= len(metadata) else None


def with_member_id(joining: JoinRequest, member_id: str) -> JoinRequest:
    """Return a copy of `joining` with another member id."""
    return JoinRequest(
        **{**{name: getattr(joining, name) for name in JoinRequest.__dataclass_fields__}, "member_id": member_id}
    )
