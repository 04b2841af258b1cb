"""One consumer group, as a state machine for Kafka's classic group protocol.

    Empty -> PreparingRebalance -> CompletingRebalance -> Stable -> PreparingRebalance ... -> Empty

The module does no I/O: the time and new member ids are arguments. A request that cannot be answered yet is remembered
by its ticket, a number that the caller chooses. Methods return the (ticket, reply) pairs that are now ready.

The behaviour follows Apache Kafka's GroupCoordinator, including static membership (KIP-345). A static member that
returns with a new member id takes its old place in a stable group without a rebalance, and its old member id is fenced.

Membership does not survive a restart: members receive UNKNOWN_MEMBER_ID and join again. Committed offsets are stored by
`catalog.py`.

Limits: a group has at most `members_max` members. A rebalance lasts at most as long as the longest rebalance timeout of
its members.
"""

from collections import Counter
from dataclasses import dataclass, field

from .error_codes import ErrorCode
from .group_member import (
    GroupMember,
    GroupState,
    JoinedMember,
    JoinReply,
    JoinRequest,
    Replies,
    SyncReply,
    parse_subscription,
    with_member_id,
)

__all__ = ["ConsumerGroup", "GroupMember", "GroupState", "JoinReply", "JoinRequest", "Replies", "SyncReply"]


