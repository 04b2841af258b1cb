"""Generate a seed's events, run them and shrink a failing run to as few events as possible.

Each seed chooses its own kinds and rates of faults. This is swarm testing: a run with few kinds of faults reaches
deeper states than one with all of them. A run is deterministic and is limited to EVENTS events and SETTLE_S of
simulated time.
"""

import random
import sys
import threading
import traceback
import types
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, replace
from typing import Self
from unittest.mock import patch

import lake.commits
import lake.tables.delta
import lake.tables.staging
from edgewater.protocol.sharding import shard_of
from stream_jobs.ingest.bridge import message_handler
from tests.simulation.lake_transaction import delta_table
from tests.simulation.lake_transaction.delta_table import SimulatedDeltaTable

from . import checks, devices, fibers, workers
from .checks import ViolationError
from .slow_link import SlowLinkRun
from .world import Kind, World

Event = tuple[str, int]
EVENTS = 280
SHARDS = 8
BRIDGE_WEIGHTS = ((1.0, 1.0), (1.0, 1.0), (1.0, 0.0), (1.0, 1.0, 0.0), (1.0, 1.0, 1.0))
"""Two bridges get a partition each while the table is even. Three have to share, and weight 0 is a standby."""
SLOW_LINK = ("slow_link",)
"""The focus for runs that consist only of the slow link. Every tenth other run ends with it."""

NORMAL = {
    "accept": 2.5, "device": 3, "up": 6, "down": 5, "bridge": 8, "append": 8, "sync": 1, "worker": 12, "read": 1.0,
    "turns": 4.0, "wait": 0.8,
}  # fmt: skip
FAULTS = {
    "lose": 1.0, "double": 1.0, "reorder": 1.0, "cut": 0.5, "broker": 0.2, "garbage": 0.3,
    "kill_device": 0.6, "kill_busy_device": 0.3, "fail_sync": 0.5, "fill_run_folder": 0.4,
    "copy": 0.5, "restore": 0.5, "clock": 0.3, "month": 0.1,
    "kill_bridge": 0.7, "pause_bridge": 1.0, "cut_bridge": 0.6, "divide": 0.3,
    "append_fails": 0.8, "zombie": 1.5, "foreign": 0.8, "kill_log": 0.3, "power_log": 0.4, "rewind": 0.3,
    "upkeep": 1.2, "expire": 0.6, "table": 1.0,
    "rebalance": 1.0, "kill_worker": 0.8, "pause_worker": 1.0, "cut_worker": 0.6, "reply": 0.8, "power_lake": 0.3,
    "clean": 0.4,
}  # fmt: skip
"""Name -> weight, beside which nothing needs to be said: `events.<name>` tells."""
RARE = {"rewind": 0.15, "expire": 0.15, "month": 0.12}
"""Faults after which less is promised: in this part of the seeds only."""


@dataclass(frozen=True)
class Result:
    """What a run found (empty: nothing), and how much happened in it. `violated`: it is a broken promise; otherwise an
    error ended the run, which a rule's absence is not shown by."""

    seed: int
    found: str
    violated: bool
    events: tuple[Event, ...]
    accepted: int
    transactions: int
    snapshots: int
    trace: tuple[str, ...] = ()

    def __str__(self) -> str:
        lines = [f"  {line}" for line in self.trace]
        return "\n".join([f"seed {self.seed}: {self.found}, after {len(self.events)} events:", *lines])


@dataclass
class Totals:
    """Sums over runs."""

    runs: int = 0
    events: int = 0
    faults: int = 0
    accepted: int = 0
    transactions: int = 0
    snapshots: int = 0
    violations: int = 0

    @classmethod
    def of(cls, parts: Sequence[Mapping[str, int]]) -> Totals:
        """The sum of several, each as a dict."""
        return cls(**{name: sum(part[name] for part in parts) for name in parts[0]})

    def add(self, result: Result) -> None:
        """One more run."""
        self.runs += 1
        self.events += len(result.events)
        self.faults += sum(name in FAULTS for name, _ in result.events)
        self.accepted += result.accepted
        self.transactions += result.transactions
        self.snapshots += result.snapshots
        self.violations += bool(result.found)

    def __str__(self) -> str:
        return (
            f"{self.runs} seeds, {self.events} events, {self.faults} of them faults, {self.accepted} batches accepted, "
            f"{self.transactions} transactions, {self.snapshots} snapshots read, {self.violations} violations"
        )


