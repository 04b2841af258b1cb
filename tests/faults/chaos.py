"""Inject a seeded sequence of faults into a running pipeline.

The invariants are in tests/support/faults/chaos_checker.py.

    processes         killed and restarted, paused, killed at a crash point, or restarted two at a time
    broker and log    killed or paused; the broker loses its in-memory state when killed
    network links     cut, slowed or left half-open, both to the broker and to the log
    device clocks     moved forwards or backwards by up to a year

A fault counts only if it had an effect. A cut that hit no connection, a crash point that was not reached and a clock
jump that no row shows do not count.

A failure reports the seed and the faults in order. A seed repeats the faults but not their timing, so the outcome may
differ. No process stays paused for longer than PAUSE_S_MAX.
"""

import contextlib
import os
import random
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import lake
from edgewater.system.wall_clock.sync_check import EARLIEST_US
from tests.faults.back_pressure import list_process_tree
from tests.faults.chain import FUNCTION, Chain, check_exit
from tests.faults.crash_scenarios import AT_START, covered_by
from tests.support.faults.chaos_pictures import STREAM as PICTURES
from tests.support.faults.chaos_points import crash_points
from tests.support.faults.chaos_reader import SnapshotReader
from tests.support.faults.link_proxy import LinkProxy
from tests.support.processes import ROOT, Product
from tests.support.services.servers import Services
from tests.support.wait import DEADLINE_S, until

_Injection = tuple[str, Callable[[], bool]]
"""A description of a fault, and a function that returns whether it has had an effect."""
PAUSE_S_MAX = 8.0
FAULTS_BETWEEN_PROGRESS_CHECKS = 15
"""After this many faults, wait until readers see new rows. Faults on a stalled pipeline would test nothing."""
PROGRESS_S = 2 * DEADLINE_S
SESSION_S = 2.0
LINK_HOST = "127.0.0.2"
CLOCK_JUMP_S_MAX = 366 * 86_400
CLOCK_FOLDER = (ROOT / "tests" / "support" / "faults" / "chaos_clock").resolve(strict=True)
STEP_S = 300.0
"""A larger gap between two successive rows of a device means that its clock jumped. No fault lasts this long."""

DECKS: Mapping[str, Mapping[str, int]] = {
    "embedded": {
        "cut mqtt": 14, "cut log": 8, "slow mqtt": 6, "slow log": 4, "half-open mqtt": 4, "half-open log": 2,
        "kill agent": 4, "kill mqtt": 1, "kill log": 1, "kill bridge": 1, "kill worker": 1, "crash point": 2,
        "stop agent": 2, "stop bridge": 1, "stop worker": 1, "stop log": 1, "stop mqtt": 1, "clock": 4,
        "two bridges": 1, "two workers": 1,
    },
    "real": {
        "cut mqtt": 6, "cut log": 4, "slow mqtt": 2, "slow log": 2, "half-open mqtt": 2, "half-open log": 1,
        "kill agent": 2, "kill mqtt": 1, "kill log": 1, "kill bridge": 1, "kill worker": 1, "crash point": 2,
        "stop agent": 1, "stop bridge": 1, "stop worker": 1, "stop log": 1, "stop mqtt": 1, "clock": 2,
        "two bridges": 1, "two workers": 1,
    },
}  # fmt: skip
"""How often each fault occurs in one deck, by kind of services. The deck is reshuffled when it runs out."""

_FREQUENT_POINTS = [
    point.name for point in crash_points() if not covered_by(point.name) and not point.name.startswith(AT_START)
]
_POINTS = {
    kind: [name for name in _FREQUENT_POINTS if name.startswith(prefixes)]
    for kind, prefixes in (("agent", "agent."), ("bridge", "bridge."), ("worker", ("worker.", "lake.")))
}


@dataclass(slots=True)
class _ScheduledAction:
    """A scheduled action that ends a fault."""

    at_s: float
    name: str
    action: Callable[[], None]


@dataclass(frozen=True, slots=True)
class _Fault:
    """An injected fault. `had_effect` returns whether it has had an effect."""

    kind: str
    had_effect: Callable[[], bool]


def _known_effect(had_effect: bool) -> Callable[[], bool]:
    """Return a `had_effect` function for a fault whose effect is known immediately."""
    return lambda: had_effect


