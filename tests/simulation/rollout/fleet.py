"""Run rollouts to simulated fleets with the real `Rollout`, and summarize them."""

import random
import statistics
from dataclasses import dataclass

from edgewater.protocol.deployments import TrialOptions
from edgewater_server.fleet.controller.rollout import DeviceProgress, Rollout
from tests.simulation.rollout.device import CANDIDATE, CANDIDATES, TRIGGERS, Device
from tests.simulation.rollout.environment import CALM, HARSH, HOUR_S

_SITE_DEVICES = 20
_HORIZON_S = 7 * 24 * HOUR_S


@dataclass(frozen=True)
class Outcome:
    """The end of a rollout.

    Attributes:
        reached: The number of devices that were given the candidate.
        kept: The number of those that still run it by their own decision.
    """

    rollout: Rollout
    duration_s: float
    reached: int
    kept: int


@dataclass(frozen=True)
class Scenario:
    """A candidate and a trigger by name, and the size of the fleet. Equal candidates meet the harsh conditions."""

    candidate: str
    trigger: str
    devices: int
    window_s: float = TrialOptions().window_s

    def run(self, seed: int, count: int) -> list[Outcome]:
        """Return the outcomes of `count` rollouts, each to a new fleet."""
        return [self._run_once(random.Random(f"{self} {seed} {number}")) for number in range(count)]

    def _run_once(self, generator: random.Random) -> Outcome:
        conditions = HARSH if self.candidate == "equal" else CALM
        sites = [conditions.draw_site(generator) for _ in range(0, self.devices, _SITE_DEVICES)]
        devices = {
            f"pump-{number}": Device(generator, conditions, TRIGGERS[self.trigger], sites[number // _SITE_DEVICES])
            for number in range(self.devices)
        }
        options = TrialOptions(self.window_s)
        rollout = Rollout.start(CANDIDATE, options)
        progress = {name: DeviceProgress(False) for name in devices}
        now_s = 0.0
        while now_s < _HORIZON_S:
            for name, device in devices.items():
                device.run_until(now_s)
                connected = device.is_connected(now_s)
                progress[name] = DeviceProgress(connected, device.report if connected else progress[name].report)
            if rollout.advance(progress, now_s, generator) and rollout.is_active:
                for name, device in devices.items():
                    if device.trial is None and rollout.includes(name):
                        device.start_trial(CANDIDATES[self.candidate], options, now_s)
            if not rollout.is_active:
                break
            # Growing steps keep slow rollouts cheap, and add up to 4 % to the time.
            now_s += max(min(5.0, self.window_s / 3), now_s / 25)
        trials = [device.trial for device in devices.values() if device.trial is not None]
        return Outcome(rollout, now_s, len(trials), sum(trial.runs_candidate for trial in trials))


def share(outcomes: list[Outcome], state: str) -> float:
    """Return the share of the rollouts that ended in `state`."""
    return sum(outcome.rollout.state == state for outcome in outcomes) / len(outcomes)


def median_duration_s(outcomes: list[Outcome]) -> float:
    return statistics.median(outcome.duration_s for outcome in outcomes)