def kind_of(seed: int, focus: Sequence[str] = ()) -> tuple[Kind, dict[str, float]]:
    """The world of a seed, and the weights of its events; those of `focus` happen more often, twice if named twice."""
    lot = random.Random(f"{seed} kind")
    weights = {name: weight * lot.choice((0.4, 1.0, 1.0, 2.0)) for name, weight in NORMAL.items()}
    weights["worker"] *= lot.choice((0.2, 1.0, 1.0))  # the lake may be far behind
    for name, weight in FAULTS.items():
        if lot.random() < RARE.get(name, 0.5):
            weights[name] = weight * lot.choice((0.5, 1.0, 2.0))
    for name in dict.fromkeys(focus):
        weights[name] = max(weights.get(name, 0.0), 2 * FAULTS.get(name, 1.0), 1.0) * focus.count(name)
    if "table" in weights and lot.random() < 0.3:
        weights["table"] = 3.0
    tight = lot.random() < 0.25
    kind = Kind(
        seed=seed,
        policy=lot.choice(("drop-oldest", "drop-lowest-priority", "reject")) if tight else "reject",
        spool_bytes=lot.choice((1500, 4000)) if tight else 200_000,
        directory=lot.random() < 0.6,
        grouped=lot.random() < 0.5,
        retention="expire" in weights,
        slow_link=seed % 10 == 9,
        commit_interval_s=lot.choice((0.0, 0.2, 1.0, 1.0, 10.0)),
        wait_s=lot.choice((0.0, 0.0, 0.0, 0.0, 3.0)),
        last_kill=seed % 5 == 1,
    )
    if kind.grouped:
        kind = replace(kind, weights=lot.choice(BRIDGE_WEIGHTS))
    return kind, weights


def plan_of(seed: int, focus: Sequence[str] = ()) -> tuple[Kind, list[Event]]:
    """The events of a seed."""
    if focus == SLOW_LINK:
        return Kind(seed, slow_link=True), []
    kind, weights = kind_of(seed, focus)
    lot = random.Random(f"{seed} plan")
    names = lot.choices(list(weights), list(weights.values()), k=EVENTS)
    return kind, [(name, lot.getrandbits(32)) for name in names]


class _InTurn:
    """An executor without threads."""

    def __init__(self, count: int, prefix: str) -> None:
        self._backwards = World.current.acting_process.name.startswith("w1")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        pass

    def map(self, function: Callable[[str], int], names: list[str]) -> list[int]:
        """The results in the order of `names`; every second process works backwards."""
        done = {name: function(name) for name in (reversed(names) if self._backwards else names)}
        return [done[name] for name in names]


def _new_id() -> str:
    return World.current.new_id()


def _point(name: str) -> None:
    World.current.point(name)


_THREADING = types.SimpleNamespace(
    RLock=fibers.FiberLock, Lock=fibers.FiberLock, Event=fibers.FiberEvent, Thread=threading.Thread
)