@dataclass(slots=True)
class Chaos:
    """Injects random faults into `chain`. `links` has the proxies named `mqtt` and `log`."""

    chain: Chain
    links: Mapping[str, LinkProxy]
    generator: random.Random
    reader: SnapshotReader
    pause_s: float = 0.25
    """Mean time between two faults."""
    counts: Counter[str] = field(default_factory=Counter)
    """The number of faults that had an effect, by kind."""
    events: list[str] = field(default_factory=list)
    """A description of every injected fault."""
    _without_effect: list[_Fault] = field(default_factory=list)
    """The faults that have had no effect yet."""
    _armed: dict[str, int] = field(default_factory=dict)
    """For each process with an armed crash point, the number of the fault that armed it."""
    _died: set[int] = field(default_factory=set)
    _deck: list[str] = field(default_factory=list)
    _due: list[_ScheduledAction] = field(default_factory=list)
    _started_s: float = field(default_factory=time.monotonic)

    @property
    def faults(self) -> int:
        """The number of faults that had an effect."""
        return self.counts.total()

    def play(
        self, faults: int = 0, for_s: float = 0.0, snapshots: int = 0, is_enough: Callable[[], bool] = lambda: True
    ) -> None:
        """Inject faults until `faults`, `for_s` and `snapshots` are all reached and `is_enough()`, then `heal()`."""
        until_s = time.monotonic() + for_s
        target_faults = self.faults + faults
        while (
            self.faults < target_faults
            or time.monotonic() < until_s
            or self.reader.report.snapshots < snapshots
            or not is_enough()
        ):
            if len(self.events) % FAULTS_BETWEEN_PROGRESS_CHECKS == 0:
                self._wait_for_progress()
            self._inject_next()
            self._wait(self.generator.uniform(0, 2 * self.pause_s))
        self.heal()

    def heal(self) -> None:
        """Wait for all faults to end, disarm the crash points and restart dead processes."""
        until(lambda: self._wait(0.1) or not self._due, what="faults to end")
        for name in (*self.chain.products, *self.chain.others, *self.chain.devices):
            self._disarm(name)
        self.supervise()
        # A process may have read its crash point just before, and would then die after the faults have ended.
        for name in self._armed:
            self._process(name).kill()
            self._start(name)
        self._armed.clear()

    def count_clock_faults(self, jumps: int) -> None:
        """Count the clock faults, given the number of jumps in the lake. Fail if no moved clock shows there."""
        injected = sum(fault.kind == "clock" for fault in self._without_effect)
        assert jumps or not injected, (
            f"the clocks of devices jumped {injected} times, and no row in the lake has such a time"
        )
        self.counts["clock"] = min(jumps, injected)

    def _wait_for_progress(self) -> None:
        """Wait until the reader sees new rows."""
        before = self.reader.report.rows
        until(lambda: self._wait(0) or self.reader.report.rows > before, PROGRESS_S, f"more than {before} rows")

    # -- one fault ---------------------------------------------------------------------------------------------

    def _inject_next(self) -> None:
        if not self._deck:
            deck = DECKS[self.chain.services.kind]
            self._deck = [kind for kind, count in deck.items() for _ in range(count)]
            self.generator.shuffle(self._deck)
        kind = self._deck.pop()
        verb, _, target = kind.partition(" ")
        injectors = {
            "cut": self._cut,
            "slow": self._slow,
            "half-open": self._half_open,
            "kill": self._kill,
            "stop": self._stop,
            "crash": self._crash,
            "clock": self._clock,
            "two": self._restart_pair,
        }
        description, had_effect = injectors[verb](target)

        self._without_effect.append(_Fault(kind, had_effect))
        self.events.append(f"{time.monotonic() - self._started_s:7.2f} s {kind}: {description}")

    def _count(self) -> None:
        """Count the faults that have had an effect by now."""
        for fault in [fault for fault in self._without_effect if fault.had_effect()]:
            self._without_effect.remove(fault)
            self.counts[fault.kind] += 1

    def _cut(self, target: str) -> _Injection:
        share = self.generator.choice([0.3, 0.7, 1.0])
        connections = self.links[target].cut(share, self.generator)
        return f"{connections} connections", _known_effect(connections > 0)

    def _slow(self, target: str) -> _Injection:
        delay_s, for_s = self.generator.uniform(0.02, 0.4), self.generator.uniform(0.2, 1.5)
        slowness = self.links[target].slow(delay_s, for_s)
        return f"{delay_s:.2f} s for {for_s:.1f} s", lambda: slowness.pieces > 0

    def _half_open(self, target: str) -> _Injection:
        for_s = self.generator.uniform(0.2, 2.5)
        chosen = self.links[target].half_open(for_s, self.generator.choice([0.5, 1.0]), self.generator)
        return f"{chosen} connections for {for_s:.1f} s", _known_effect(chosen > 0)

    def _choose_process(self, target: str) -> str:
        """Choose a random process of the given kind."""
        if target == "agent":
            return self.generator.choice(self.chain.devices)
        alive = [
            name for name, product in sorted(self.chain.others.items()) if name.startswith(target) and product.alive
        ]
        return self.generator.choice([target, *alive])

    def _process(self, name: str) -> Any:
        services = {"mqtt": self.chain.services.mqtt, "log": self.chain.services.log}
        return {**services, **self.chain.products, **self.chain.others, **self.chain.agents}[name]

    def _pids(self, name: str) -> list[int]:
        """Return the process ids to signal for `name`, or an empty list if it has exited."""
        process = self._process(name)
        product = process if isinstance(process, Product) else getattr(process, "process", None)
        if product is not None and not product.alive:
            return []
        # Kafka's nodes are child processes and must be signalled too. An agent's functions keep running while it is
        # paused.
        return list_process_tree(process.pid) if name == "log" else [process.pid]

    def _is_running(self, name: str) -> bool:
        """Return True if the process exists and is not paused."""
        return any(_state(pid) not in "TZ" for pid in self._pids(name)[:1])

    def _kill(self, target: str) -> _Injection:
        name = target if target in ("mqtt", "log") else self._choose_process(target)
        process = self._process(name)
        ran = self._is_running(name)
        process.kill()
        later_s = self.generator.choice([0.0, 0.0, self.generator.uniform(0.1, 2.0)])
        if later_s:
            self._due.append(_ScheduledAction(time.monotonic() + later_s, name, lambda: self._start(name)))
        else:
            self._start(name)
        return f"{name}, back after {later_s:.1f} s", _known_effect(ran)

    def _start(self, name: str) -> None:
        process = self._process(name)
        # Another fault, or `supervise`, may have started it meanwhile.
        if not isinstance(process, Product) or not process.alive:
            process.start()

    def _stop(self, target: str) -> _Injection:
        name = target if target in ("mqtt", "log") else self._choose_process(target)
        # Half of the pauses outlast the session, so the process resumes without knowing that it has lost its
        # partitions.
        for_s = self.generator.choice([self.generator.uniform(0.1, 0.8), self.generator.uniform(1.5, 3.0) * SESSION_S])
        stopped = self._pids(name) if self._is_running(name) else []
        _signal(stopped, signal.SIGSTOP)

        def resume() -> None:
            # Skip a process that was killed in the meantime, because its id may have been reused.
            _signal([pid for pid in stopped if pid in self._pids(name)], signal.SIGCONT)

        self._due.append(_ScheduledAction(time.monotonic() + for_s, name, resume))
        return f"{name} for {for_s:.1f} s", _known_effect(bool(stopped))

    def _crash(self, _: str) -> _Injection:
        kind = self.generator.choice(sorted(_POINTS))
        name, point = self._choose_process(kind), self.generator.choice(_POINTS[kind])
        passes = self.generator.choice([1, 1, 2, 5, 20])
        temporary = self.chain.crash_file(name).with_suffix(".tmp")
        temporary.write_text(f"{point}:{passes}", "utf-8")
        temporary.replace(self.chain.crash_file(name))
        number = self._armed[name] = len(self.events)
        return f"{name} at {point}:{passes}", lambda: number in self._died

    def _disarm(self, name: str) -> None:
        self.chain.crash_file(name).unlink(missing_ok=True)

    def _clock(self, _: str) -> _Injection:
        device = self.generator.choice(self.chain.devices)
        with clock_file(self.chain.directory, device).open("r+b") as file:
            # A clock that is wrong is set right, or jumps again.
            wrong = any(file.read(8)) and self.generator.random() < 0.5
            offset_s = 0.0 if wrong else self._offset_s()
            file.seek(0)
            file.write(round(offset_s * 1e9).to_bytes(8, "little", signed=True))
        # `count_clock_faults()` checks at the end whether the jump had an effect.
        return f"{device} is off by {offset_s:+.0f} s", _known_effect(False)

    def _offset_s(self) -> float:
        most_s = self.generator.choice([3600.0, 86_400.0, float(CLOCK_JUMP_S_MAX)])
        offset_s = self.generator.uniform(3 * STEP_S, most_s) * self.generator.choice([-1, 1])
        # An earlier clock would count as not set, which has its own test (tests/e2e/agent/test_unset_clock.py).
        return max(offset_s, EARLIEST_US / 1e6 + 86_400 - time.time())

    def _restart_pair(self, target: str) -> _Injection:
        """Restart two bridges or both workers at the same time."""
        kind = target.removesuffix("s")
        for name in (kind, f"{kind}-2"):
            self._process(name).kill()
        for name in (kind, f"{kind}-2"):
            self._start(name)
        return f"{kind} and {kind}-2", _known_effect(True)

    # -- beside the faults -------------------------------------------------------------------------------------

    def _wait(self, seconds: float) -> None:
        """Wait for `seconds`, while running due actions, restarting processes and checking for violations."""
        until_s = time.monotonic() + seconds
        while True:
            now_s = time.monotonic()
            for due in [due for due in self._due if due.at_s <= now_s]:
                self._due.remove(due)
                due.action()
            self.supervise()
            if now_s >= until_s:
                return
            time.sleep(min(0.05, until_s - now_s))

    def supervise(self) -> None:
        """Restart processes killed at a crash point and workers that lost the log. Any other exit fails the test."""
        for name, product in (*self.chain.products.items(), *self.chain.others.items(), *self.chain.agents.items()):
            if product.alive or product.returncode is None or self._is_due(name):
                continue
            if product.returncode == -signal.SIGKILL and name in self._armed:
                self._disarm(name)
                self._died.add(self._armed.pop(name))
            else:
                check_exit(name, product)
            product.start()
        self.chain.check_services()
        self._count()
        self.reader.check()

    def _is_due(self, name: str) -> bool:
        """Return whether the process is deliberately dead or paused."""
        return any(due.name == name for due in self._due)


