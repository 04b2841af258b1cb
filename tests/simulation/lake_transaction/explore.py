"""Run a setup under exhaustive or seeded schedules, and report the steps that lead to a violation.

A model state consists of the storage state and each process's results so far (see `members`).

`exhaustive` needs no kill step, because a killed process is one that is never scheduled again. For every distinct
storage state, it kills all processes and lets a new one recover. If the setup has power losses, it does so for every
way of losing unsynced data.
"""

import random
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field

from .checks import ViolationError, violation
from .members import Living, Member, Node, alone
from .operations import Operation
from .processes import Program, patched, recovery, restart
from .world import Outcome, World, WorldKind

Step = tuple[str, Outcome]
"""The process that does its next operation, and what becomes of it; the process `POWER` stops all."""

KILLED = "killed"
POWER = "power"


@dataclass(frozen=True)
class Setup:
    """Who takes part, in what world; those of `before` have run one after the other, and then power was lost, which
    left the files `cut_short` empty."""

    name: str
    processes: tuple[tuple[str, Program], ...]
    kind: WorldKind = field(default_factory=WorldKind)
    before: tuple[tuple[str, Program], ...] = ()
    cut_short: tuple[str, ...] = ()
    records_between: int = 1000


@dataclass(frozen=True)
class Found:
    """A violation: what it is, and the steps that lead to it, each with the operation."""

    what: str
    steps: tuple[Step, ...]
    told: tuple[str, ...]

    def __str__(self) -> str:
        lines = [f"  {number:3d}. {line}" for number, line in enumerate(self.told, start=1)]
        return "\n".join([f"{self.what}, after {len(self.told)} steps:", *lines])


@dataclass
class Explored:
    """How far an exploration came: states, different contents of storage, roll-forwards, power losses; or schedules."""

    states: int = 0
    stores: int = 0
    losses: int = 0
    seeds: int = 0
    steps: int = 0
    found: Found | None = None
    is_complete: bool = True
    seed: int | None = None


class Model:
    """A setup, put together."""

    def __init__(self, setup: Setup, member: type[Member] = Member) -> None:
        self.setup = setup
        self.member = member
        self.members = [member(name, program, setup.kind) for name, program in setup.processes]
        self.recovered: set[object] = set()
        self.explored = Explored()
        self.starts = 0

    def begun(self) -> tuple[World, tuple[Node, ...]]:
        """The first state."""
        world = World(self.setup.kind)
        for name, program in self.setup.before:
            alone(world, name, program)
        for path in self.setup.cut_short:
            world.cut_short(path)
        world.takeovers = world.lost = 0
        return world, tuple(member.settled(member.root, world) for member in self.members)

    def stepped(self, world: World, nodes: tuple[Node, ...], index: int, outcome: Outcome) -> tuple[Node, ...]:
        """Let one process do its next operation in `world`, or be killed and started anew."""
        node, member = nodes[index], self.members[index]
        if outcome == KILLED:
            world.killed(member.name)
            after = self._started(index, world)
        else:
            assert node.operation is not None
            after = member.settled(node.child(world.perform(member.name, node.operation, outcome)), world)
        return (*nodes[:index], after, *nodes[index + 1 :])

    def powered_off(self, world: World, way: int) -> tuple[World, tuple[Node, ...]] | None:
        """Everything stops, the `way`-th loss takes place, and all are started anew."""
        for number, (_, after) in enumerate(world.after_power_losses()):
            if number == way:
                return after, tuple(self._started(index, after) for index in range(len(self.members)))
        return None

    def _started(self, index: int, world: World) -> Node:
        name, program = self.setup.processes[index]
        self.starts += 1
        self.members[index].end()
        self.members[index] = self.member(f"{name}.{self.starts}", program, self.setup.kind)
        return self.members[index].settled(self.members[index].root, world)

    def end(self) -> None:
        """Nothing of it runs on."""
        for member in self.members:
            member.end()

    def recover(self, world: World, key: object = None) -> None:
        """Kill everybody, with and without a loss of power, and let somebody roll forward; once for each storage."""
        key = world.storage_key() if key is None else key
        if key in self.recovered:
            return
        self.recovered.add(key)
        self.explored.stores += 1
        after = world.copy()
        after.locks = frozenset()
        self._rolled_forward(after, recovery, "everybody is killed")
        for what, after in world.after_power_losses():
            self.explored.losses += 1
            key = after.storage_key()
            if key not in self.recovered:
                self.recovered.add(key)
                self._rolled_forward(after, restart, f"power is lost ({what})")

    def _rolled_forward(self, world: World, program: Program, what: str) -> None:
        try:
            alone(world, "recovery", program)
        except ViolationError as error:
            violation(f"{what}, and rolling forward: {error}")


