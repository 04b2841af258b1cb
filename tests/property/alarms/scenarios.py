"""Choose the operations of a seed.

Passes are more than a minute apart, so that each one runs the queries. Times are multiples of 10 s, and the durations
that pass without a reading end in 5, so no result depends on a microsecond. Small steps of the clock end in 1, so no
two readings arrive at the same wall time by accident.

The clock is stepped only where the manual promises exact results: while the service runs, in scenarios without `hours`,
and between two readings of each device that are on time.
"""

import math
import random
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace
from typing import get_args

from . import operations as op
from .operations import ADDRESSES, DEVICES, OWN_CLOCKS, Rule
from .remote_sites import generate_remote_sites

REMOTE_SEEDS_FROM = 1_000_000
"""The seeds from this one on give the scenarios of `remote_sites`."""
ROUNDS = 10
_KINDS = {"hot": "limit", "warm": "limit", "glowing": "limit", "silent": "silence", "due": "query"}
_VALUES = (20, 20, 60, 70, 80, 90, 90, 100)
_TEXTS = ("FAULT", "FAULT", "FAULT", "JAM", "RUN", "unavailable", "")
_STEPS_S = (-200_000, -10_800, -1800, -201, -31, 31, 201, 1800, 10_800, 200_000)
_REGISTRY = {
    "site": ("north", "north", "south"),
    "heat.high": ("50", "80", "95"),
    "label.due": ("yes", "yes", "no"),
    "expected": ("no", "yes"),
}


def generate_scenario(seed: int) -> list[op.Operation]:
    """Return the operations of a seed. A negative one has texts, `equals`, and a reading whose kind changes."""
    if seed < 0:
        return list(_StateGenerator(seed).generate())
    if seed >= REMOTE_SEEDS_FROM:
        return list(generate_remote_sites(random.Random(seed)))
    return list(_Generator(seed).generate())


def _is_step_exact(before_s: int, after_s: int) -> bool:
    """Return False if a step between these errors of the server's clock changes what is promised for OWN_CLOCKS."""
    is_a_day_behind = after_s > 80_000  # The witness is a program, and gets no alarm that is over a day late.
    is_reordered = after_s < -60 <= before_s < 0  # Arrival times take over from timestamps that were ahead of them.
    return not (is_a_day_behind or is_reordered)


