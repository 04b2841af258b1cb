"""The group coordinator: connects the consumer group state machines to futures, timers and the offset store.

Guarantees: an acknowledged commit survives a crash of the process. Membership does not, so members join again after a
restart.

Limits: there are at most groups_max groups, counting those that have only committed offsets; these expire after
OFFSETS_RETENTION_S. A group has at most group_members_max members. Member metadata and assignments of all groups are
limited to GROUPS_BYTES_MAX.
"""

import asyncio
import itertools
import logging
import sqlite3
import uuid
from collections.abc import Iterable

from .catalog import CommittedOffset, OffsetStore
from .consumer_group import ConsumerGroup, GroupState, JoinReply, JoinRequest, Replies, SyncReply
from .error_codes import ErrorCode, ProtocolError
from .settings import LogSettings

_LOG = logging.getLogger(__name__)
GROUPS_BYTES_MAX = 64 * 1024 * 1024
OFFSETS_RETENTION_S = 7 * 24 * 3600
"""How long offsets are kept after the last member leaves, like Apache Kafka's offsets.retention.minutes.

Only time in which the server runs counts, so consumers still find their offsets after a long shutdown.
"""
IDLE_CHECK_S = 600


class GroupCoordinator:
    """Manages all consumer groups. Use it only from the event loop."""

    def __init__(self, settings: LogSettings, offsets: OffsetStore, loop: asyncio.AbstractEventLoop) -> None:
        self._settings = settings
        self._offsets = offsets
        self._loop = loop
        self._groups: dict[str, ConsumerGroup] = {}
        self._committed = set(offsets.list_groups())
        self._tickets = itertools.count(1)
        self._pending_replies: dict[int, asyncio.Future[JoinReply | SyncReply]] = {}
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self._recently_committed: set[str] = set()
        """The groups that have committed since the last check for idle groups."""
        self._idle_check_timer = loop.call_later(IDLE_CHECK_S, self._check_idle_groups)

    @property
    def names(self) -> list[str]:
        """The names of the groups that have members or committed offsets."""
        return sorted(self._committed | self._groups.keys())

    def get_group(self, name: str) -> ConsumerGroup | None:
        """Return the group, or None if it has no members. Callers must not modify it."""
        return self._groups.get(name)

    def _check_name(self, name: str) -> None:
        if not name:
            raise ProtocolError(ErrorCode.INVALID_GROUP_ID, "a group needs a name")
        exists = name in self._groups or name in self._committed
        if not exists and len(self._committed | self._groups.keys()) >= self._settings.groups_max:
            message = f"there are {self._settings.groups_max} groups, groups_max allows no more; delete some"
            raise ProtocolError(ErrorCode.COORDINATOR_NOT_AVAILABLE, message)

    def _check_bytes(self, added_bytes: int) -> None:
        used_bytes = sum(member.bytes_held for group in self._groups.values() for member in group.members.values())
        if used_bytes + added_bytes > GROUPS_BYTES_MAX:
            message = (
                f"groups hold {used_bytes} bytes of metadata; {added_bytes} more would exceed the total limit of "
                f"{GROUPS_BYTES_MAX}"
            )
            raise ProtocolError(ErrorCode.GROUP_MAX_SIZE_REACHED, message)

    def join(
        self, name: str, joining: JoinRequest, *, invite: bool
    ) -> JoinReply | asyncio.Future[JoinReply | SyncReply]:
        """Handle JoinGroup. Raise ProtocolError if the request is rejected.

        With `invite`, a member that has no member id or instance id is first sent an id with which to join again.
        """
        self._check_name(name)
        min_s = self._settings.session_timeout_min_ms / 1000
        max_s = self._settings.session_timeout_max_ms / 1000
        if not min_s <= joining.session_timeout_s <= max_s:
            message = f"session timeout of {joining.session_timeout_s} s is not in {min_s} to {max_s} s"
            raise ProtocolError(ErrorCode.INVALID_SESSION_TIMEOUT, message)
        self._check_bytes(sum(len(metadata) for _, metadata in joining.protocols))

        group = self._groups.get(name)
        if group is None:
            if joining.member_id:
                raise ProtocolError(
                    ErrorCode.UNKNOWN_MEMBER_ID, f"group {name[:100]} has no member {joining.member_id[:100]}"
                )
            delay_s = self._settings.rebalance_delay_ms / 1000
            group = self._groups[name] = ConsumerGroup(name, delay_s, self._settings.group_members_max)

        member_id = f"{joining.client_id[:100]}-{uuid.uuid4()}"
        now_s = self._loop.time()
        if invite and not joining.member_id and joining.instance_id is None:
            reply = group.invite(member_id, joining.session_timeout_s, now_s)
            self._deliver_replies(group, [])
            return reply

        ticket, future = self._create_ticket()
        self._deliver_replies(group, group.join(ticket, joining, member_id, now_s))
        return future

    def sync(
        self, name: str, member_id: str, instance_id: str | None, generation: int, given: dict[str, bytes]
    ) -> asyncio.Future[JoinReply | SyncReply]:
        """Handle SyncGroup."""
        group = self._require_group(name)
        self._check_bytes(sum(map(len, given.values())))
        ticket, future = self._create_ticket()
        now_s = self._loop.time()
        self._deliver_replies(
            group, group.sync(ticket, member_id, instance_id, generation=generation, given=given, now_s=now_s)
        )
        return future

    def heartbeat(self, name: str, member_id: str, instance_id: str | None, generation: int) -> ErrorCode:
        return self._require_group(name).heartbeat(member_id, instance_id, generation, self._loop.time())

    def leave(self, name: str, member_id: str, instance_id: str | None) -> ErrorCode:
        """Handle LeaveGroup for one member."""
        group = self._require_group(name)
        code, replies = group.leave(member_id, instance_id, self._loop.time())
        self._deliver_replies(group, replies)
        return code

    def check_commit(self, name: str, member_id: str, instance_id: str | None, generation: int) -> ErrorCode:
        """Return NONE if the member may commit offsets, otherwise the error code."""
        self._check_name(name)
        group = self._groups.get(name)
        if group is None:
            if generation < 0 and not member_id:
                return ErrorCode.NONE
            return ErrorCode.UNKNOWN_MEMBER_ID
        return group.check_commit(member_id, instance_id, generation, self._loop.time())

    def commit(self, name: str, offsets: Iterable[CommittedOffset]) -> None:
        """Store the offsets. Raise sqlite3.Error if they cannot be written."""
        self._offsets.commit(name, offsets)
        self._committed.add(name)
        self._recently_committed.add(name)

    def load_committed(self, name: str) -> dict[tuple[str, int], CommittedOffset]:
        """Return the group's committed offsets, keyed by (topic, partition)."""
        return self._offsets.load_committed(name)

    def delete_offsets(self, name: str, partitions: Iterable[tuple[str, int]]) -> dict[tuple[str, int], ErrorCode]:
        """Delete the group's offsets for these partitions, except for topics that its members subscribe to.

        Return an error code for each partition. Raise ProtocolError if the group does not exist or its subscriptions
        are unknown.
        """
        if name not in self.names:
            raise ProtocolError(ErrorCode.GROUP_ID_NOT_FOUND, f"there is no group {name[:100]}")
        group = self._groups.get(name)
        subscribed = set() if group is None else group.get_subscribed_topics()
        if subscribed is None:
            raise ProtocolError(ErrorCode.NON_EMPTY_GROUP, f"group {name[:100]} has members; stop them")
        codes = {
            key: ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC if key[0] in subscribed else ErrorCode.NONE for key in partitions
        }
        self._offsets.delete(name, [key for key, code in codes.items() if code is ErrorCode.NONE])
        if not self._offsets.load_committed(name):
            self._committed.discard(name)
        return codes

    def delete(self, name: str) -> ErrorCode:
        """Delete an empty group and its offsets."""
        if name in self._groups:
            return ErrorCode.NON_EMPTY_GROUP
        if name not in self._committed:
            return ErrorCode.GROUP_ID_NOT_FOUND
        self._offsets.delete_group(name)
        self._committed.discard(name)
        return ErrorCode.NONE

    def expire(self, elapsed_s: int) -> None:
        """Delete the offsets of groups that have been idle too long. `elapsed_s` is the time since the last call."""
        idle = self._committed - self._groups.keys() - self._recently_committed
        self._recently_committed.clear()
        expired = self._offsets.expire(idle, elapsed_s, OFFSETS_RETENTION_S)
        self._committed -= expired
        for name in sorted(expired):
            _LOG.info("group %s had no members for 7 days: its offsets were deleted", name)

    def _check_idle_groups(self) -> None:
        self._idle_check_timer = self._loop.call_later(IDLE_CHECK_S, self._check_idle_groups)
        try:
            self.expire(IDLE_CHECK_S)
        except sqlite3.Error as error:
            _LOG.warning("the check for idle groups failed: %s; it will be retried", error)

    def close(self) -> None:
        """Cancel all timers. Pending requests get no reply; their connections are about to be closed."""
        self._idle_check_timer.cancel()
        for timer in self._timers.values():
            timer.cancel()
        self._timers.clear()

    def _require_group(self, name: str) -> ConsumerGroup:
        group = self._groups.get(name)
        if group is None:
            raise ProtocolError(ErrorCode.UNKNOWN_MEMBER_ID, f"group {name[:100]} has no members")
        return group

    def _create_ticket(self) -> tuple[int, asyncio.Future[JoinReply | SyncReply]]:
        ticket = next(self._tickets)
        future: asyncio.Future[JoinReply | SyncReply] = self._loop.create_future()
        self._pending_replies[ticket] = future
        return ticket, future

    def _deliver_replies(self, group: ConsumerGroup, replies: Replies) -> None:
        """Resolve the futures of `replies`, drop the group if it is empty, and update its timer."""
        for ticket, reply in replies:
            future = self._pending_replies.pop(ticket)
            if not future.done():
                future.set_result(reply)
        if group.state is GroupState.EMPTY and not group.invited:
            self._groups.pop(group.name, None)
        self._update_timer(group)

    def _update_timer(self, group: ConsumerGroup) -> None:
        timer = self._timers.get(group.name)
        deadline_s = group.next_deadline_s() if group.name in self._groups else float("inf")
        if timer is not None:
            if timer.when() <= deadline_s and deadline_s != float("inf"):
                return
            timer.cancel()
            del self._timers[group.name]
        if deadline_s != float("inf"):
            self._timers[group.name] = self._loop.call_at(deadline_s, self._tick, group)

    def _tick(self, group: ConsumerGroup) -> None:
        self._timers.pop(group.name, None)
        self._deliver_replies(group, group.tick(self._loop.time()))
