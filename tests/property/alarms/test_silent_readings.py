"""The model of `silent` with a `reading`: the real service against a naive oracle, and against its own replay.

Devices send numbers, nulls, texts, other readings or nothing, and history is imported. The rule is edited, the service
is stopped and killed, and the server's clock is stepped. Times are multiples of 10 s and timeouts end in 5.
"""

import math
import random
from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import NamedTuple

import pytest

from edgewater_server.alarms.silence.silent_readings import replay_silent_reading
from tests.support.fakes.probe_plant import NOTHING, START, Plant

from .world import open_lake, to_seconds

DEVICES = ("pump", "door", "tank", "mixer")
VALUES = (4.0, 4.0, None, math.nan, "E42", "E42", NOTHING)
TIMEOUTS_S = (65, 145)
ROUNDS = 9
CI_SEEDS = (0, 1)
EVENTS = {"raised", "ended", "imported", "edited", "killed", "stepped", "replayed"}


class Row(NamedTuple):
    received_s: int
    value: object


def list_value_times(rows: list[Row]) -> list[int]:
    """Return the time of the first row, and of each number, and of each text before the first number."""
    times_s = [row.received_s for row in rows[:1]]
    is_numeric = False
    for received_s, value in rows:
        is_number = isinstance(value, float) and not math.isnan(value)
        is_numeric |= is_number
        if is_number or (isinstance(value, str) and not is_numeric):
            times_s.append(received_s)
    return times_s


class Scenario:
    """An even seed keeps its rule and its clock, so that the replay must agree too."""

    def __init__(self, seed: int, plant: Plant) -> None:
        self.counts = Counter[str]()
        self._random = random.Random(seed)
        self._is_replayable = seed % 2 == 0
        self._plant = plant
        self._now_s = 0
        self._rows = defaultdict[str, list[Row]](list)
        self._open: dict[str, int] = {}
        """The devices with an alarm, each with the time of its last value."""
        self._raised: list[tuple[str, int]] = []
        self._values = {device: self._random.choice(VALUES) for device in DEVICES}
        self._edit_rule()

    def _edit_rule(self) -> None:
        self._timeout_s = self._random.choice(TIMEOUTS_S)
        self._plant.set_rule(f'silent = "{self._timeout_s}s"\nreading = "t"')

    def run(self) -> None:
        self._pass(0)
        for _ in range(ROUNDS):
            self._disturb()
            self._pass(self._random.choice((20, 40, 80)))  # A silence that no pass sees raises nothing.
            self._send()
            self._pass(10)

        self._plant.send("beacon", 4.0)  # The replay takes the present from the newest row.
        self._pass(0)
        stored = sorted((row["device"], to_seconds(row["condition_since"])) for row in self._plant.list_alarms())
        assert stored == sorted(self._raised)
        if self._is_replayable:
            rule = self._plant.service.rules.alarms["probe 0"]
            replayed = replay_silent_reading(self._plant.lake.snapshot(), rule, lambda _: {}, START)
            assert sorted((item.device, to_seconds(item.since)) for item in replayed) == stored
            self.counts["replayed"] += 1

    def _disturb(self) -> None:
        event = self._random.choice(("imported", "killed", "edited", "stepped", "", ""))
        if not event or (self._is_replayable and event in ("edited", "stepped")):
            return

        self.counts[event] += 1
        if event == "imported":
            self._plant.send(self._random.choice(DEVICES), 4.0, function="import")
        elif event == "killed":
            self._plant.restart()
        elif event == "edited":
            self._edit_rule()
        else:
            self._plant.clock.jump(self._random.choice((-10_800, -201, 201, 10_800)))

    def _send(self) -> None:
        for device in DEVICES:
            if self._random.random() < 0.4:
                self._values[device] = self._random.choice(VALUES)
            if self._random.random() < 0.8:
                self._plant.send(device, self._values[device])
                if self._values[device] is not NOTHING:
                    self._rows[device].append(Row(self._now_s, self._values[device]))

    def _wait(self, seconds: int) -> None:
        self._now_s += seconds
        self._plant.clock.advance(seconds)

    def _pass(self, after_s: int) -> None:
        self._wait(after_s)
        subjects = self._plant.evaluate()

        last_s = {device: list_value_times(rows)[-1] for device, rows in self._rows.items()}
        silent = {device: at_s for device, at_s in last_s.items() if self._now_s - at_s > self._timeout_s}
        raised = silent.items() - self._open.items()
        self.counts.update(raised=len(raised), ended=len(self._open.items() - silent.items()))
        self._raised += raised
        self._open = silent
        assert subjects == {f"{device}: t silent" for device in silent}, (self._now_s, dict(self._rows))


def run_seeds(seeds: Iterable[int]) -> set[str]:
    counts = Counter[str]()
    for seed in seeds:
        with open_lake() as (folder, lake):
            scenario = Scenario(seed, Plant(folder, lake))
            try:
                scenario.run()
            except AssertionError as error:
                error.add_note(f"the seed is {seed}")
                raise
            counts += scenario.counts
    return set(counts)


def test_silent_readings_equal_the_oracle_in_a_few_seeds_that_have_each_kind_of_event() -> None:
    assert run_seeds(CI_SEEDS) == EVENTS


@pytest.mark.extended
def test_silent_readings_equal_the_oracle_in_many_seeds(seed: int) -> None:
    assert run_seeds({*range(seed, seed + 10), *CI_SEEDS}) == EVENTS
