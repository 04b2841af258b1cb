"""A member of a consumer group that shares something other than partitions.

Membership, its leader and the generations are Kafka's (the classic group protocol); what each member gets is decided by
the leader with a function of ours and travels in the user data of the assignment. The topic that the group subscribes
to holds nothing and has one partition: a group needs one.

Members are static (KIP-345): one that comes back under its name within the session has what it had, without a
rebalance. Who leaves says so, since static members do not leave by themselves. A member finds out that another of its
name has taken its place when it commits (FencedInstanceIdError), which it does once a session; kafka-python hides that
answer to a heartbeat.

**Delivery**: what was assigned last counts until the next assignment, also while the log cannot be reached: whoever
uses this must stand two owners for a moment.
**Bounds**: one thread; a member that is gone is found out after its session; a log that does not answer is asked again
after 0.1 to 5 s; `close` ends within CLOSE_TIMEOUT_S.
"""

from __future__ import annotations

import contextlib
import logging
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from edgewater.errors import RetryError, StopError
from edgewater.system.backoff import Backoff

from .kafka_python import (
    RECONNECT_BACKOFF_MAX_MS,
    AbstractPartitionAssignor,
    ConsumerProtocolAssignment,
    ConsumerProtocolSubscription,
    KafkaAdminClient,
    KafkaConsumer,
    MemberToRemove,
    OffsetAndMetadata,
    TopicPartition,
    connected,
    kafka_errors,
    mapped,
)

__all__ = ["CLOSE_TIMEOUT_S", "Assign", "Member", "MemberSettings"]

_log = logging.getLogger(__name__)

CLOSE_TIMEOUT_S = 3.0
_POLL_MS = 100
_REST_S = 0.5
_SPUN_S = 0.03
_PAUSE_S = 1.0
"""After a poll that took more than _SPUN_S of a processor: while the log stands still, kafka-python (3.0.12) spins."""
_RETRY_S = (0.1, 5.0)
_HEARTBEATS_A_SESSION = 4

Assign = Callable[[Mapping[str, bytes]], Mapping[str, bytes]]
"""(member's name -> what it said of itself) -> (member's name -> what it gets). Every member must decide the same."""


@dataclass(frozen=True, kw_only=True)
class MemberSettings:
    """Which group, and who in it. `said` is what the leader's `assign` sees of this member."""

    bootstrap_servers: str
    client_id: str
    group: str
    topic: str
    name: str
    said: bytes
    session_timeout_s: float
    identity: str = ""


class _Assignor(AbstractPartitionAssignor):  # type: ignore[misc,unused-ignore]
    """kafka-python's place for the decision."""

    name = "edgewater"

    def __init__(self, settings: MemberSettings, assign: Assign, assigned: Callable[[int, bytes], None]) -> None:
        self._settings = settings
        self._assign = assign
        self._assigned = assigned

    def metadata(self, topics: Any) -> Any:
        """What this member says when it joins."""
        return ConsumerProtocolSubscription(0, sorted(topics), self._settings.said)

    def assign(self, _cluster: Any, members: Any) -> dict[str, Any]:
        """On the leader: what everybody gets. The topic's one partition goes to the first name."""
        ids = {member.group_instance_id or member.member_id: member for member in members}
        shares = self._assign({name: bytes(member.metadata.user_data or b"") for name, member in ids.items()})
        first = min(ids)
        return {
            member.member_id: ConsumerProtocolAssignment(
                0, [(self._settings.topic, [0])] if name == first else [], shares[name]
            )
            for name, member in ids.items()
        }

    def on_assignment(self, assignment: Any, generation: int) -> None:
        """On every member, in kafka-python's own thread."""
        self._assigned(int(generation), bytes(assignment.user_data or b""))


