"""The simulation's events. Those up to `wait` are normal operation, and the rest are faults.

Each event has its own random generator, so removing one does not change the choices of the others.
"""

import random
from collections.abc import Callable
from typing import TYPE_CHECKING

from edgewater import limits
from edgewater.errors import RetryError
from edgewater.protocol.shard_tables import encode_table, next_shard_table
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import LOG_BATCHES, LOG_TABLES
from lake.snapshots.time_travel import resolve_snapshot
from stream_jobs.checkpoints.restore import try_decode_header
from stream_jobs.ingest.bridge.shard_moves import reconstruct_lost_tables
from stream_jobs.worker.log_trimming import find_retention_bound
from tests.simulation.lake_transaction.operations import FAILED, LOST, RETRIED

from .devices import Device, Disk
from .retention import expire_records

if TYPE_CHECKING:
    from .world import World

TABLES_MAX = 8
_CLONES_MAX = 2
_DEVICE_PLACES = ("", "agent.spool", "agent.send", "agent.trim", "agent.recent", "agent.save")
_BRIDGE_PLACES = ("", "bridge.move", "bridge.append", "bridge.checkpoint")
_WORKER_PLACES = ("", "worker.", "store put", "store link", "store commit", "store sync")
"""Where a process is killed or stopped: at any point, or at one of those whose names begin so."""

Event = Callable[["World", random.Random], None]
BY_NAME: dict[str, Event] = {}


def _event(function: Event) -> Event:
    BY_NAME[function.__name__] = function
    return function


@_event
def accept(world: World, lot: random.Random) -> None:
    """Functions have rows."""
    device = lot.choice(world.devices)
    for _ in range(lot.randrange(1, 4)):
        world.values += 1
        device.submit(world.values, lot, priority=lot.randrange(1, 3), wait_s=world.kind.wait_s)
    world.device_turns(device)


@_event
def device(world: World, lot: random.Random) -> None:
    """A device's sender has time."""
    world.device_turns(lot.choice(world.devices))


@_event
def up(world: World, lot: random.Random) -> None:
    """Messages reach the bridges."""
    for _ in range(lot.randrange(1, 6)):
        if world.up:
            topic, payload = world.up.pop(0)
            for bridge in world.bridges:
                bridge.receive(topic, payload)


@_event
def down(world: World, lot: random.Random) -> None:
    """Acknowledgements reach the devices; a clone listens too."""
    for _ in range(lot.randrange(1, 4)):
        if world.down:
            world.arrive(*world.down.pop(0))


@_event
def bridge(world: World, lot: random.Random) -> None:
    """A bridge's loop turns."""
    bridge = lot.choice(world.bridges)
    bridge.turn()
    world.checks.bridge_dedups(bridge)
    if lot.random() < 0.5 and not bridge.asleep:
        world.group.tell(bridge.name)


@_event
def append(world: World, lot: random.Random) -> None:
    """Requests reach the log; a round of group commit, and answers."""
    producer = lot.choice(world.bridges).producer
    if producer is None:
        return
    producer.land(lot.randrange(1, 6))
    if lot.random() < 0.7:
        world.sync(producer)
        producer.answer("ok")


@_event
def sync(world: World, lot: random.Random) -> None:
    """A round of group commit over everything."""
    for topic, partition in list(world.log.parts):
        world.log.sync(topic, partition)
    for bridge in world.bridges:
        if bridge.producer is not None:
            bridge.producer.answer("ok")


@_event
def worker(world: World, lot: random.Random) -> None:
    """A worker's loop turns."""
    world.worker_turns(lot.choice(world.workers), lot)


@_event
def read(world: World, lot: random.Random) -> None:
    """A reader pins the newest snapshot."""
    try:
        through, tables = world.reader.coordinator.read_state(lambda log_state: resolve_snapshot(log_state, None, 0))
    except RetryError:
        return
    world.checks.snapshot(through, {name: at.version for name, at in tables.items()})


@_event
def turns(world: World, lot: random.Random) -> None:
    """Nothing is in anybody's way for a moment."""
    for _ in range(lot.randrange(1, 4)):
        world.round(lot)
        world.clock.advance(0.05)


@_event
def wait(world: World, lot: random.Random) -> None:
    """Time passes."""
    world.clock.advance(lot.choice((0.2, 0.6, 2.5, 6.0)))


@_event
def lose(world: World, lot: random.Random) -> None:
    """A message is lost."""
    queue: list[tuple[str, bytes]] = lot.choice((world.up, world.down))
    if queue:
        queue.pop(lot.randrange(min(len(queue), 4)))


