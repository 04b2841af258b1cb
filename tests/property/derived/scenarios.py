"""Generate the operations of a seed.

A seed has a unit of time. Rows lie on a grid of such units, or a microsecond beside it, so that they tie with each
other and with the bounds of windows. Most changes are small, so that a refresh recomputes only a part of a table.
"""

import random
import zlib
from collections.abc import Callable
from dataclasses import replace

from . import operations as op
from .steps import FIRST_STEPS
from .templates import BOUNDED_TEMPLATES, FINALS, FIRST_LINKS, NEXT_LINKS, TEMPLATES, Template, fill_template

DEVICES = ("a", "b", "c")
_HISTORY_UNITS = 40
_YEAR_US = 365 * 86_400_000_000
_ALL_SLOTS = 0xFFFF
_FIRST_MIXED_SEED = 10_000
"""Lower seeds use only TEMPLATES, because the sabotages depend on their scenarios."""
_SITES = (("a", "north"), ("b", "south"))
_LASTING_ROWS = tuple(op.Reading(300 * _YEAR_US, name, 1.0) for name in ("heat", "power"))
"""The view `wide` has a column only while there is a row of that name, so no operation removes these."""


def generate_scenario(seed: int, first: Template | None = None) -> list[op.Operation]:
    """Return a scenario whose first table is made from `first`. By default, consecutive seeds try all templates."""
    templates = [*TEMPLATES.values()]
    if seed >= _FIRST_MIXED_SEED:
        templates += 2 * [*BOUNDED_TEMPLATES.values()]
    return Generator(seed, first or templates[seed % len(templates)]).generate()