class Member:
    """From `start` to `close`. `changed` is called in another thread when there is something new to see."""

    def __init__(self, settings: MemberSettings, assign: Assign, changed: Callable[[], None]) -> None:
        self._settings = settings
        self._assign = assign
        self._changed = changed
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="membership", daemon=True)
        self._latest: tuple[int, bytes] | None = None
        self.state = "joining"
        """`joining`, `joined`, `lost` (what was assigned last still counts), `fenced` or `left`."""
        self.failure: StopError | None = None

    @property
    def latest(self) -> tuple[int, bytes] | None:
        """(generation, share) as assigned last, or None before the first time."""
        return self._latest

    def start(self) -> None:
        """Begin to join; once."""
        self._thread.start()

    def close(self) -> None:
        """Leave, so that the others have its share at once. What does not go in time is left to the session."""
        self._stopping.set()
        if self._thread.ident is not None:
            self._thread.join(CLOSE_TIMEOUT_S)

    def _assigned(self, generation: int, share: bytes) -> None:
        self._latest, self.state = (generation, share), "joined"
        self._changed()

    def _run(self) -> None:
        backoff = Backoff(*_RETRY_S)
        while not self._stopping.is_set():
            began_s = time.monotonic()
            try:
                self._follow()
            except StopError as error:
                self._fail(error)
                return
            except RetryError as error:
                if self.state == "joined":
                    _log.warning("%s; what was assigned last stays in force", error)
                self.state = "lost" if self._latest else "joining"
            if time.monotonic() - began_s > _RETRY_S[1]:
                backoff.reset()
            self._stopping.wait(backoff.next_s())
        self._leave()
        self.state = "left"

    def _fail(self, error: StopError) -> None:
        self.failure = error
        self._changed()

    def _follow(self) -> None:
        """Join, and stay in the group until `close`. Raises RetryError, and StopError when another has the name."""
        settings = self._settings
        session_ms = round(settings.session_timeout_s * 1000)
        consumer = connected(
            KafkaConsumer,
            identity=settings.identity,
            bootstrap_servers=settings.bootstrap_servers,
            client_id=settings.client_id,
            group_id=settings.group,
            group_instance_id=settings.name,
            partition_assignment_strategy=[_Assignor(settings, self._assign, self._assigned)],
            session_timeout_ms=session_ms,
            heartbeat_interval_ms=session_ms // _HEARTBEATS_A_SESSION,
            max_poll_interval_ms=max(10 * session_ms, 60_000),
            reconnect_backoff_max_ms=RECONNECT_BACKOFF_MAX_MS,
            enable_auto_commit=False,
            auto_offset_reset="latest",
            allow_auto_create_topics=False,
            metrics_enabled=False,
        )
        with contextlib.closing(_Quiet(consumer)):
            consumer.subscribe([settings.topic])
            check_at_s = time.monotonic() + settings.session_timeout_s
            while not self._stopping.is_set():
                used_s = time.thread_time()
                with mapped(f"group {settings.group}"):
                    consumer.poll(timeout_ms=_POLL_MS)
                if time.thread_time() - used_s > _SPUN_S:
                    self._stopping.wait(_PAUSE_S)
                # There is nothing to read. And each turn of that spinning leaves an error, with all its frames, at a
                # fetch that is under way: 100 MB in 15 s.
                consumer.pause(*consumer.assignment())
                if not _goes_on_joining(consumer) and self.state == "joined":
                    # Heartbeats go on by themselves, and only they tell of a rebalance.
                    self._stopping.wait(min(_REST_S, settings.session_timeout_s / 10))
                if time.monotonic() >= check_at_s:
                    check_at_s = time.monotonic() + settings.session_timeout_s
                    self._check_not_replaced(consumer)
            # Who leaves by name would take out a successor of that name.
            self._check_not_replaced(consumer)

    def _check_not_replaced(self, consumer: Any) -> None:
        """A commit says what a heartbeat does not."""
        settings = self._settings
        try:
            consumer.commit(
                {TopicPartition(settings.topic, 0): OffsetAndMetadata(0, "", -1)},
                timeout_ms=round(settings.session_timeout_s * 1000),
            )
        except kafka_errors.FencedInstanceIdError:
            self.state = "fenced"
            raise StopError(
                f"another process has joined group {settings.group} as {settings.name}; give each a name of its own "
                "(--name), and start this one again"
            ) from None
        except kafka_errors.KafkaError as error:
            # A rebalance, or a coordinator that is not there: the next poll deals with either.
            _log.debug("group %s: %s", settings.group, error)

    def _leave(self) -> None:
        settings = self._settings
        try:
            admin = connected(
                KafkaAdminClient,
                identity=settings.identity,
                bootstrap_servers=settings.bootstrap_servers,
                client_id=settings.client_id,
                request_timeout_ms=round(CLOSE_TIMEOUT_S * 1000),
            )
            with contextlib.closing(admin), mapped(f"leaving group {settings.group}"):
                admin.remove_group_members(settings.group, [MemberToRemove(group_instance_id=settings.name)])
        except (RetryError, StopError) as error:
            _log.warning("%s; its share is given to others when its session is over", error)


def _goes_on_joining(consumer: Any) -> bool:
    """Whether a poll has ended in the middle of a join; the next one, which must come at once, then goes on with it.

    kafka-python (3.0.12) begins anew where a join has ended between two polls. And it leaves one unfinished for ever,
    without heartbeats, whose reason was a change of the topic: the leader's own assignment takes that reason away."""
    coordinator = consumer._coordinator  # noqa: SLF001 - there is no public way
    if coordinator.rejoining:
        coordinator.request_rejoin()
    return bool(coordinator.rejoining)


class _Quiet:
    """A consumer whose end is not worth an error."""

    def __init__(self, consumer: Any) -> None:
        self._consumer = consumer

    def close(self) -> None:
        with contextlib.suppress(kafka_errors.KafkaError, OSError):
            self._consumer.close(autocommit=False, timeout_ms=1000)