@_event
def double(world: World, lot: random.Random) -> None:
    """A message comes again, at once or later."""
    queue: list[tuple[str, bytes]] = lot.choice((world.up, world.down))
    if queue:
        queue.insert(lot.randrange(len(queue) + 1), lot.choice(queue[:6]))


@_event
def reorder(world: World, lot: random.Random) -> None:
    """A message is late."""
    queue: list[tuple[str, bytes]] = lot.choice((world.up, world.down))
    if len(queue) > 1:
        queue.insert(lot.randrange(len(queue)), queue.pop(0))


@_event
def cut(world: World, lot: random.Random) -> None:
    """A device's connection ends."""
    world.device_turns(lot.choice(world.devices), cut=True)


@_event
def broker(world: World, lot: random.Random) -> None:
    """The broker is killed: what it held is gone, and all connections."""
    world.up.clear()
    world.down.clear()
    for device in world.devices:
        world.device_turns(device, cut=True)


@_event
def garbage(world: World, lot: random.Random) -> None:
    """Somebody publishes nonsense, or one device's batch on another's topic.

    Not its hello: that names nobody but by its topic, and would make the other's batches `lost`. So the brokers' rules
    guard it (tests/e2e/certificates/test_mqtt_access.py)."""
    if world.up:
        topic, _ = lot.choice(world.up[:6])
        source, other = lot.choice(world.up[:6])
        payload = lot.choice((b"\xedG", other))
        world.up.append((topic, b"\xedG" if "/hello/" in source and source != topic else payload))


@_event
def kill_device(world: World, lot: random.Random) -> None:
    """kill -9, now or at some point of its work; or its power fails."""
    device = lot.choice(world.devices)
    if lot.random() < 0.6:
        device.points = [[lot.randrange(1, 6), "kill", 0.0, lot.choice(_DEVICE_PLACES)]]
    else:
        world.device_killed(device, power=lot.random() < 0.5)


@_event
def kill_busy_device(world: World, lot: random.Random) -> None:
    """A device catches up, so that its batches are live. Then its own faults come close together, up to a kill.

    Single events rarely get there, because a failed commit is repeated within a moment."""
    device = lot.choice(world.devices)
    priority = lot.randrange(1, 3)
    interval_s = min(device.commit_interval_s, 1.0)

    def submit(wait_s: float) -> None:
        world.values += 1
        device.submit(world.values, lot, priority=priority, wait_s=wait_s)
        world.device_turns(device)

    def pass_interval() -> None:
        world.clock.advance(interval_s)
        device.clock.advance(interval_s)
        world.device_turns(device)

    submit(0.0)
    for _ in range(2):
        pass_interval()
        world.run_bridges(settling=False)

    for _ in range(lot.randrange(1, 4)):
        fault = lot.choice(("none", "sync", "run folder", "link", "crash point"))
        submit(lot.choice((0.0, interval_s)))
        if fault == "sync":
            device.disk.failing_syncs = 1
        elif fault == "run folder":
            device.is_run_folder_full = not device.is_run_folder_full
        elif fault == "crash point":
            device.points = [[lot.randrange(1, 3), "kill", 0.0, lot.choice(_DEVICE_PLACES)]]
        pass_interval()
        submit(0.0)
        if fault == "link":
            world.up.clear()
    world.device_killed(device, power=lot.random() < 0.2)


@_event
def fail_sync(world: World, lot: random.Random) -> None:
    """The next commits of a device fail at their sync."""
    lot.choice(world.devices).disk.failing_syncs = lot.randrange(1, 4)


@_event
def fill_run_folder(world: World, lot: random.Random) -> None:
    """A device's run folder becomes full, or has room again."""
    device = lot.choice(world.devices)
    device.is_run_folder_full = not device.is_run_folder_full


@_event
def copy(world: World, lot: random.Random) -> None:
    """Somebody makes an image of a device's disk."""
    device = lot.choice(world.devices)
    world.images.append((device.index, device.image()))


@_event
def restore(world: World, lot: random.Random) -> None:
    """An image is started as a clone, or takes the place of the disk."""
    if not world.images:
        return
    index, image = lot.choice(world.images)
    disk = Disk(image.image, set(image.committed))
    if lot.random() < 0.5 and world.clones < _CLONES_MAX:
        world.clones += 1
        world.note("a clone of d%s starts", index)
        world.devices.append(Device(world, index, disk, f"d{index}-clone{world.clones}"))
        return
    device = lot.choice([device for device in world.devices if device.index == index])
    device.kill(power=True)
    world.checks.excuse(device.disk.committed - disk.committed, "its disk was replaced by an older image")
    device.disk = disk
    device.restart()