def _state(pid: int) -> str:
    """Return the process state as `ps` shows it: T for stopped, Z for exited."""
    try:
        return Path(f"/proc/{pid}/stat").read_text("utf-8", "replace").rpartition(")")[2].split()[0]
    except FileNotFoundError, ProcessLookupError:
        return "Z"


def _signal(pids: list[int], number: signal.Signals) -> None:
    for pid in pids:
        # Another fault may have killed it.
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


def clock_file(directory: Path, device: str) -> Path:
    """Return the file that holds the offset of a device's clock."""
    return directory / f"clock-{device}"


_JUMPS = """
SELECT count(*) FILTER (abs(epoch(step)) > ?) AS jumps
FROM (SELECT ts - lag(ts) OVER (PARTITION BY device ORDER BY epoch, seq, "row") AS step FROM readings)
"""

# Pictures get a session of their own, because the checker takes a seq that `readings` lacks for a lost batch.
OPTIONS = {
    "agent": ("--stall-s", "0.5", "--drain-timeout-s", "240", "--stream-priorities", f"{PICTURES}=2"),
    "bridge": ("--session-timeout-s", "2", "--checkpoint-interval-s", "1", "--checkpoint-records", "100",
               "--delivery-timeout-s", "3", "--log-timeout-s", "2", "--partitions", "6"),
    "worker": ("--session-timeout-s", "2", "--commit-interval-s", "0.2", "--commit-delay-max-s", "2",
               "--log-timeout-s", "2", "--maintenance-share", "0.3"),
}  # fmt: skip


