"""Use a Kafka consumer group to divide something other than partitions among its members.

Kafka provides membership, leader election and generations (the classic group protocol). The leader computes each
member's assignment with a custom function, and sends it in the assignment's user data. A group must subscribe to a
topic, so it uses an empty one with one partition.

Members are static (KIP-345). One that rejoins under the same name within the session timeout gets its assignment back
without a rebalance. Static members do not leave by themselves, so `close()` removes the member explicitly. To notice
that another process has taken over its name, a member commits an offset once per session timeout. The commit raises
FencedInstanceIdError, which kafka-python hides when it is the response to a heartbeat.

Guarantees: the last assignment stays in force until the next one, even while the log is unreachable. Callers must
tolerate two owners for a short time.

Limits: a member uses one thread. A dead member is detected after its session timeout. An unreachable log is retried
with a backoff of 0.1 to 5 s. `close()` returns within CLOSE_TIMEOUT_S.
"""

import contextlib
import logging
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from edgewater.errors import RetryError, StopError
from edgewater.system.backoff import Backoff
from stream_jobs.kafka.connection import KafkaConnection

from .connecting import RECONNECT_BACKOFF_MAX_MS, create_client
from .kafka_python import (
    AbstractPartitionAssignor,
    ConsumerProtocolAssignment,
    ConsumerProtocolSubscription,
    KafkaAdminClient,
    KafkaConsumer,
    MemberToRemove,
    OffsetAndMetadata,
    TopicPartition,
    joining_group,
    kafka_errors,
    translating_errors,
)
from .kafka_python_internals import continue_join, is_settled, request_rejoin

_log = logging.getLogger(__name__)

CLOSE_TIMEOUT_S = 3.0
_POLL_MS = 100
_REQUEST_TIMEOUT_MS = 10_000
"""A member looks for its group's new coordinator only after a heartbeat to a silent one has timed out."""
_IDLE_WAIT_S = 1.0
_SPIN_CPU_S = 0.03
_SPIN_BACKOFF_S = 1.0
"""The delay after a poll that used more CPU than _SPIN_CPU_S. kafka-python 3.0.12 spins while the log is frozen."""
_RETRY_S = (0.1, 5.0)
HEARTBEATS_PER_SESSION = 4

AssignFunction = Callable[[Mapping[str, bytes]], Mapping[str, bytes]]
"""Maps each member's name and metadata to its assignment. It must give the same result on every member."""


class GroupAssignment(NamedTuple):
    """What the leader has assigned to a member, and in which generation of the group."""

    generation: int
    data: bytes


@dataclass(frozen=True, kw_only=True)
class MemberSettings:
    """The group to join and the member's name."""

    connection: KafkaConnection | str
    client_id: str
    group: str
    topic: str
    name: str
    session_timeout_s: float


@dataclass(frozen=True)
class Assignor:
    """A way to compute assignments. Kafka refuses a member whose assignor has another `name` than the group's.

    `get_user_data` is called at each join, and the leader's `assign` receives the results of all members.
    """

    name: str
    get_user_data: Callable[[], bytes]
    assign: AssignFunction


class _AssignorAdapter(AbstractPartitionAssignor):  # type: ignore[misc,unused-ignore]
    """Plugs the custom assignment function into kafka-python."""

    def __init__(self, assignor: Assignor, topic: str, assigned: Callable[[int, bytes], None]) -> None:
        self._assignor = assignor
        self._topic = topic
        self._on_assigned = assigned

    @property
    def name(self) -> str:
        return self._assignor.name

    def metadata(self, topics: Any) -> Any:
        """Return the subscription and metadata that this member sends when it joins."""
        return ConsumerProtocolSubscription(0, sorted(topics), self._assignor.get_user_data())

    def assign(self, _cluster: Any, members: Any) -> dict[str, Any]:
        """Compute all assignments on the leader. The topic's only partition goes to the first member by name."""
        by_name = {member.group_instance_id or member.member_id: member for member in members}
        metadata = {name: bytes(member.metadata.user_data or b"") for name, member in by_name.items()}
        assignments = self._assignor.assign(metadata)
        first = min(by_name)
        return {
            member.member_id: ConsumerProtocolAssignment(
                0, [(self._topic, [0])] if name == first else [], assignments[name]
            )
            for name, member in by_name.items()
        }

    def on_assignment(self, assignment: Any, generation: int) -> None:
        """Receive this member's assignment, in kafka-python's thread."""
        self._on_assigned(int(generation), bytes(assignment.user_data or b""))