class Generator:
    def __init__(self, seed: int, first: Template) -> None:
        self._seed = seed
        self._first = first
        self._random = random.Random(seed)
        self._unit_s = self._random.choices((600, 7200), (3, 1))[0]
        self._now_units = 0
        self._has_retention = self._random.random() < 0.4
        if first in BOUNDED_TEMPLATES.values():
            self._has_retention = True
            if first.margin_h:
                self._unit_s = 7200  # Shorter retention ages leave no room for the margins of time zones.
        self._jobs: dict[str, list[tuple[str, Template, str]]] = {}
        self._streams = ["readings"]
        self._needs_time = False
        self._sent: dict[str, list[tuple[str, int]]] = {}

    def generate(self) -> list[op.Operation]:
        chance = self._random.random
        deploys = self._create_jobs()
        operations = self._load_history()
        setup = [deploys, [self._set_retention()] if self._has_retention else []]
        self._random.shuffle(setup)
        operations += [*setup[0], *setup[1], *([op.Settle()] if chance() < 0.85 else [])]
        for _ in range(self._random.randint(5, 9)):
            operations += self._pick_operations()
        return [*operations, op.Settle()]

    def _load_history(self) -> list[op.Operation]:
        operations: list[op.Operation] = [op.SetSites(_SITES), op.Send("readings", "z", _LASTING_ROWS)]
        operations += [self._send("readings", device, 14, self._pick_past) for device in DEVICES[:2]]
        if "doors" in self._streams:
            operations += [self._send("doors", device, 6, self._pick_past) for device in DEVICES[:2]]
        return operations

    # Jobs

    def _create_jobs(self) -> list[op.Operation]:
        choose = self._random.choice
        self._jobs["first"] = [("t1", self._first, "")]
        extra = self._random.choices(("nothing", "chain", "final", "step", "step of a table"), (8, 4, 3, 4, 1))[0]
        if extra in ("chain", "step of a table"):
            self._jobs["first"].append(("t2", choose(FIRST_LINKS) if extra == "chain" else FIRST_LINKS[1], ""))
        if extra != "nothing":
            last = {
                "chain": (choose(NEXT_LINKS), "t2"),
                "final": (choose(FINALS), ""),
                "step": (Template(choose([*FIRST_STEPS])), "readings"),
                "step of a table": (Template(choose(("fold", "sessions"))), "t2"),
            }[extra]
            self._jobs.setdefault(choose(("first", "second")), []).append(("t3", *last))
        self._needs_time = extra == "final"
        if self._reads("doors"):
            self._streams.append("doors")
        return [self._deploy(job) for job in self._jobs]

    def _reads(self, table: str) -> bool:
        return any(table in template.sql for tables in self._jobs.values() for _, template, _ in tables)

    def _deploy(self, job: str, windows: int = 0) -> op.Deploy:
        """Return a version of a job. Versions with the same `windows` differ only in their filters."""
        definitions: list[op.Definition] = []
        for name, template, source in self._jobs[job]:
            lengths = random.Random(f"{self._seed} {name} {windows}")
            definitions += fill_template(template, name, self._unit_s, lengths, self._random.randrange(7), source)
        final_s = self._unit_s * self._random.choice((2, 10, 10, 20))
        return op.Deploy(job, tuple(replace(item, final_s=final_s * (item.kind == "final")) for item in definitions))

    def _change_job(self) -> list[op.Operation]:
        job = self._random.choice([*self._jobs])
        action = self._random.choices(("edit", "new windows", "rename", "replace"), (3, 2, 1, 2))[0]
        if action == "rename":
            return [op.RenameJob(job, f"{job}_{self._random.getrandbits(32)}"), self._deploy(job)]
        if action != "replace":
            return [self._deploy(job, int(action == "new windows"))]
        if job == "first" and not any(source for _, _, source in self._jobs.get("second", ())):
            # Another query takes over the name of a table.
            templates = [item for item in TEMPLATES.values() if "doors" in self._streams or "doors" not in item.sql]
            self._jobs[job][0] = "t1", self._random.choice(templates), ""
        return [op.DeleteJob(job), self._deploy(job)]

    # Rows

    def _to_us(self, units: int) -> int:
        return units * self._unit_s * 1_000_000

    def _pick_past(self) -> int:
        beside = self._random.choice((0, 0, 0, 0, -1, 1, self._to_us(1) // 2))
        return self._to_us(self._now_units - self._random.randint(0, _HISTORY_UNITS)) + beside

    def _pick_time(self) -> int:
        now_us = self._to_us(self._now_units)
        times = {
            self._pick_past(): 12,
            now_us - self._random.randrange(3) * self._to_us(1) // 2: 6,
            now_us + self._to_us(self._random.randint(1, 12)): 1,
            now_us - self._to_us(_HISTORY_UNITS + self._random.randint(1, 12)): 1,
            self._random.choice((-100, -57, 100)) * _YEAR_US: 1,
        }
        return self._random.choices([*times], [*times.values()])[0]

    def _send(self, stream: str, device: str, count: int, pick_time: Callable[[], int], hold: bool = False) -> op.Send:
        rows = []
        for _ in range(count):
            at_us = pick_time()
            self._sent.setdefault(stream, []).append((device, at_us))
            unset_clock = "boot/1" if self._random.random() < 0.03 else None
            if stream == "doors":
                rows.append(op.Reading(at_us, "door", float(zlib.crc32(f"{device}{at_us}".encode()) % 10), unset_clock))
            else:
                value = self._random.choices((float(self._random.randrange(10)), float("nan"), None), (40, 1, 1))[0]
                rows.append(op.Reading(at_us, self._random.choice(("heat", "heat", "power")), value, unset_clock))
        return op.Send(stream, device, tuple(rows), hold)

    def _send_few(self, hold: bool | None = None) -> op.Send:
        choose = self._random.choice
        hold = self._random.random() < 0.4 if hold is None else hold
        return self._send(
            choose(self._streams), choose((*DEVICES, "a", "b")), choose((1, 1, 2, 4)), self._pick_time, hold
        )

    def _delete(self) -> op.Delete:
        choose = self._random.choice
        stream, near_us = choose(self._streams), self._pick_past()
        value = choose((None, 8.0)) if stream == "readings" else None
        is_by_device, length_us = choose((True, True, False)), self._to_us(choose((1, 3, 6)))
        # The period starts at a row, so that it is seldom empty.
        device, start_us = min(self._sent[stream], key=lambda row: abs(row[1] - near_us))
        return op.Delete(stream, device if is_by_device else None, start_us, start_us + length_us, value)

    def _set_sites(self) -> op.SetSites:
        device, site = self._random.choice(DEVICES), self._random.choice(("north", "south", "west"))
        return op.SetSites(((device, site),), self._random.choice((device, device, None)))

    # Time and processes

    def _set_retention(self) -> op.SetRetention:
        return op.SetRetention(self._unit_s * self._random.choice((32, 40)))

    def _wait(self, *units: int) -> op.Wait:
        chosen = self._random.choice(units)
        self._now_units += chosen
        return op.Wait(chosen * self._unit_s)

    def _outlast_retention(self) -> list[op.Operation]:
        """Let maintenance run without an engine: it starts to wait, gives a last chance, and may then give up."""
        half_s = self._wait(8, 24).seconds // 2
        return [step for seconds in (half_s, half_s - 600, 600) for step in (op.Wait(seconds), op.Maintain())]

    def _step(self) -> op.Step:
        choose = self._random.choice
        engine = self._random.randrange(2)
        meanwhile = choose((self._send_few(), self._delete(), op.Step(1 - engine), op.Maintain(), op.Erase("b")))
        if not self._reads("{view}") and self._random.random() < 0.15:
            meanwhile = self._deploy("first")
        kill = choose((None, None, "before commit", "after commit"))
        return op.Step(engine, choose((None, meanwhile)), kill)

    def _assign(self) -> op.Assign:
        mask = self._random.getrandbits(16)
        return op.Assign(self._random.choice(((mask, _ALL_SLOTS ^ mask), (_ALL_SLOTS, _ALL_SLOTS))))

    def _pick_operations(self) -> list[op.Operation]:
        choose = self._random.choice
        choices: list[tuple[float, Callable[[], list[op.Operation]]]] = [
            (10, lambda: [self._send_few()]),
            (3, lambda: [self._delete()]),
            (2, lambda: [op.Settle()]),
            (3, lambda: [self._send_few(), self._assign(), self._step()]),
            (1.5, lambda: [self._send_few(hold=True), op.Settle(), choose((op.LoseHeld(), op.CommitHeld()))]),
            (0.5, lambda: [op.LoseHeld()]),
            (0.5, lambda: [op.Erase(choose(DEVICES))]),
            (3 * self._reads("sites"), lambda: [self._set_sites()]),
            (2.5, self._change_job),
            (1, lambda: [op.Maintain()]),
            (1.5, lambda: [self._send_few(hold=False), op.Restart(choose((True, False)))]),
            (1, lambda: [op.AsPreviousRelease(choose((self._send_few(hold=False), self._delete()))), op.Restart()]),
            (1, lambda: [self._wait(1, 3, 8)]),
            (
                6 * self._needs_time,
                lambda: [self._wait(2, 5, 10), self._send_few(), choose((op.Settle(), self._step()))],
            ),
        ]
        if self._has_retention:
            choices += [
                (6, lambda: [self._wait(4, 8, 16), op.Settle(), op.Maintain()]),
                (1, self._outlast_retention),
                (0.5, lambda: [self._set_retention()]),
            ]
        return self._random.choices([make for _, make in choices], [weight for weight, _ in choices])[0]()