def exhaustive(setup: Setup, states_max: int = 10_000_000, *, shortest: bool = False) -> Explored:
    """All schedules of `setup`; with `shortest`, those of few steps first, so that what is found is minimal."""
    with patched(setup.records_between):
        model = Model(setup)
        explored = model.explored
        trail: dict[object, tuple[object, Step] | None] = {}
        key: object = None
        step: Step = ("", "")
        try:
            world, nodes = model.begun()
            key = (world.key(), nodes)
            waiting = deque([(key, world, nodes)])
            trail[key] = None
            model.recover(world)
            while waiting:
                key, world, nodes = waiting.popleft() if shortest else waiting.pop()
                for index, node in enumerate(nodes):
                    if node.operation is None:
                        continue
                    for outcome in world.outcomes(node.operation):
                        step = (model.members[index].name, outcome)
                        after = world.copy()
                        onward = model.stepped(after, nodes, index, outcome)
                        explored.steps += 1
                        reached = (after.key(), onward)
                        if reached in trail:
                            continue
                        trail[reached] = (key, step)
                        model.recover(after, reached[0][0])
                        waiting.append((reached, after, onward))
                if len(trail) > states_max:
                    explored.is_complete = False
                    break
        except ViolationError as error:
            steps = [step]
            while key is not None and (link := trail.get(key)) is not None:
                key, earlier = link
                steps.append(earlier)
            explored.found = told(setup, str(error), tuple(steps[::-1]))
        explored.states = len(trail)
        return explored


def told(setup: Setup, what: str, steps: tuple[Step, ...]) -> Found:
    """The steps with their operations, by taking them once more."""
    lines: list[str] = []
    for name, outcome, operation in _taken(setup, steps)[0]:
        lines.append(f"{name}: {' '.join(map(_short, operation))}{'' if outcome == 'done' else f' ({outcome})'}")
    return Found(what, steps, tuple(lines))


def _short(value: object) -> str:
    if isinstance(value, bytes):
        text = value.decode()
        return text if len(text) <= 100 else f"{text[:60]}...{text[-60:]}"
    return str(value)


def _taken(setup: Setup, steps: Iterable[Step]) -> tuple[list[tuple[str, Outcome, Operation]], str | None]:
    """Take `steps`, leaving out those that are not possible; what was done, and the violation."""
    model = Model(setup, Living)
    done: list[tuple[str, Outcome, Operation]] = []
    names = [name for name, _ in setup.processes]
    try:
        world, nodes = model.begun()
        for name, outcome in steps:
            if name == POWER:
                done.append((name, outcome, ("is lost",)))
                world, nodes = model.powered_off(world, int(outcome)) or (world, nodes)
                continue
            index = names.index(name)
            operation = nodes[index].operation
            if operation is None or outcome not in (KILLED, *world.outcomes(operation)):
                continue
            done.append((name, outcome, operation))
            nodes = model.stepped(world, nodes, index, outcome)
        model.recover(world)
    except ViolationError as error:
        return done, str(error)
    finally:
        model.end()
    return done, None


def shrunk(setup: Setup, found: Found) -> Found:
    """The same kind of violation with as few steps as dropping some of them gives."""
    with patched(setup.records_between):
        steps, what = list(found.steps), found.what
        size = max(1, len(steps) // 2)
        while size:
            position = 0
            while position < len(steps):
                fewer = steps[:position] + steps[position + size :]
                done, error = _taken(setup, fewer)
                if error is not None:
                    steps, what = [(name, outcome) for name, outcome, _ in done], error
                else:
                    position += size
            size //= 2
        return told(setup, what, tuple(steps))


def seeded(setup: Setup, seeds: Iterable[int], steps_max: int = 400, *, shrink: bool = True) -> Explored:
    """One schedule a seed: processes sleep for long, replies get lost, processes are killed, the power goes."""
    explored = Explored()
    with patched(setup.records_between):
        for seed in seeds:
            explored.seeds += 1
            taken: list[Step] = []
            try:
                explored.steps += _scheduled(setup, random.Random(seed), steps_max, taken, explored)
            except ViolationError as error:
                explored.seed = seed
                explored.found = Found(str(error), tuple(taken), ())
                if shrink:
                    explored.found = shrunk(setup, explored.found)
                break
    return explored


def _scheduled(setup: Setup, lot: random.Random, steps_max: int, taken: list[Step], explored: Explored) -> int:
    model = Model(setup, Living)
    try:
        world, nodes = model.begun()
        asleep = [0] * len(nodes)
        weights = [1.0] * len(nodes)
        for number in range(steps_max):
            if number % 16 == 0:
                weights = [lot.choice((0.1, 1.0, 4.0)) for _ in nodes]
            ready = [index for index, node in enumerate(nodes) if node.operation is not None]
            if not ready:
                break
            if world.volatile and lot.random() < 0.01:
                way = lot.randrange(4)
                taken.append((POWER, str(way)))
                world, nodes = model.powered_off(world, way) or (world, nodes)
                continue
            awake = [index for index in ready if asleep[index] <= number] or ready
            (index,) = lot.choices(awake, [weights[index] for index in awake])
            if lot.random() < 0.03:
                # Wherever it is, long enough for others to clean the log under it.
                asleep[index] = number + lot.randrange(20, 200)
                continue
            operation = nodes[index].operation
            assert operation is not None
            outcomes = world.outcomes(operation)
            outcome = KILLED if lot.random() < 0.01 else outcomes[0] if lot.random() < 0.8 else lot.choice(outcomes)
            taken.append((setup.processes[index][0], outcome))
            nodes = model.stepped(world, nodes, index, outcome)
            if lot.random() < 0.02:
                model.recover(world)
        model.recover(world)
    finally:
        model.end()
        explored.stores += model.explored.stores
        explored.losses += model.explored.losses
    return len(taken)