class GroupMembership:
    """Stays in the group from `start()` to `close()`. `changed` is called from another thread on each new assignment or
    failure.

    The member's thread calls `needs_rejoin` about once a second, and joins again with new metadata if it returns True.
    `stream_jobs/failover.py` has such a function.
    """

    def __init__(
        self,
        settings: MemberSettings,
        assignor: Assignor,
        changed: Callable[[], None],
        *,
        needs_rejoin: Callable[[], bool] = lambda: False,
    ) -> None:
        self._needs_rejoin = needs_rejoin
        self._settings = settings
        self._assignor = assignor
        self._changed = changed
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="membership", daemon=True)
        self._latest: GroupAssignment | None = None
        self.state = "joining"
        """One of `joining`, `joined`, `lost` (the last assignment still applies), `fenced` or `left`."""
        self.failure: StopError | None = None
        self.outdated: GroupAssignment | None = None
        """Set this to a value of `latest` to ask for a rebalance, which the member does until it gets another."""
        self._rejoin_at_s = 0.0

    @property
    def latest(self) -> GroupAssignment | None:
        """The last assignment, or None before the first."""
        return self._latest

    def start(self) -> None:
        """Start joining the group. Call this only once."""
        self._thread.start()

    def close(self) -> None:
        """Leave the group, so that it rebalances at once. If that times out, the session timeout removes the member."""
        self._stopping.set()
        if self._thread.ident is not None:
            self._thread.join(CLOSE_TIMEOUT_S)

    def _on_assigned(self, generation: int, assignment: bytes) -> None:
        self._latest = GroupAssignment(generation, assignment)
        self.state = "joined"
        self._changed()

    def _run(self) -> None:
        backoff = Backoff(*_RETRY_S)
        while not self._stopping.is_set():
            started_s = time.monotonic()
            try:
                self._stay_in_group()
            except StopError as error:
                self._fail(error)
                return
            except RetryError as error:
                if self.state == "joined":
                    _log.warning("%s; the last assignment stays in force", error)
                self.state = "lost" if self._latest else "joining"
            if time.monotonic() - started_s > _RETRY_S[1]:
                backoff.reset()
            self._stopping.wait(backoff.next_s())
        self._leave()
        self.state = "left"

    def _fail(self, error: StopError) -> None:
        self.failure = error
        self._changed()

    def _stay_in_group(self) -> None:
        """Join the group and poll until `close()`. Raise RetryError on failure, and StopError if the name is taken
        over.
        """
        settings = self._settings
        session_ms = round(settings.session_timeout_s * 1000)
        consumer = create_client(
            KafkaConsumer,
            settings.connection,
            client_id=settings.client_id,
            group_id=settings.group,
            group_instance_id=settings.name,
            partition_assignment_strategy=[_AssignorAdapter(self._assignor, settings.topic, self._on_assigned)],
            session_timeout_ms=session_ms,
            heartbeat_interval_ms=session_ms // HEARTBEATS_PER_SESSION,
            max_poll_interval_ms=max(10 * session_ms, 60_000),
            request_timeout_ms=max(session_ms, _REQUEST_TIMEOUT_MS),
            reconnect_backoff_max_ms=RECONNECT_BACKOFF_MAX_MS,
            enable_auto_commit=False,
            auto_offset_reset="latest",
            allow_auto_create_topics=False,
            metrics_enabled=False,
        )
        with contextlib.closing(_QuietCloser(consumer)):
            consumer.subscribe([settings.topic])
            check_at_s = time.monotonic() + settings.session_timeout_s
            while not self._stopping.is_set():
                self._rejoin_if_outdated(consumer)
                cpu_before_s = time.thread_time()
                with joining_group(settings.group):
                    # A settled member has nothing to wait for, and a poll that waits wakes two threads repeatedly.
                    consumer.poll(timeout_ms=0 if is_settled(consumer) else _POLL_MS)
                if time.thread_time() - cpu_before_s > _SPIN_CPU_S:
                    self._stopping.wait(_SPIN_BACKOFF_S)
                # There is nothing to fetch. Also, while kafka-python spins, each iteration attaches an error and its
                # stack frames to any fetch in flight, which leaks 100 MB in 15 s.
                consumer.pause(*consumer.assignment())
                if not continue_join(consumer) and self.state == "joined":
                    # Heartbeats run in the background, and they are the only way to learn of a rebalance.
                    self._stopping.wait(min(_IDLE_WAIT_S, settings.session_timeout_s / 6))
                if time.monotonic() >= check_at_s:
                    check_at_s = time.monotonic() + settings.session_timeout_s
                    self._check_not_replaced(consumer)
            # Leaving by name would also remove a successor that has taken over the name.
            self._check_not_replaced(consumer)

    def _rejoin_if_outdated(self, consumer: Any) -> None:
        """Rejoin once per session timeout. That starts a rebalance if this is the leader, or its metadata is new."""
        is_outdated = self._needs_rejoin() or (self.outdated is not None and self.outdated == self._latest)
        if is_outdated and time.monotonic() >= self._rejoin_at_s:
            self._rejoin_at_s = time.monotonic() + self._settings.session_timeout_s
            request_rejoin(consumer)

    def _check_not_replaced(self, consumer: Any) -> None:
        """Commit an offset, and raise StopError if this member is fenced. A heartbeat does not reveal that."""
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
            # The group is rebalancing or its coordinator is unavailable. The next poll handles both.
            _log.debug("group %s: %s", settings.group, error)

    def _leave(self) -> None:
        settings = self._settings
        try:
            admin = create_client(
                KafkaAdminClient,
                settings.connection,
                client_id=settings.client_id,
                request_timeout_ms=round(CLOSE_TIMEOUT_S * 1000),
            )
            with contextlib.closing(admin), translating_errors(f"leaving group {settings.group}"):
                admin.remove_group_members(settings.group, [MemberToRemove(group_instance_id=settings.name)])
        except (RetryError, StopError) as error:
            _log.warning("%s; the group will rebalance when this member's session times out", error)


class _QuietCloser:
    """Closes a consumer and ignores any error."""

    def __init__(self, consumer: Any) -> None:
        self._consumer = consumer

    def close(self) -> None:
        with contextlib.suppress(kafka_errors.KafkaError, OSError):
            self._consumer.close(autocommit=False, timeout_ms=1000)
