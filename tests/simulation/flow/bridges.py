"""Run the product's bridge code without sockets, in a simulated consumer group.

After `kill`, a bridge's requests stay in flight, but their responses are dropped.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from edgewater.errors import StopError
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import split_device_topic
from stream_jobs.ingest.bridge.assignors import assign_whole_partitions
from stream_jobs.ingest.bridge.settings import BridgeSettings
from stream_jobs.ingest.bridge.shard_assignment import ShardAssignment
from stream_jobs.kafka.client import GroupAssignment
from stream_jobs.shard_sets import GROUPED
from tests.support.fakes.offline_bridge import OfflineBridge

from .fibers import Fiber, KilledError

if TYPE_CHECKING:
    from .world import World


class _Member:
    """`kafka_client.Member`, told of a new division when the world lets it."""

    failure = None
    state = "stable"

    def __init__(self, group: Group, settings: BridgeSettings, announce: Callable[[], bytes]) -> None:
        self._group = group
        self.name = settings.name
        self.announce = announce
        self.outdated: GroupAssignment | None = None
        self.latest: GroupAssignment | None = None
        self.coming: GroupAssignment | None = None

    def start(self) -> None:
        """Join."""
        self._group.join(self)

    def close(self) -> None:
        """Leave."""
        self._group.left(self.name)


class Group:
    """The group's coordinator and its leader, who divides by the product's function."""

    def __init__(self) -> None:
        self.members: dict[str, _Member] = {}
        self.generation = 0
        self._alive: dict[str, _Member] = {}

    def join(self, member: _Member) -> None:
        """A process is a member from now on."""
        self._alive[member.name] = self.members[member.name] = member
        self.divide()

    def divide(self) -> None:
        """Everybody will be told of the new division."""
        self.generation += 1
        if not self.members:
            return
        shares = assign_whole_partitions({name: member.announce() for name, member in self.members.items()})
        for name, share in shares.items():
            self.members[name].coming = GroupAssignment(self.generation, share)

    def left(self, name: str) -> None:
        """The session of a member is over."""
        if self.members.pop(name, None) is not None:
            self.divide()

    def killed(self, name: str) -> None:
        """It does not come back by itself."""
        self._alive.pop(name, None)

    def tell(self, name: str) -> None:
        """The member's next heartbeat; one whose session was over joins again."""
        if name in self._alive and name not in self.members:
            self.join(self._alive[name])
        member = self.members.get(name)
        if member is not None and member.coming is not None:
            member.latest, member.coming = member.coming, None
        elif member is not None and member.outdated is not None and member.outdated == member.latest:
            self.divide()


class Bridge(OfflineBridge):
    """A bridge process that the simulation can pause or kill in the middle of an iteration."""

    def __init__(self, world: World, index: int, weight: float) -> None:
        self.world, self.index, self.name = world, index, f"b{index}"
        self.points: list[list[Any]] = []
        self.doomed = False
        self.paused_until_s = 0.0
        self.unreachable_calls = 0
        self._fiber = Fiber()
        settings = BridgeSettings(
            partitions=world.log.partitions,
            shards=GROUPED if world.grouped else f"0-{world.shards - 1}",
            repeat_interval_s=0.05,
            checkpoint_records=3,
            checkpoint_interval_s=0.3,
            name=self.name,
            weight=weight,
            flush_interval_s=0.001,
        )
        super().__init__(
            world.log,
            settings,
            send=world.down.append,
            zombies=world.zombies,
            fails=self._is_log_unreachable,
            create_assignment=self._join_group,
            table_poll_interval_s=0.1,
        )

    def _is_log_unreachable(self) -> bool:
        if self.unreachable_calls:
            self.unreachable_calls -= 1
            return True
        return False

    def _join_group(self, settings: BridgeSettings, wake: Any) -> ShardAssignment:
        assignment = ShardAssignment(settings, wake)
        if assignment._member is not None:
            assignment._member = _Member(self.world.group, settings, assignment._announce)  # type: ignore[assignment]
        return assignment

    @property
    def stopped(self) -> bool:
        """Whether it waits in the middle of a turn."""
        return self._fiber.busy

    @property
    def asleep(self) -> bool:
        """Whether it is stopped, between two turns or within one."""
        return self.world.clock.monotonic_s() < self.paused_until_s or self._fiber.busy

    @property
    def is_ready(self) -> bool:
        """Whether it accepts messages from the broker."""
        return self.service is not None and not self.asleep and self.service._bridge_log.ready

    def turn(self) -> None:
        """One turn of its loop."""
        if self._fiber.busy:
            self._guarded(self._fiber.go_on)
        elif self.world.clock.monotonic_s() >= self.paused_until_s:
            if self.points and self.points[0][1] == "pause":
                self._guarded(lambda: self._fiber.start(self.run_once))
            else:
                self._guarded(self.run_once)

    def _guarded(self, action: Any) -> None:
        with self.world.acting(self):
            try:
                action()
            except KilledError:
                self.doomed = True
            except StopError as error:
                self.world.checks.stopped(self.name, str(error))
                self.doomed = True
        if self.doomed:
            self.kill()

    def receive(self, topic: str, payload: bytes) -> bool:
        """The broker hands over a message; whether it was taken."""
        service = self.service
        if service is None or not self.is_ready:
            return False
        _, device = split_device_topic(topic)
        if shard_of(device) not in service._assignment.shards:
            return False
        self._guarded(lambda: service.receive([(topic, payload)]))
        return True

    def kill(self) -> None:
        """kill -9: what it had sent to the log may still land, nobody hears of it."""
        self._fiber.kill()
        self.world.group.killed(self.name)
        self.doomed = False
        self.points.clear()
        self.paused_until_s = 0.0
        super().kill()