@dataclass
class ConsumerGroup:
    """A consumer group. An empty group waits `initial_delay_s` for more members before its first generation."""

    name: str
    initial_delay_s: float
    members_max: int
    state: GroupState = GroupState.EMPTY
    generation: int = 0
    protocol_type: str = ""
    protocol: str = ""
    leader: str = ""
    members: dict[str, GroupMember] = field(default_factory=dict)
    invited: dict[str, float] = field(default_factory=dict)
    """Member ids that were handed out with MEMBER_ID_REQUIRED, and the deadline by which each must join."""
    _static_members: dict[str, str] = field(default_factory=dict)
    _rebalance_until_s: float = 0.0
    _rebalance_not_before_s: float = 0.0

    # --- requests -------------------------------------------------------------------------------------------------

    def invite(self, member_id: str, session_timeout_s: float, now_s: float) -> JoinReply:
        """Reply to a first join with MEMBER_ID_REQUIRED and the id with which to join again (KIP-394)."""
        if len(self.members) + len(self.invited) >= self.members_max:
            return JoinReply(code=ErrorCode.GROUP_MAX_SIZE_REACHED)
        self.invited[member_id] = now_s + session_timeout_s
        return JoinReply(code=ErrorCode.MEMBER_ID_REQUIRED, member_id=member_id)

    def join(self, ticket: int, joining: JoinRequest, new_member_id: str, now_s: float) -> Replies:
        """Handle JoinGroup. A member that has no id, including a returning static member, gets `new_member_id`."""
        error_code = self._check_join(joining)
        if error_code is not None:
            return [(ticket, JoinReply(code=error_code, member_id=joining.member_id))]

        if joining.instance_id is not None and not joining.member_id and joining.instance_id in self._static_members:
            return self._replace_static(ticket, with_member_id(joining, new_member_id), now_s)
        member = self.members.get(joining.member_id)
        if member is None:
            if not joining.member_id:
                joining = with_member_id(joining, new_member_id)
            return self._add_member(ticket, joining, now_s)

        unchanged = member.joining.protocols == joining.protocols
        member.joining = joining
        member.deadline_s = now_s + joining.session_timeout_s
        replies = self._fail_pending_requests(member, ErrorCode.REBALANCE_IN_PROGRESS)

        # A leader rejoins a stable group to get new assignments made, so it starts a rebalance even if it is unchanged.
        is_stable_follower = self.state is GroupState.STABLE and member.id != self.leader
        if unchanged and (self.state is GroupState.COMPLETING or is_stable_follower):
            return [*replies, (ticket, self._build_join_reply(member))]

        member.join_ticket = ticket
        return replies + self._rebalance(now_s)

    def _check_join(self, joining: JoinRequest) -> ErrorCode | None:
        code = self.check_member(joining.member_id, joining.instance_id) if joining.member_id else ErrorCode.NONE
        if code is ErrorCode.UNKNOWN_MEMBER_ID and joining.member_id in self.invited:
            code = ErrorCode.NONE
        if code is not ErrorCode.NONE:
            return code
        names = {name for name, _ in joining.protocols}
        replaced = self._static_members.get(joining.instance_id or "", joining.member_id)
        others = [member for member in self.members.values() if member.id not in {joining.member_id, replaced}]
        if not joining.protocol_type or not names or (others and joining.protocol_type != self.protocol_type):
            return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        if others and not names & set[str].intersection(*(member.protocol_names for member in others)):
            return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        is_registered = joining.member_id in self.members or joining.member_id in self.invited
        is_registered = is_registered or (
            joining.instance_id is not None and joining.instance_id in self._static_members
        )
        if not is_registered and len(self.members) + len(self.invited) >= self.members_max:
            return ErrorCode.GROUP_MAX_SIZE_REACHED
        return None

    def _add_member(self, ticket: int, joining: JoinRequest, now_s: float) -> Replies:
        self.invited.pop(joining.member_id, None)
        is_first = not self.members
        self.protocol_type = joining.protocol_type
        member = GroupMember(joining, now_s + joining.session_timeout_s, join_ticket=ticket)
        self.members[joining.member_id] = member
        if joining.instance_id is not None:
            self._static_members[joining.instance_id] = joining.member_id
        if is_first:
            self._rebalance_not_before_s = now_s + self.initial_delay_s
        return self._rebalance(now_s)

    def _replace_static(self, ticket: int, joining: JoinRequest, now_s: float) -> Replies:
        """Give a returning static member its old place under a new member id, and fence the old id."""
        assert joining.instance_id is not None
        old = self.members.pop(self._static_members[joining.instance_id])
        replies = self._fail_pending_requests(old, ErrorCode.FENCED_INSTANCE_ID)

        member = GroupMember(joining, now_s + joining.session_timeout_s, assignment=old.assignment)
        self.members[member.id] = member
        self._static_members[joining.instance_id] = member.id
        leader_before = self.leader
        if self.leader == old.id:
            self.leader = member.id

        if self.state is GroupState.STABLE and self._choose_protocol() == self.protocol:
            # Report the old leader id, so that a returning leader keeps its assignment instead of computing new ones.
            reply = JoinReply(
                code=ErrorCode.NONE,
                member_id=member.id,
                generation=self.generation,
                protocol=self.protocol,
                leader=leader_before,
            )
            return [*replies, (ticket, reply)]

        member.join_ticket = ticket
        return replies + self._rebalance(now_s)

    def sync(
        self,
        ticket: int,
        member_id: str,
        instance_id: str | None,
        *,
        generation: int,
        given: dict[str, bytes],
        now_s: float,
    ) -> Replies:
        """Handle SyncGroup. `given` holds the leader's assignments, keyed by member id."""
        code = self.check_member(member_id, instance_id)
        if code is ErrorCode.NONE and generation != self.generation:
            code = ErrorCode.ILLEGAL_GENERATION
        if code is ErrorCode.NONE and self.state is GroupState.PREPARING:
            code = ErrorCode.REBALANCE_IN_PROGRESS
        if code is not ErrorCode.NONE:
            return [(ticket, SyncReply(code))]

        member = self.members[member_id]
        member.deadline_s = now_s + member.joining.session_timeout_s
        if self.state is GroupState.STABLE:
            return [(ticket, SyncReply(ErrorCode.NONE, member.assignment))]

        replies = self._fail_pending_requests(member, ErrorCode.REBALANCE_IN_PROGRESS)
        member.sync_ticket = ticket
        if member_id != self.leader:
            return replies

        # The leader has sent the assignments that the other members are waiting for.
        self.state = GroupState.STABLE
        for peer in self.members.values():
            peer.assignment = given.get(peer.id, b"")
            if peer.sync_ticket is not None:
                replies.append((peer.sync_ticket, SyncReply(ErrorCode.NONE, peer.assignment)))
                peer.sync_ticket = None
                peer.deadline_s = now_s + peer.joining.session_timeout_s
        return replies

    def heartbeat(self, member_id: str, instance_id: str | None, generation: int, now_s: float) -> ErrorCode:
        """Extend the member's session. Return REBALANCE_IN_PROGRESS if it has to join again."""
        code = self.check_generation(member_id, instance_id, generation)
        if code is not ErrorCode.NONE:
            return code
        member = self.members[member_id]
        member.deadline_s = now_s + member.joining.session_timeout_s
        return ErrorCode.REBALANCE_IN_PROGRESS if self.state is GroupState.PREPARING else ErrorCode.NONE

    def leave(self, member_id: str, instance_id: str | None, now_s: float) -> tuple[ErrorCode, Replies]:
        """Handle LeaveGroup for one member, identified by its member id or by its instance id alone."""
        if member_id in self.invited:
            del self.invited[member_id]
            return ErrorCode.NONE, []
        if not member_id and instance_id is not None:
            member_id = self._static_members.get(instance_id, "")
        code = self.check_member(member_id, instance_id)
        if code is not ErrorCode.NONE:
            return code, []
        return ErrorCode.NONE, self._remove_members([self.members[member_id]], now_s)

    def check_commit(self, member_id: str, instance_id: str | None, generation: int, now_s: float) -> ErrorCode:
        """Return NONE if the member may commit offsets now. A commit without a member id needs an empty group."""
        if generation < 0 and not member_id and not self.members:
            return ErrorCode.NONE
        code = self.check_generation(member_id, instance_id, generation)
        if code is not ErrorCode.NONE:
            return code
        if self.state is GroupState.COMPLETING:
            return ErrorCode.REBALANCE_IN_PROGRESS
        member = self.members[member_id]
        member.deadline_s = now_s + member.joining.session_timeout_s
        return ErrorCode.NONE

    def check_member(self, member_id: str, instance_id: str | None) -> ErrorCode:
        """Return NONE for a member, FENCED_INSTANCE_ID if its instance id was taken over, else UNKNOWN_MEMBER_ID."""
        if instance_id is not None and self._static_members.get(instance_id, member_id) != member_id:
            return ErrorCode.FENCED_INSTANCE_ID
        return ErrorCode.NONE if member_id in self.members else ErrorCode.UNKNOWN_MEMBER_ID

    def check_generation(self, member_id: str, instance_id: str | None, generation: int) -> ErrorCode:
        """Check the member, and return ILLEGAL_GENERATION if `generation` is not the current one."""
        code = self.check_member(member_id, instance_id)
        return ErrorCode.ILLEGAL_GENERATION if code is ErrorCode.NONE and generation != self.generation else code

    def get_subscribed_topics(self) -> set[str] | None:
        """Return the topics that members subscribe to, or None if a member does not use the consumer protocol."""
        if self.protocol_type not in {"", "consumer"}:
            return None
        topics: set[str] = set()
        for member in self.members.values():
            for _, metadata in member.joining.protocols:
                member_topics = parse_subscription(metadata)
                if member_topics is None:
                    return None
                topics |= member_topics
        return topics

    # --- time -----------------------------------------------------------------------------------------------------

    def tick(self, now_s: float) -> Replies:
        """Expire sessions and rebalances whose deadlines have passed."""
        self.invited = {member_id: until_s for member_id, until_s in self.invited.items() if until_s > now_s}
        replies: Replies = []
        expired = [
            member for member in self.members.values() if not member.has_pending_request and member.deadline_s <= now_s
        ]
        if expired:
            replies += self._remove_members(expired, now_s)
        if self.state is GroupState.COMPLETING and self._rebalance_until_s <= now_s:
            unsynced = [member for member in self.members.values() if member.sync_ticket is None]
            replies += self._remove_members(unsynced, now_s) if unsynced else self._rebalance(now_s)
        if self.state is GroupState.PREPARING:
            replies += self._try_complete_rebalance(now_s)
        return replies

    def next_deadline_s(self) -> float:
        """Return the time at which `tick()` must next be called, or infinity."""
        deadlines = [member.deadline_s for member in self.members.values() if not member.has_pending_request]
        deadlines += self.invited.values()
        if self.state in {GroupState.PREPARING, GroupState.COMPLETING}:
            deadlines.append(self._rebalance_until_s)
        all_joined = all(member.join_ticket is not None for member in self.members.values()) and not self.invited
        if self.state is GroupState.PREPARING and all_joined:
            deadlines.append(self._rebalance_not_before_s)
        return min(deadlines, default=float("inf"))

    # --- rebalance ------------------------------------------------------------------------------------------------

    def _rebalance(self, now_s: float) -> Replies:
        """Start a rebalance, or continue the one in progress."""
        replies: Replies = []
        if self.state is not GroupState.PREPARING:
            for member in self.members.values():
                if member.sync_ticket is not None:
                    replies.append((member.sync_ticket, SyncReply(ErrorCode.REBALANCE_IN_PROGRESS)))
                    member.sync_ticket = None
            self.state = GroupState.PREPARING
            longest_s = max(peer.joining.rebalance_timeout_s for peer in self.members.values())
            self._rebalance_until_s = now_s + longest_s
        return replies + self._try_complete_rebalance(now_s)

    def _try_complete_rebalance(self, now_s: float) -> Replies:
        """Start the next generation and send the join replies, if all members have joined or time is up."""
        missing = [peer for peer in self.members.values() if peer.join_ticket is None]
        if self.state is not GroupState.PREPARING or now_s < self._rebalance_not_before_s:
            return []
        if (missing or self.invited) and now_s < self._rebalance_until_s:
            return []

        # A static member keeps its place until its session expires, even if it misses a rebalance.
        for member in missing:
            if member.joining.instance_id is None:
                del self.members[member.id]
        joined = [peer for peer in self.members.values() if peer.join_ticket is not None]
        if not joined:
            # If only static members remain and none has rejoined, the group becomes empty when their sessions expire.
            if not self.members:
                self._become_empty()
            else:
                self._rebalance_until_s = max(now_s + 1.0, min(peer.deadline_s for peer in self.members.values()))
            return []

        self.generation += 1
        self.state = GroupState.COMPLETING
        self.protocol = self._choose_protocol()
        if self.leader not in {peer.id for peer in joined}:
            self.leader = joined[0].id
        self._rebalance_until_s = now_s + max(peer.joining.rebalance_timeout_s for peer in joined)

        replies: Replies = []
        for member in joined:
            assert member.join_ticket is not None
            replies.append((member.join_ticket, self._build_join_reply(member)))
            member.join_ticket = None
            member.deadline_s = now_s + member.joining.session_timeout_s
        return replies

    def _choose_protocol(self) -> str:
        """Return the protocol that all members support and most prefer. A tie is broken alphabetically."""
        common = set[str].intersection(*(member.protocol_names for member in self.members.values()))
        if not common:
            return ""

        votes: Counter[str] = Counter()
        for member in self.members.values():
            preferred = next(name for name, _ in member.joining.protocols if name in common)
            votes[preferred] += 1
        return min(votes, key=lambda name: (-votes[name], name))

    def _build_join_reply(self, member: GroupMember) -> JoinReply:
        members: tuple[JoinedMember, ...] = ()
        if member.id == self.leader:
            members = tuple(
                JoinedMember(peer.id, peer.joining.instance_id, peer.get_metadata(self.protocol))
                for peer in self.members.values()
            )
        return JoinReply(
            code=ErrorCode.NONE,
            member_id=member.id,
            generation=self.generation,
            protocol=self.protocol,
            leader=self.leader,
            members=members,
        )

    @staticmethod
    def _fail_pending_requests(member: GroupMember, code: ErrorCode) -> Replies:
        """Reply with `code` to the member's pending requests, because it sent a newer one or was removed."""
        replies: Replies = []
        if member.join_ticket is not None:
            replies.append((member.join_ticket, JoinReply(code=code, member_id=member.id)))
        if member.sync_ticket is not None:
            replies.append((member.sync_ticket, SyncReply(code)))
        member.join_ticket = member.sync_ticket = None
        return replies

    def _remove_members(self, members: list[GroupMember], now_s: float) -> Replies:
        replies: Replies = []
        for member in members:
            replies += self._fail_pending_requests(member, ErrorCode.UNKNOWN_MEMBER_ID)
            del self.members[member.id]
            if member.joining.instance_id is not None:
                self._static_members.pop(member.joining.instance_id, None)
        if not self.members:
            self._become_empty()
            return replies
        return replies + self._rebalance(now_s)

    def _become_empty(self) -> None:
        self.state = GroupState.EMPTY
        self.generation += 1
        self.protocol = self.leader = ""