@_event
def clock(world: World, lot: random.Random) -> None:
    """A device's clock is set."""
    lot.choice(world.devices).clock.jump(lot.choice((-86_400.0, -3.0, 3.0, 3600.0)))


@_event
def month(world: World, lot: random.Random) -> None:
    """So much time passes that closed epochs are forgotten."""
    world.long_time = True
    world.clock.advance(limits.EPOCH_FORGET_AFTER_S + 3600)


@_event
def kill_bridge(world: World, lot: random.Random) -> None:
    """kill -9, now or at some point of its work."""
    bridge = lot.choice(world.bridges)
    if lot.random() < 0.6:
        bridge.points = [[lot.randrange(1, 6), "kill", 0.0, lot.choice(_BRIDGE_PLACES)]]
    else:
        bridge.kill()
        if lot.random() < 0.5:
            world.group.left(bridge.name)


@_event
def pause_bridge(world: World, lot: random.Random) -> None:
    """It sleeps, between two turns or within one, and wakes with what it knew."""
    bridge = lot.choice(world.bridges)
    seconds = lot.choice((0.3, 1.5, 5.0))
    if lot.random() < 0.4:
        bridge.points = [[lot.randrange(1, 3), "pause", seconds, lot.choice(_BRIDGE_PLACES)]]
    else:
        bridge.paused_until_s = world.clock.monotonic_s() + seconds
    if lot.random() < 0.3:
        world.group.left(bridge.name)


@_event
def cut_bridge(world: World, lot: random.Random) -> None:
    """It cannot reach the log for some calls."""
    lot.choice(world.bridges).unreachable_calls = lot.randrange(1, 6)


@_event
def divide(world: World, _lot: random.Random) -> None:
    """The bridges' group rebalances."""
    world.group.divide()


@_event
def append_fails(world: World, lot: random.Random) -> None:
    """A request never arrives, or its answer does not, or without an offset."""
    producer = lot.choice(world.bridges).producer
    if producer is None or not producer.waiting:
        return
    if lot.random() < 0.4:
        producer.lose(lot)
    else:
        producer.land(1)
        world.sync(producer)
        producer.answer(lot.choice(("none", "lost")))


@_event
def zombie(world: World, lot: random.Random) -> None:
    """A request of a dead producer lands late, or never."""
    world.zombies[:] = [producer for producer in world.zombies if producer.waiting]
    if world.zombies:
        producer = lot.choice(world.zombies)
        if lot.random() < 0.7:
            producer.land(1)
            world.sync(producer)
            producer.answer("ok")
        else:
            producer.lose(lot)


@_event
def foreign(world: World, lot: random.Random) -> None:
    """Somebody appends to any partition what some device has sent before."""
    records = world.log.part(LOG_BATCHES, lot.randrange(world.log.partitions)).records
    messages = [record.value for record in records[-8:]] + [
        payload for topic, payload in world.up if "/batch/" in topic
    ]
    if messages:
        message = lot.choice(messages)
        header, _ = try_decode_header(message)
        if header is not None and header.device:
            world.log.append(LOG_BATCHES, lot.randrange(world.log.partitions), b"", message)


@_event
def kill_log(world: World, lot: random.Random) -> None:
    """kill -9 of the log: the page cache stays, connections are broken."""
    world.log.restart()
    world.connections_broken(lot)


@_event
def power_log(world: World, lot: random.Random) -> None:
    """Its power fails: what was not synced is gone, or cut somewhere."""
    lost = world.log.lose_power(lot)
    world.note("the log lost %s records that were not synced", lost)
    world.clock.advance(0.3)
    world.connections_broken(lot)


@_event
def rewind(world: World, lot: random.Random) -> None:
    """A disk that lied: the log is as it was a while ago, tables perhaps too, if what is deleted is not needed.

    A marker of the log as it was that lands in what it is now is not provided for (ADR 0008), so nothing is under
    way then, in a bridge that is stopped neither."""
    time_ms = world.clock.time_us() // 1000 - lot.randrange(3000)
    offsets = {}
    for number in range(world.log.partitions):
        part = world.log.part(LOG_BATCHES, number)
        offset = offsets[number] = sum(r.append_time_ms <= time_ms for r in part.records[: part.synced])
        if part.start and not any(part.start < each <= offset for each in world.checkpointed(number)):
            return
        if part.start and not part.start < world.landed(number) <= offset:
            return
    for number, offset in offsets.items():
        world.checks.set_back(number, offset)
        world.log.truncate(LOG_BATCHES, number, offset)
    if lot.random() < 0.5:
        tables = world.log.part(LOG_TABLES, 0)
        kept = max(1, sum(record.append_time_ms <= time_ms for record in tables.records))
        world.log.truncate(LOG_TABLES, 0, kept)
    world.rewound += 1
    world.log.starts += 1
    for bridge in world.bridges:
        if bridge.stopped:
            bridge.kill()
    for producer in [*world.zombies, *(b.producer for b in world.bridges if b.producer is not None)]:
        for request in producer.waiting:
            request.fail("the power is off")
        producer.waiting = []
    world.clock.advance(0.5)


