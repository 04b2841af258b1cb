"""Scenarios for `job_life`. Each has every kind of edit and event, in an order that the seed chooses."""

import random
from dataclasses import replace

from . import operations as op

_MINUTE_US = 60_000_000
_PAST_MINUTES = 600
_KEYS = (("device",), ("name",), ("device", "name"))


def generate_job_life(seed: int) -> list[op.Operation]:
    return _Generator(seed).generate()


def generate_saves(seed: int) -> list[op.Operation]:
    """Return a life in which the job is saved far more often than it is rerun."""
    return _Generator(seed).generate_saves()


class _Generator:
    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)
        self._unused_minutes = self._random.sample(range(-_PAST_MINUTES, 0), _PAST_MINUTES)
        self._good = op.EditStep(fails_every=self._random.choice((0, 7)))

    def generate(self) -> list[op.Operation]:
        choose = self._random.choice
        operations = [self._send("a", 8), self._send("b", 8), self._good, op.RerunCommand()]
        episodes = [
            lambda: self._improve(factor=self._random.randrange(2, 30), reports_every=choose((1, 2, 3))),
            lambda: self._improve(key=self._pick_other_key()),
            lambda: self._improve(column="renamed", type=choose(("int", "float", "text"))),
            lambda: self._break(fails_every=choose((2, 5, 11)), reports_every=choose((1, 2))),
            lambda: self._break(fails_every=choose((1, 3)), key=self._pick_other_key()),
            lambda: self._break(type="int" if self._good.type == "text" else "text"),
            lambda: self._break(type="float"),
            lambda: [self._send(choose("abc"), 3), op.Settle()],
            lambda: [self._correct(), op.Settle()],
        ]
        self._random.shuffle(episodes)
        for episode in episodes:
            operations += episode()
        return [*operations, self._good, op.RerunCommand(accepts_failures=True), self._send("a", 2), op.Settle()]

    def generate_saves(self) -> list[op.Operation]:
        self._good = replace(self._good, view_shift=0)
        operations = [self._send("a", 8), self._send("b", 8), self._good, op.RerunCommand()]
        episodes = [
            self._edit_view_and_rerun,
            self._edit_view_during_change,
            self._break_and_undo,
            lambda: [self._edit(key=self._pick_other_key()), op.Reload()],
        ]
        self._random.shuffle(episodes)
        for episode in episodes:
            operations += episode()
        return [*operations, self._edit(view_shift=None), op.Reload(), self._send("a", 2), op.Settle()]

    def _edit(self, **changes) -> op.EditStep:
        self._good = replace(self._good, **changes)
        return self._good

    def _edit_view_and_rerun(self) -> list[op.Operation]:
        saved = self._edit(view_shift=self._random.randrange(1, 5), factor=self._random.randrange(2, 30))
        unsaved = self._edit(view_shift=self._random.randrange(5, 9))
        return [saved, op.Reload(), op.Restart(), unsaved, op.RerunCommand(accepts_failures=True)]

    def _edit_view_during_change(self) -> list[op.Operation]:
        correction = op.Correct("a", -_PAST_MINUTES * _MINUTE_US, -100 * _MINUTE_US, shift=1.0)
        meanwhile = self._random.choice((correction, self._send(self._random.choice("ab"), 4)))
        return [self._edit(view_label="edited"), op.Reload(meanwhile)]

    def _break_and_undo(self) -> list[op.Operation]:
        change = self._random.choice(({"key": self._pick_other_key()}, {"view_shift": None}))
        broken = replace(self._good, fails_every=self._random.choice((1, 2)), **change)
        return [broken, op.Reload(), self._send("b", 2), *self._pick_events(), self._good, op.Reload()]

    def _improve(self, **changes) -> list[op.Operation]:
        self._good = replace(self._good, **changes)
        return [self._good, *self._pick_events(), self._pick_rerun()]

    def _break(self, **changes) -> list[op.Operation]:
        return [replace(self._good, **changes), *self._pick_events(), self._pick_rerun()]

    def _pick_events(self) -> list[op.Operation]:
        events = [op.Reload(), op.Restart(), op.Maintain(), self._correct(), self._send(self._random.choice("abc"), 2)]
        return self._random.sample(events, self._random.randrange(3))

    def _pick_rerun(self) -> op.RerunCommand:
        from_us = self._pick_time() if self._random.random() < 0.2 else None
        return op.RerunCommand(from_us, accepts_failures=self._random.random() < 0.2)

    def _pick_other_key(self) -> tuple[str, ...]:
        return self._random.choice([key for key in _KEYS if key != self._good.key])

    def _pick_time(self) -> int:
        return -self._random.randrange(_PAST_MINUTES) * _MINUTE_US

    def _correct(self) -> op.Correct:
        start_us = self._pick_time()
        return op.Correct(self._random.choice("ab"), start_us, start_us + 200 * _MINUTE_US, shift=1.0)

    def _send(self, device: str, count: int) -> op.Send:
        """Return rows from anywhere in the past, so most of them are late."""
        rows = []
        for _ in range(count):
            name = self._random.choice(("heat", "power"))
            rows.append(op.Reading(self._unused_minutes.pop() * _MINUTE_US, name, float(self._random.randrange(30))))
        return op.Send("readings", device, tuple(rows), hold=self._random.random() < 0.3)