class _Generator:
    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)
        self._has_steps = seed % 2 == 1
        self._now_s = 0
        self._offset_s = 0
        self._times_s = defaultdict[str, list[int]](list)
        """The times of each device's readings since the last step of the clock."""
        self._is_running = False
        self._rules: dict[str, Rule] = {}
        self._values = dict.fromkeys(DEVICES, 20)
        self._absent = {"door"}

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    def generate(self) -> Iterator[op.Operation]:
        for receiver, addresses in ADDRESSES.items():
            yield op.SetAddresses(receiver, addresses[:2])
        for device in DEVICES:
            for key in ("site", "heat.high", "label.due"):
                yield op.Register(device, key, self._random.choice(_REGISTRY[key]))
        yield from (self._edit_rule(name) for name in _KINDS if self._chance(0.85))
        if not self._has_steps:
            yield from (op.SetRule(Rule(kind, kind)) for kind in op.ROW_KINDS)
        yield op.Run()
        self._is_running = True
        for _ in range(ROUNDS):
            yield from self._generate_round()

    def _generate_round(self) -> Iterator[op.Operation]:
        choice = self._random.choice
        is_stepped = self._has_steps and self._is_running and self._chance(0.4)
        if is_stepped:
            step_s = choice([size for size in _STEPS_S if _is_step_exact(self._offset_s, self._offset_s + size)])
            self._offset_s += step_s
            self._times_s.clear()
            yield op.StepClock(step_s)
        elif self._is_running and self._chance(0.25):
            self._is_running = False
            yield op.Stop(is_killed=self._chance(0.75))
        for pause_s in choice(((10, 30, 30), (30, 30, 30), (60, 60, 10), (10, 200, 60))):
            self._now_s += pause_s
            yield op.Wait(pause_s)
            yield from self._generate_readings()
            yield from self._generate_changes()
        killed = choice(("before its commit", "before it sends")) if not is_stepped and self._chance(0.15) else ""
        self._is_running = not killed
        yield op.Run(killed)

    def _generate_readings(self) -> Iterator[op.Send]:
        choice = self._random.choice
        for device in DEVICES:
            if self._chance(0.12):
                self._absent ^= {device}
            if self._chance(0.06):
                yield op.Send(device, choice(_VALUES), choice((0, 50, 7200)), is_imported=True)
            if device in self._absent:
                continue
            if self._chance(0.35):
                self._values[device] = choice(_VALUES)
            if self._chance(0.7):
                yield self._send(device, self._values[device], choice((-20, -3600)) if self._chance(0.1) else 0)
            if self._chance(0.2):
                yield self._send(device, choice(_VALUES), self._random.randrange(10, 300, 10))
            if self._chance(0.05):  # A backlog of normal values, which can show that an alarm never was.
                yield from (self._send(device, 20, age_s) for age_s in range(280, 0, -40))

    def _send(self, device: str, value: int | str, age_s: int) -> op.Send:
        age_s = min(age_s, self._now_s - 10)  # Nobody is told of what was over before the first start.
        times_s = self._times_s[device]
        is_newest = self._now_s - age_s >= max(times_s, default=0)
        if self._has_steps:
            # If the server is more than a minute behind a device, it goes by arrival times, and nothing is late.
            is_displaced = device in OWN_CLOCKS and self._offset_s and (self._offset_s < -60 or age_s < 0)
            if is_displaced or (is_newest and age_s > -60) or self._now_s - age_s < min(times_s, default=self._now_s):
                age_s = 0
        elif is_newest:
            age_s = min(age_s, 50)  # Otherwise the device's present would go back from one pass to the next.
        times_s.append(self._now_s - (age_s if age_s > -60 else 0))
        return op.Send(device, value, age_s)

    def _generate_changes(self) -> Iterator[op.Operation]:
        choice = self._random.choice
        if self._chance(0.12):
            yield self._edit_rule(choice([*_KINDS]))
        if self._chance(0.03) and self._rules:
            yield op.RemoveRule(self._rules.pop(choice([*self._rules])).name)
        if self._chance(0.3):
            key = choice([*_REGISTRY])
            yield op.Register(choice(DEVICES), key, choice(_REGISTRY[key]))
        if self._chance(0.08):
            yield op.Close(self._random.randrange(100))
        receiver = choice([*ADDRESSES])
        if self._chance(0.05):
            yield op.SetAddresses(receiver, tuple(self._random.sample(ADDRESSES[receiver], choice((1, 2, 2, 3)))))
        if self._chance(0.25):
            yield op.Behave(choice(ADDRESSES[receiver]), choice(get_args(op.Behavior)))

    def _edit_rule(self, name: str) -> op.SetRule:
        """Write a new rule, or change only the receivers or only the limit of an existing one."""
        rule, old = self._make_rule(name), self._rules.get(name)
        if old is not None:
            rule = self._random.choice(
                (rule, replace(old, to=rule.to), replace(old, above=rule.above, ends_below=None))
            )
        self._rules[name] = rule
        return op.SetRule(rule)

    def _make_rule(self, name: str) -> Rule:
        choice = self._random.choice
        to = choice((("hook",), ("shift",), ("hook", "shift"), ("hook", "shift")))
        rule = Rule(name, _KINDS[name], to, site=choice(("", "", "north")))
        if not self._has_steps and self._chance(0.3):
            begin = choice((0, 4, 9))
            rule = replace(rule, minutes=(begin, begin + choice((5, 11))))
        if rule.kind == "silence":
            return replace(rule, silent_s=choice((65, 145, 325)))
        if rule.kind == "query":
            return replace(rule, for_s=choice((0, 125, 245)))
        above, ends_below = choice(((80, None), (80, 60), (50, None), ("high", None)))
        timing = choice(
            (
                {},
                {"for_s": choice((60, 120))},
                {"for_s": choice((45, 125)), "holds": True},
                {"holds": True},
                {"times": (2, 3)},
                {"for_s": choice((0, 60)), "ends_after_s": choice((45, 125))},
            )
        )
        return replace(rule, above=above, ends_below=ends_below, **timing)


class _StateGenerator(_Generator):
    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._last_number_s = dict.fromkeys(DEVICES, -math.inf)
        self._has_not_equals = seed % 3 == 0

    def generate(self) -> Iterator[op.Operation]:
        yield from (op.Register(device, "heat.kind", "state") for device in DEVICES if self._chance(0.4))
        for operation in super().generate():
            if not (isinstance(operation, op.SetRule) and operation.rule.kind in op.ROW_KINDS):
                yield operation

    def _send(self, device: str, value: int | str, age_s: int) -> op.Send:
        # The newest reading is on time, so the device's present is the same for rules that skip texts.
        is_text = self._chance(0.4)
        if age_s < 0 or self._now_s - age_s >= self._last_number_s[device]:
            age_s = 0
        if not is_text and not age_s:
            self._last_number_s[device] = self._now_s
        return super()._send(device, self._random.choice(_TEXTS) if is_text else value, age_s)

    def _generate_changes(self) -> Iterator[op.Operation]:
        yield from super()._generate_changes()
        if self._chance(0.25):
            kind = self._random.choice(("state", "state", "counter", ""))
            yield op.Register(self._random.choice(DEVICES), "heat.kind", kind)

    def _make_rule(self, name: str) -> Rule:
        rule = super()._make_rule(name)
        if rule.kind != "limit":
            return rule

        choice = self._random.choice
        if not rule.times:
            rule = replace(rule, for_s=choice((0, 45, 45, 125)), holds=choice((None, None, False, rule.holds)))
        if name == "glowing":
            equals = choice((("FAULT",), ("FAULT", "JAM"), ("FAULT", 90), ("unavailable",)))
            rule = replace(rule, equals=equals, above=None, ends_below=None)
            rule = replace(rule, is_negated=self._has_not_equals and self._chance(0.7))
        return rule