@contextlib.contextmanager
def chaos_chain(
    services: Services, directory: Path, devices: list[str], function: Path = FUNCTION
) -> Iterator[tuple[Chain, dict[str, LinkProxy]]]:
    """Start a chain with breakable links to the broker and the log, three bridges, a spare worker and movable clocks.

    Any number of these bridges gets whole partitions, so each rebalance hands some over.
    """
    mqtt, log = services.mqtt, services.log
    environment: dict[str, dict[str, str]] = {"agent": {"PYTHONPATH": f"{CLOCK_FOLDER}:{ROOT}", "KNOWN_ROWS": "5"}}
    for device in devices:
        clock_file(directory, device).write_bytes(bytes(8))
        environment[device] = {"CHAOS_CLOCK": str(clock_file(directory, device))}
    replaced = (b"127.0.0.1", LINK_HOST.encode())
    with (
        LinkProxy(LINK_HOST, mqtt.port, mqtt.host, mqtt.port) as to_mqtt,
        LinkProxy(LINK_HOST, log.port, log.host, log.port, replaced=replaced) as to_log,
    ):
        addresses = f"mqtt://{LINK_HOST}:{mqtt.port}", f"{LINK_HOST}:{log.port}"
        chain = Chain(
            services,
            directory,
            devices,
            addresses=addresses,
            options=OPTIONS,
            environment=environment,
            others=("bridge-2", "bridge-3", "worker-2"),
            function=function,
        )
        try:
            chain.start()
            for name in ("bridge-2", "bridge-3"):
                chain.others[name].start()
            yield chain, {"mqtt": to_mqtt, "log": to_log}
        finally:
            chain.stop()


def clock_jumps(directory: Path) -> int:
    """Count the timestamp jumps in the lake, taking each device's rows in the order they were produced."""
    with lake.open(directory) as data_lake:
        (row,) = data_lake.query(_JUMPS, [STEP_S]).arrow().to_pylist()
    return int(row["jumps"])