@_event
def upkeep(world: World, lot: random.Random) -> None:
    """Records that lake and checkpoints cover are deleted, but the last."""
    for number in range(world.log.partitions):
        landed = world.landed(number) if world.retention_after_lake else 1 << 60
        oldest = min(world.checkpointed(number), default=None)
        before = find_retention_bound(number, {("readings", number): landed}, {}, oldest, 1 << 60).offset - 1
        if before > 0:
            world.log.delete_before(LOG_BATCHES, number, before)


@_event
def expire(world: World, lot: random.Random) -> None:
    """The limit that the user set deletes records, landed or not, that the bridges' checkpoint covers.

    Not once a shard has moved: a worker behind the hole cannot tell a marker that is there twice from the first."""
    if world.kind.retention and len(world.log.tables()) == 1:
        number = lot.randrange(world.log.partitions)
        part = world.log.part(LOG_BATCHES, number)
        first, upto = part.start, max(world.checkpointed(number), default=0) - 1
        if expire_records(world.log, number, lot.choice((300, 1500)), upto):
            world.checks.expired(number, first, part.start)


@_event
def table(world: World, lot: random.Random) -> None:
    """Some devices' shards shall be elsewhere."""
    tables = world.log.tables()
    world.checks.dedup_log()
    moving = reconstruct_lost_tables(tables, world.checks.oracle) != []
    if len(tables) >= TABLES_MAX or moving or world.checks.counted_expired:
        return
    wanted = list(tables[-1].partitions)
    for name in lot.sample(world.device_names, lot.randrange(1, len(world.device_names) + 1)):
        wanted[shard_of(name)] = lot.randrange(world.log.partitions)
    world.log.append(LOG_TABLES, 0, None, encode_table(next_shard_table(tables[-1], wanted)))


@_event
def rebalance(world: World, lot: random.Random) -> None:
    """The workers' group divides anew."""
    world.divide(lot)


@_event
def kill_worker(world: World, lot: random.Random) -> None:
    """kill -9, now or at some point of its work."""
    worker = lot.choice(world.workers)
    if lot.random() < 0.7:
        place = lot.choice(_WORKER_PLACES)
        worker.points = [[lot.randrange(1, 5 if place else 40), "kill", 0.0, place]]
    else:
        worker.kill()


@_event
def pause_worker(world: World, lot: random.Random) -> None:
    """It is stopped in the middle of something, and its partitions may go to the other."""
    worker = lot.choice(world.workers)
    place, seconds = lot.choice(_WORKER_PLACES), lot.choice((0.3, 2.0, 8.0, 20.0))
    worker.points = [[lot.randrange(1, 5 if place else 40), "pause", seconds, place]]


@_event
def cut_worker(world: World, lot: random.Random) -> None:
    """It cannot reach the log, or the store, for some calls."""
    worker = lot.choice(world.workers)
    if lot.random() < 0.5:
        worker.unreachable_calls = lot.randrange(1, 6)
    else:
        worker.storeless_calls = lot.randrange(1, 6)


@_event
def reply(world: World, lot: random.Random) -> None:
    """Replies of the object store get lost."""
    if not world.kind.directory:
        lot.choice(world.workers).replies = [lot.choice((LOST, FAILED, RETRIED)) for _ in range(lot.randrange(1, 4))]


@_event
def power_lake(world: World, lot: random.Random) -> None:
    """The machine of workers and lake loses power."""
    if not world.kind.directory:
        return
    for worker in world.workers:
        worker.kill()
    lost = world.store.power_lost(lot)
    world.note("the lake lost %s", ", ".join(lost) or "nothing")
    world.checks.power_lost()
    world.new_reader()


@_event
def clean(world: World, lot: random.Random) -> None:
    """A worker deletes what nothing needs."""
    worker = lot.choice(world.workers)
    with world.acting(worker):
        worker.clean()
