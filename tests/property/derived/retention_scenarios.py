"""Scenarios in which retention is set, shortened and removed while jobs are added and edited, and the clock jumps."""

from . import operations as op
from .scenarios import DEVICES, Generator
from .steps import FORGETTING_STEPS
from .templates import TEMPLATES

_LAYOUTS = {
    "plain": "site, count(*) AS n",
    "renamed column": "site, count(*) AS samples",
    "added key": "site, name, count(*) AS n",
    "replaced key": "device AS site, count(*) AS n",
}
_STEP_LAYOUTS = ("fold", "fold by device and name")


def generate_retention_scenario(seed: int) -> list[op.Operation]:
    templates = [template for template in TEMPLATES.values() if "doors" not in template.sql]
    return _RetentionGenerator(seed, templates[seed % len(templates)]).generate()


def generate_forgetting_scenario(seed: int) -> list[op.Operation]:
    """Return a scenario in which two steps with `forget=` read the same input, and their keys end and return."""
    return _ForgettingGenerator(seed, next(iter(TEMPLATES.values()))).generate()


class _RetentionGenerator(Generator):
    def generate(self) -> list[op.Operation]:
        self._jobs["first"] = [("t1", self._first, "")]
        operations = self._load_history()
        # Files that expire as a whole. Those of the other rows mostly leave some behind.
        operations += [self._send("readings", device, 2, self._pick_old) for device in DEVICES[:2]]
        deploy = self._random.choice((self._deploy_rollup, self._deploy_rollup, self._deploy_step))
        setup = [deploy(), self._set_retention()]
        self._random.shuffle(setup)
        operations += setup
        choices = [
            (5, lambda: [op.Settle(), self._wait(4, 12), op.Settle(), op.Maintain(), deploy()]),
            (2, lambda: [deploy()]),
            (1, lambda: [self._deploy("first")]),
            (1, lambda: [self._random.choice((self._deploy_rollup, self._deploy_step))()]),
            (2, lambda: [self._set_retention()]),
            (1, lambda: [op.SetRetention(None), self._send("readings", "a", 2, self._pick_old)]),
            (2, lambda: [self._wait(3, 12), op.Restart(), op.Maintain(), op.Wait(600), op.Maintain()]),
            (2, lambda: [self._set_sites()]),
            (2, lambda: [self._send_few(), op.Step(self._random.randrange(2), op.Maintain())]),
        ]
        weights, makers = zip(*choices, strict=True)
        for make in self._random.choices(makers, weights, k=4):
            operations += make()
        return [*operations, op.Settle(), *self._run_with_wrong_clock(), op.Settle()]

    def _run_with_wrong_clock(self) -> list[op.Operation]:
        """Let any process be the first to see a wrong clock. Once it is right again, new rows must count."""
        error_days = self._random.choice((5, 365, 365, -5, -365))
        work = [op.Restart(), op.Maintain(), op.Settle(), self._send_few()]
        self._random.shuffle(work)

        wrong = [op.SetClock(error_days * 86_400), *work, op.Maintain()]
        return [*wrong, op.SetClock(0), self._wait(1, 4), self._send_few(), op.Maintain()]

    def _pick_old(self) -> int:
        return self._to_us(self._now_units - self._random.randint(55, 70))

    def _set_retention(self) -> op.SetRetention:
        return op.SetRetention(self._unit_s * self._random.choice((20, 32, 40)))

    def _deploy_rollup(self) -> op.Deploy:
        layout = self._random.choice(["plain", *_LAYOUTS])
        sql = f"""SELECT time_bucket(INTERVAL '{3 * self._unit_s} s', ts) AS start, {_LAYOUTS[layout]},
            sum(value) * {self._random.randint(1, 3)} AS total FROM readings JOIN sites USING (device) GROUP BY ALL"""
        return op.Deploy("rollup", (op.Definition("t4", sql, layout=layout),))

    def _deploy_step(self) -> op.Deploy:
        layout = self._random.choice(_STEP_LAYOUTS)
        return op.Deploy("step", (op.Definition("t5", layout, "keyed", source="readings", layout=layout),))


class _ForgettingGenerator(_RetentionGenerator):
    def generate(self) -> list[op.Operation]:
        self._jobs["first"] = [("t1", self._first, "")]  # It may be deployed while an engine commits.
        has_idle = self._seed % 2 == 0
        names = [name for name, step in FORGETTING_STEPS.items() if bool(step.on_idle) == has_idle]
        steps = [
            op.Definition(table, step, "keyed", source="readings", window_s=4 * self._unit_s)
            for table, step in zip(("t5", "t6"), names, strict=True)
        ]
        operations = [*self._load_history(), op.Deploy("steps", tuple(steps)), op.Settle(), self._set_retention()]

        disturbances = [
            lambda: [self._set_retention()],
            lambda: [op.Restart()],
            lambda: [self._delete()],
            lambda: [self._assign(), self._step()],
            lambda: [op.Maintain()],
        ]
        # After the first wait, the history is frozen. The others let the horizon pass the late rows only just.
        for units in (16, *self._random.choices((2, 4, 4, 8), k=5)):
            operations += [op.Settle(), self._wait(units), self._step(), op.Settle()]
            operations += self._random.choice(disturbances)()
            operations.append(self._send("readings", self._random.choice("aab"), 4, self._pick_near_horizon))

        # The model's watermark is the plain clock, so its oracle would take idle calls back when that steps back.
        if not has_idle:
            operations += [op.Settle(), *self._run_with_wrong_clock()]
        return [*operations, op.Settle()]

    def _set_retention(self) -> op.SetRetention:
        self._age_units = self._random.choice((16, 16, 20))
        return op.SetRetention(self._unit_s * self._age_units)

    def _pick_near_horizon(self) -> int:
        return self._to_us(self._now_units - self._age_units + self._random.randint(1, 4))
