"""Compare the rule for problems with a naive model, while problems come and go and the service is killed."""

import random
from collections import Counter
from dataclasses import dataclass
from unittest.mock import patch

import pytest

from edgewater_server.alarms.silence import ingest_status
from tests.property.alarms.world import open_lake
from tests.support.fakes.problem_stack import RULE, ProblemStack

FOR_S = 60
ENDS_AFTER_S = 30
STORED_AFTER_S = 10
STEPS = {f"worker:step:{name}:fails": name for name in ("ratio", "share")}
DEVICES = {f"device:{name}:function-read": name for name in ("pump", "fan")}
KEYS = (*STEPS, *DEVICES)
EVENTS = {"raised", "ended", "ended by an edit", "held", "killed with an alarm", "killed while waiting", "clock step"}


@dataclass
class Episode:
    noticed_s: int
    cleared_s: int | None = None
    is_raised: bool = False


class Oracle:
    def __init__(self) -> None:
        self.now_s = 0
        self.failing: set[str] = set()
        self.unsure: set[str] = set()
        self.unwatched: set[str] = set()
        self.episodes: dict[str, Episode] = {}
        self.counts = Counter[str]()

    def kill(self) -> None:
        for episode in self.episodes.values():
            self.counts["killed with an alarm" if episode.is_raised else "killed while waiting"] += 1
        self.reload()

    def reload(self) -> None:
        """Forget what is not stored, as after a kill or an edit of the settings."""
        for key, episode in [*self.episodes.items()]:
            episode.cleared_s = None
            if self.now_s - episode.noticed_s < STORED_AFTER_S:
                del self.episodes[key]

    def evaluate(self, key: str) -> str | None:
        """Return the event that the problem causes now."""
        if key in self.failing - self.unsure - self.unwatched:
            episode = self.episodes.setdefault(key, Episode(self.now_s))
            episode.cleared_s = None
            if episode.is_raised or self.now_s - episode.noticed_s < FOR_S:
                return None
            episode.is_raised = True
            return "raised"

        if key not in self.episodes:
            return None
        episode = self.episodes[key]
        if key in self.unwatched:
            return "ended by an edit" if self.episodes.pop(key).is_raised else None
        if key in self.unsure:
            episode.cleared_s = None
            self.counts["held"] += 1
            return None

        episode.cleared_s = episode.cleared_s or self.now_s
        if self.now_s - episode.cleared_s < ENDS_AFTER_S:
            return None
        return "ended" if self.episodes.pop(key).is_raised else None


def change_something(rng: random.Random, oracle: Oracle, stack: ProblemStack) -> None:
    match rng.choices(["problem", "worker", "device", "selector", "kill", "clock", "nothing"], [8, 1, 1, 1, 3, 1, 6])[
        0
    ]:
        case "problem":
            oracle.failing ^= {rng.choice(KEYS)}
        case "worker":
            oracle.unsure ^= set(STEPS)
        case "device":
            oracle.unsure ^= {rng.choice([*DEVICES])}
        case "selector":
            oracle.unwatched ^= {"device:fan:function-read"}
            oracle.reload()
        case "kill":
            oracle.kill()
            stack.restart()
        case "clock":
            oracle.counts["clock step"] += 1
            stack.clock.jump(rng.choice([-3600, 3600]))


def show_state(oracle: Oracle, stack: ProblemStack) -> None:
    silence_rule = '[[alarms]]\nname = "silent"\nsilent = "30d"\nto = []\n'
    stack.configure(f'{silence_rule}{RULE}for = "{FOR_S}s"\ndevice = "{"pump" if oracle.unwatched else "*"}"\n')

    is_restarting = bool(oracle.unsure & STEPS.keys())
    failing_steps = [] if is_restarting else [STEPS[key] for key in oracle.failing & STEPS.keys()]
    stack.statuses["worker"] |= {
        "ready": not is_restarting,
        "failing": [{"step": name, "batches": 0, "last_error": "KeyError"} for name in failing_steps],
    }
    for key, name in DEVICES.items():
        problem = f"function read: OSError at {oracle.now_s}" if key in oracle.failing else ""
        stack.devices[name] = {"problem": problem, "silent": key in oracle.unsure}


def run_seed(seed: int) -> Counter[str]:
    rng = random.Random(seed)
    oracle = Oracle()
    with open_lake() as (folder, lake):
        stack = ProblemStack(folder, lake)
        with patch.object(ingest_status, "observe_stack", stack.observe):
            for number in range(60):
                pause_s = rng.choice([2, 9, 20, 30, 45])
                oracle.now_s += pause_s
                stack.clock.advance(pause_s)
                show_state(oracle, stack)

                before = len(stack.read_messages())
                stack.service.run_once()
                stack.service.run_once()  # This stores that the messages were sent, so a kill repeats none.
                sent = {(message["reading"], message["event"]) for message in stack.read_messages()[before:]}
                events = {key: event for key in KEYS if (event := oracle.evaluate(key))}
                assert sent == {(key, event.split()[0]) for key, event in events.items()}, (seed, number, sent, events)

                oracle.counts.update(events.values())
                change_something(rng, oracle, stack)
    return oracle.counts


def test_problem_alarms_equal_the_model_in_a_seed_that_has_each_kind_of_event() -> None:
    assert run_seed(0).keys() == EVENTS


@pytest.mark.extended
def test_problem_alarms_equal_the_model_in_many_seeds(seed: int) -> None:
    for number in range(seed, seed + 7):
        run_seed(number)
