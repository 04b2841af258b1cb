"""Scenarios in which stored steps are killed, edited and rerun, while rows arrive late, change and expire."""

from dataclasses import replace

from . import operations as op
from .scenarios import DEVICES, Generator
from .templates import FIRST_LINKS


def generate_stored_step_scenario(seed: int) -> list[op.Operation]:
    """Return a scenario in which one step reads `readings`, and another the stored query of another job."""
    return _StoredStepGenerator(seed, FIRST_LINKS[1]).generate()


class _StoredStepGenerator(Generator):
    _version = 0

    def generate(self) -> list[op.Operation]:
        self._jobs["first"] = [("t2", self._first, "")]
        self._has_retention = True
        operations = [*self._load_history(), self._deploy("first"), self._edit_steps()]
        kill = self._kill()  # One of the engines has the query as well, so it commits often enough to be killed.
        operations += [kill, replace(kill, engine=1 - kill.engine), op.Settle()]

        episodes = [
            lambda: [self._send_late(), self._assign(), self._kill()],
            lambda: [self._edit_steps(), self._send_late(), self._delete(), self._step()],
            lambda: [self._set_retention(), op.Settle(), self._wait(8, 16), op.Settle(), op.Maintain()],
            self._edit_and_rerun,
            self._pick_operations,
            self._pick_operations,
        ]
        self._random.shuffle(episodes)
        for episode in episodes:
            operations += [*episode(), op.Settle()]
        return operations

    def _edit_steps(self) -> op.Deploy:
        self._version += 1
        steps = [
            op.Definition(table, "score", "keyed", source=source, version=self._version)
            for table, source in (("t5", "readings"), ("t6", "t2"))
        ]
        return op.Deploy("steps", tuple(steps))

    def _edit_and_rerun(self) -> list[op.Operation]:
        meanwhile = self._random.choice((self._send_late(), self._delete(), op.Erase("b")))
        return [self._edit_steps(), op.Rerun("steps", meanwhile)]

    def _change_job(self) -> list[op.Operation]:
        """Edit the query that a step reads. Another table could not take its place."""
        return [self._deploy("first")]

    def _send_late(self) -> op.Send:
        return self._send("readings", self._random.choice(DEVICES), 3, self._pick_past)

    def _kill(self) -> op.Step:
        moment = self._random.choice(("before commit", "after commit"))
        return op.Step(self._random.randrange(2), kill=moment, spared_commits=self._random.randrange(2))
