"""A power loss workload with the agent's sender, its spool and its recent file, on a link that comes and goes.

A row that was answered more than a commit interval before the cut must reach the bridge. No row may arrive twice, and
no seq may become a gap record. The recent file lies beside the spool, so a cut tears it, and the next boot must not
believe it.
"""

import copy
import random
from dataclasses import dataclass, field
from enum import Enum, auto
from pathlib import Path

from edge_agent.spool.spool import SpoolSettings
from edgewater.protocol.wire import Kind, decode_header
from tests.support.data.spooled import batch
from tests.support.fakes.uplink_harness import Bridge, UplinkHarness

COMMIT_INTERVAL_S = 1.0
_TICK_S = 0.1
_LOSS_MAX_S = COMMIT_INTERVAL_S + 3 * _TICK_S
"""Each of the two checks for late acknowledgements can be a tick late, and the cut can come before a tick's commit."""


class Link(Enum):
    WORKING = auto()
    WITHOUT_ACKNOWLEDGEMENTS = auto()
    SILENT = auto()
    DOWN = auto()


@dataclass
class SenderGuarantees:
    """What the bridge has, and the values of the rows that it must get."""

    bridge: Bridge = field(default_factory=Bridge)
    required: set[float] = field(default_factory=set)


class _Boot(UplinkHarness):
    def __init__(self, root: Path, seed: int, bridge: Bridge) -> None:
        self._seed = seed
        super().__init__(root, seed, SpoolSettings(compress=False), faults=0.0, commit_interval_s=COMMIT_INTERVAL_S)
        self.bridge = bridge

    @property
    def boot_id(self) -> str:
        return str(self._seed)


class SenderWorkload:
    """A `Workload` for the path from a function's batch to the bridge."""

    def __init__(self, generator: random.Random) -> None:
        self._random = generator
        self._guarantees = SenderGuarantees()
        self._last_value = 0.0
        self._answered_at_s: dict[float, float] = {}
        self._boot: _Boot | None = None

    @property
    def is_open(self) -> bool:
        return self._boot is not None

    def open(self, root: Path) -> None:
        self._answered_at_s = {}
        self._boot = _Boot(root, self._random.getrandbits(64), self._guarantees.bridge)

    def abandon(self) -> None:
        boot, self._boot = self._boot, None
        if boot is not None:
            boot.close()

    def step(self) -> None:
        """Submit rows for up to two commit intervals, while the link is in one state."""
        (link,) = self._random.choices(list(Link), [5, 1, 1, 1])
        for _ in range(self._random.randrange(1, 20)):
            self._tick(link)

    def _tick(self, link: Link) -> None:
        boot = self._boot
        assert boot is not None
        boot.clock.advance(_TICK_S)
        boot.turn(boot.device)
        if self._random.random() < 0.4:
            self._last_value += 1
            boot.submit(boot.device, [batch(self._last_value, priority=self._random.randrange(2))])
        for value in boot.answered:
            self._answered_at_s.setdefault(value, boot.clock.monotonic_s())

        if link is Link.DOWN:
            boot.cut(boot.device)
        else:
            boot.connect(boot.device)
        if link in (Link.WORKING, Link.WITHOUT_ACKNOWLEDGEMENTS):
            boot.arrive_up(boot.device)
        if link is Link.WORKING:
            boot.flush(boot.device)
            while boot.down:
                boot.arrive_down(boot.device)

    def copy_guarantees(self) -> SenderGuarantees:
        guarantees = copy.deepcopy(self._guarantees)
        if self._boot is not None:
            safe_before_s = self._boot.clock.monotonic_s() - _LOSS_MAX_S
            guarantees.required.update(value for value, at_s in self._answered_at_s.items() if at_s < safe_before_s)
        return guarantees

    def check(self, root: Path, guarantees: SenderGuarantees) -> None:
        """Boot with a working link, and judge what the bridge has once the spool is drained."""
        bridge = copy.deepcopy(guarantees.bridge)
        boot = _Boot(root, self._random.getrandbits(64), bridge)
        try:
            boot.finish()
        finally:
            boot.close()

        arrived = bridge.count_values("value")
        assert not guarantees.required - set(arrived), f"{sorted(guarantees.required - set(arrived))} are lost"
        assert max(arrived.values(), default=1) == 1, f"{arrived.most_common(3)} are doubled"
        assert all(decode_header(message)[0].kind is Kind.BATCH for message in bridge.accepted.values()), "a gap record"

    def adopt_state(self, root: Path, guarantees: SenderGuarantees) -> None:
        """Continue with the bridge as it was at the cut."""
        self._guarantees = guarantees
