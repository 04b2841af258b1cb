"""Run a component through repeated simulated power losses and check each recovery.

A `Workload` drives the component and tracks what it has acknowledged. One run between two power losses is a "life".
Before up to CUTS_A_LIFE disk calls, chosen by the seed, a possible post-crash disk state is saved together with what
had been acknowledged. Each saved state is then opened and checked. The next life starts from the last one, so recovery
itself is interrupted too.

A violation names the seed, the life and the call before which power was lost.
"""

import random
import shutil
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol

from tests.support.faults.failing_files import Call, watch_files
from tests.support.faults.power_disk import PowerDisk

CUTS_PER_LIFE = 12


class Workload(Protocol):
    """A component and a model of its guarantees. Each run creates a new one."""

    @property
    def is_open(self) -> bool:
        """True if the component is open."""
        ...

    def open(self, root: Path) -> None:
        """Open the component in `root`, as a starting process would."""
        ...

    def step(self) -> None:
        """Perform one operation, and record what is guaranteed once it has returned."""
        ...

    def copy_guarantees(self) -> Any:
        """Return a copy of what is guaranteed now and what is still in flight."""
        ...

    def check(self, root: Path, guarantees: Any) -> None:
        """Open another instance in `root`. Raise AssertionError or a product error if it breaks `guarantees`."""
        ...

    def adopt_state(self, root: Path, guarantees: Any) -> None:
        """Adopt the contents of `root` as the state from which the next life starts."""
        ...

    def abandon(self) -> None:
        """Release the descriptors and threads, as when the process dies."""
        ...


class Violation(AssertionError):  # noqa: N818 - a finding, not a programming error
    """A durability guarantee was violated."""


@dataclass
class Outcome:
    """The counters of a run."""

    lives: int = 0
    cuts: int = 0
    calls: int = 0
    sites: dict[str, int] = field(default_factory=dict)

    def add(self, other: Outcome) -> None:
        """Add the counters of another run."""
        self.lives, self.cuts, self.calls = self.lives + other.lives, self.cuts + other.cuts, self.calls + other.calls
        for site, count in other.sites.items():
            self.sites[site] = self.sites.get(site, 0) + count


@dataclass
class _Cut:
    root: Path
    guarantees: Any
    before: str


class _Life:
    """The progress of one life, and the disk states that were saved for checking."""

    def __init__(self, root: Path, images: Path, workload: Workload, generator: random.Random, disk: PowerDisk) -> None:
        self.cuts: list[_Cut] = []
        self._images, self._workload, self._generator, self._disk = images, workload, generator, disk
        self._rate = generator.choice((0.02, 0.05, 0.2))
        self._root = root

    def before(self, call: Call) -> None:
        """Possibly simulate a power loss before this call."""
        if call.operation != "open" and len(self.cuts) < CUTS_PER_LIFE and self._generator.random() < self._rate:
            self.cut(f"{call.operation} of {Path(call.path).relative_to(self._root)} by {call.site}")

    def cut(self, before: str) -> None:
        """Save a state that a power loss could leave now."""
        target = self._images / str(len(self.cuts))
        self._disk.cut(target, self._generator)
        self.cuts.append(_Cut(target, self._workload.copy_guarantees(), before))


def run(
    create_workload: Callable[[random.Random], Workload],
    seed: int,
    directory: Path,
    *,
    lives: int,
    steps: int,
    ignore: Callable[[Call], bool] = lambda _: False,
) -> Outcome:
    """Run `lives` lives of at most `steps` steps each. Raise Violation if a guarantee is broken.

    `ignore` selects the syncs that are skipped.
    """
    generator = random.Random(seed)
    workload = create_workload(generator)
    outcome = Outcome()
    root = directory / "0"
    root.mkdir(parents=True)
    for number in range(lives):
        images = directory / f"{number}-cut"
        with PowerDisk(root, ignore) as disk:
            life = _Life(root, images, workload, generator, disk)
            disk.before = life.before
            where = f"seed {seed}, life {number}"
            try:
                with watch_files(root, disk.hook):
                    workload.open(root)
                    for _ in range(generator.randrange(1, steps + 1)):
                        workload.step()
                disk.before = lambda _: None
                life.cut("the next step")
            except Exception as error:
                raise Violation(f"{where}: {type(error).__name__}: {error}") from error
            finally:
                workload.abandon()
            outcome.add(Outcome(1, len(life.cuts), disk.calls, disk.sites))
        for cut in life.cuts:
            try:
                copy = cut.root.with_suffix(".checked")
                shutil.copytree(cut.root, copy)
                workload.check(copy, cut.guarantees)
                if cut is life.cuts[-1]:
                    workload.adopt_state(copy, cut.guarantees)
            except Exception as error:
                raise Violation(f"{where}, power lost before {cut.before}: {type(error).__name__}: {error}") from error
        root = life.cuts[-1].root
    shutil.rmtree(directory)
    return outcome


def search_for_violation(
    create_workload: Callable[[random.Random], Workload],
    directory: Path,
    *,
    first_seed: int,
    seeds_max: int,
    lives: int,
    steps: int,
    ignore: Callable[[Call], bool],
) -> tuple[int, str]:
    """Skip the syncs that `ignore` selects, and try seeds until a guarantee is broken.

    Return the number of seeds tried and the violation, or (0, "") if there was none.
    """
    for number in range(seeds_max):
        try:
            run(create_workload, first_seed + number, directory / str(number), lives=lives, steps=steps, ignore=ignore)
        except Violation as violation:
            return number + 1, str(violation)
        finally:
            shutil.rmtree(directory / str(number), ignore_errors=True)
    return 0, ""