@contextmanager
def patched() -> Iterator[None]:
    """The product's code without sockets, threads, files and Arrow, with few shards and many checkpoints."""
    with ExitStack() as stack:
        put = stack.enter_context
        for name, module in list(sys.modules.items()):
            if name.partition(".")[0] in ("edgewater", "edge_agent", "stream_jobs", "lake") and hasattr(
                module, "crash_point"
            ):
                put(patch.object(module, "crash_point", _point))
        for target, value in {
            "edgewater.limits.SHARDS": SHARDS,
            "edge_agent.spool.spool.SpoolFile": devices.SimulatedSpoolFile,
            "lake.tables.delta_handle.DeltaTable": SimulatedDeltaTable,
            "lake.staging.transaction_stager._find_widened_columns": lambda *_: {},
            # A thread in real time; its only part, to apply what is decided, is an event here.
            "lake.commits.NEAR": None,
            "lake.commits.REMOTE": None,
            "lake.stores.paths.new_id": _new_id,
            "lake.transaction_log.coordinator.ThreadPoolExecutor": _InTurn,
            "lake.transaction_log.coordinator.Renewal": nullcontext,
            "lake.transaction_log.coordinator.get_process_namespace": str,
            "lake.transaction_log.coordinator.get_process_identity": str,
            "lake.transaction_log.coordinator.threading": _THREADING,
            "lake.transaction_log.checkpoint.RECORDS_BETWEEN_MIN": 10,
            "stream_jobs.checkpoints.records.CHECKPOINTS_KEPT": 2,
            # Nearly each state is kept as what has changed, some of it in files.
            "stream_jobs.worker.positions.position_updates.DELTA_THRESHOLD_BYTES": 1,
            "stream_jobs.worker.writing.micro_batch_commit.INLINE_CHANGE_BYTES_MAX": 60,
            "lake.tables.staging.INLINE_CHANGE_BYTES_MAX": 60,
            "stream_jobs.worker.writing.publisher.ThreadPoolExecutor": fibers.FiberExecutor,
            "stream_jobs.worker.writing.publisher.threading": _THREADING,
            "stream_jobs.worker.writing.lake_writer.threading": _THREADING,
            "stream_jobs.worker.writing.lake_writer.process_micro_batch": workers.process_as_lists,
            "stream_jobs.worker.positions.loss_reports.build_unknown_gap": workers.build_unknown_gap,
            "stream_jobs.worker.writing.micro_batch_thread.ThreadPoolExecutor": fibers.FiberExecutor,
            "stream_jobs.ingest.bridge.shard_assignment._create_group_member": lambda *_: object(),
        }.items():
            put(patch(target, value))
        # The function is looked up at each call, so that a sabotage can replace it.
        put(patch.object(lake.tables.staging, "stage", lambda *arguments: workers.stage(*arguments)))  # noqa: PLW0108
        for cached in (message_handler.parse_device_topic, shard_of):  # Their results depend on the number of shards.
            cached.cache_clear()
            stack.callback(cached.cache_clear)
        yield


def run(kind: Kind, events: Sequence[Event], *, trace: bool = False) -> Result:
    """Let `events` happen, then everything settle. Call it within `patched`."""
    lines: list[str] | None = [] if trace else None
    world = World(kind, trace=lines)
    found, violated = "", False
    happened = 0
    try:
        for name, number in events:
            happened += 1
            world.happen(name, number)
        world.settle()
        world.checks.end()
        if kind.last_kill and not world.clones:
            world.check_epochs_close_after_kill()
            world.checks.end()
        if kind.slow_link:
            SlowLinkRun(world).run()
            world.settle()
            world.checks.end()
    except ViolationError as error:
        found, violated = str(error), True
    except Exception as error:  # noqa: BLE001 - whatever it is, the seed has to be told with it
        found = f"{type(error).__name__}: {error}"
        if lines is not None:
            lines += traceback.format_exception(error)
    finally:
        world.close()
        _forget()
    of = world.checks
    return Result(
        kind.seed, found, violated, tuple(events[:happened]), len(of.accepted), of.transactions, of.snapshots,
        tuple(lines or ()),
    )  # fmt: skip


def _forget() -> None:
    delta_table.state_of.cache_clear()
    delta_table._parsed.cache_clear()
    checks._decoded.cache_clear()


def run_seed(seed: int, focus: Sequence[str] = (), *, trace: bool = False) -> Result:
    """The run of a seed."""
    kind, events = plan_of(seed, focus)
    return run(kind, events, trace=trace)


def shrunk(result: Result, kind: Kind, runs_max: int = 600) -> Result:
    """The same kind of finding with as few events as leaving some out gives, with its trace."""
    events = list(result.events)
    size = max(1, len(events) // 2)
    runs = 0
    while size and runs < runs_max:
        position = 0
        while position < len(events) and runs < runs_max:
            fewer = events[:position] + events[position + size :]
            runs += 1
            again = run(kind, fewer)
            if again.found and again.violated == result.violated:
                events = list(again.events)
            else:
                position += size
        size //= 2
    return run(kind, events, trace=True)
