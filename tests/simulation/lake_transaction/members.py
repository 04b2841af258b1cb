"""Track the state of each running model process.

A process's state is the list of results that it has received. `Node` stores these lists as paths in a tree, so equal
lists are one object and the next operation is computed once. `Member` can resume from any node. `Living` waits in a
thread and resumes only from its latest node, which is faster for long schedules.
"""

import threading
from dataclasses import dataclass, field

from .checks import ViolationError
from .operations import Answer, Channel, Operation, PausedError
from .processes import Program, run
from .world import World, WorldKind


class Node:
    """What a process has been answered so far, and what it asks next (None: it has ended)."""

    __slots__ = ("answer", "children", "is_known", "operation", "parent")

    def __init__(self, parent: Node | None, answer: Answer) -> None:
        self.parent = parent
        self.answer = answer
        self.children: dict[Answer, Node] = {}
        self.is_known = False
        self.operation: Operation | None = None

    def child(self, answer: Answer) -> Node:
        """The state after one more answer."""
        found = self.children.get(answer)
        if found is None:
            found = self.children[answer] = Node(self, answer)
        return found

    def answers(self) -> list[Answer]:
        """All answers, oldest first."""
        found = []
        node = self
        while node.parent is not None:
            found.append(node.answer)
            node = node.parent
        return found[::-1]


ENDED = Node(None, None)
"""One for all: what a process has been answered does not matter any more."""


@dataclass
class Member:
    """A process whose every state can be gone on from, by running it from its beginning."""

    name: str
    program: Program
    kind: WorldKind
    root: Node = field(default_factory=lambda: Node(None, None))

    def settled(self, node: Node, world: World) -> Node:
        """Go on from `node` through everything that needs no step; where the process then waits, or `ENDED`."""
        while node.is_known:
            if node.operation is None:
                return ENDED
            if not world.is_immediate(node.operation):
                return node
            node = node.child(world.perform(self.name, node.operation))
        node = self._run(node, world)
        return node if node.operation is not None else ENDED

    def end(self) -> None:
        """Nothing is left behind."""

    def _run(self, node: Node, world: World) -> Node:
        def live(operation: Operation) -> Answer:
            nonlocal node
            node.operation, node.is_known = operation, True
            if not world.is_immediate(operation):
                raise PausedError
            answer = world.perform(self.name, operation)
            node = node.child(answer)
            return answer

        run(self.program, Channel(node.answers(), live, self.name, self.kind.directory), self.kind.parameters)
        node.is_known = True
        return node


class Living(Member):
    """A process that lives in a thread between its steps; only one thread runs at a time."""

    def __init__(self, name: str, program: Program, kind: WorldKind) -> None:
        super().__init__(name, program, kind)
        self._go, self._waits = threading.Lock(), threading.Lock()
        self._go.acquire()
        self._waits.acquire()
        self._answer: Answer = None
        self._operation: Operation | None = None
        self._violation: ViolationError | None = None
        self._is_killed = False
        self._world: World | None = None
        self._thread = threading.Thread(target=self._live, name=name, daemon=True)

    def settled(self, node: Node, world: World) -> Node:
        """As `Member.settled`, for the node that follows the last."""
        self._world, self._answer = world, node.answer
        if node is self.root:
            self._thread.start()
        else:
            self._go.release()
        self._waits.acquire()
        if self._violation is not None:
            raise self._violation
        node.parent, node.operation = None, self._operation
        return node if node.operation is not None else ENDED

    def end(self) -> None:
        """Kill it where it waits."""
        if self._thread.is_alive():
            self._is_killed = True
            self._go.release()
            self._thread.join()

    def _live(self) -> None:
        channel = Channel([], self._ask, self.name, self.kind.directory)
        try:
            run(self.program, channel, self.kind.parameters)
        except ViolationError as error:
            self._violation = error
        self._waits.release()

    def _ask(self, operation: Operation) -> Answer:
        assert self._world is not None
        if self._world.is_immediate(operation):
            return self._world.perform(self.name, operation)
        self._operation = operation
        self._waits.release()
        self._go.acquire()
        if self._is_killed:
            raise PausedError
        self._operation = None
        return self._answer


def alone(world: World, name: str, program: Program) -> None:
    """Run a program to its end while nobody else does anything."""

    def live(operation: Operation) -> Answer:
        return world.perform(name, operation, "yes" if operation[0] == "free" else "done")

    run(program, Channel([], live, name, world.kind.directory), world.kind.parameters)
