"""A device with the real baseline and trial. Its function, its supervisor, its link and its disk are simulated."""

import math
import random
from dataclasses import dataclass

import msgspec

from edge_agent.deployments.baseline import Baseline
from edge_agent.deployments.trial import Trial
from edge_agent.functions.supervision.deployed_sources import DeploymentStatus, FunctionCounters
from edgewater.protocol.deployments import RUNNING, TRIAL, DeploymentReport, TrialOptions
from tests.simulation.rollout.environment import HOUR_S, Conditions, Outages
from tests.support.trial_times import choose_delay_s

PREVIOUS, CANDIDATE = 6, 7
_LOAD_S = 1.0
_KEEPALIVE_DELAY_S = 30.0
_RECONNECT_MAX_S = 30.0
_NUMBER, _TEXT = "readings temp number", "readings temp text"


@dataclass(frozen=True)
class Behavior:
    """The faults of a revision."""

    error_rate: float = 0.0
    silent: bool = False
    cuts_link: bool = False
    returns_text: bool = False
    leaves_out: bool = False
    timeout_rate: float = 0.0
    stops_after_s: float = math.inf


@dataclass(frozen=True)
class Trigger:
    """A timer, random messages through the broker, or random yields. `history_s` is the previous revision's age."""

    gap_s: float
    is_timer: bool
    history_s: float
    is_continuous: bool = False


CANDIDATES = {
    "equal": Behavior(),
    "raises": Behavior(error_rate=1.0),
    "is silent": Behavior(silent=True),
    "cuts the link": Behavior(cuts_link=True),
    "returns text": Behavior(returns_text=True),
    "leaves out a value": Behavior(leaves_out=True),
    "times out": Behavior(timeout_rate=1.0),
    "stops yielding": Behavior(stops_after_s=30),
    "fails 2 %": Behavior(error_rate=0.02),
    "fails 30 %": Behavior(error_rate=0.3),
}
TRIGGERS = {
    "second": Trigger(1.0, True, HOUR_S),
    "hour": Trigger(HOUR_S, True, 40 * HOUR_S),
    "message": Trigger(5.0, False, HOUR_S),
    "yield": Trigger(5.0, False, HOUR_S, is_continuous=True),
}


class Device:
    """One device. It costs nothing until `start_trial()`, which first simulates the previous revision's history."""

    def __init__(self, generator: random.Random, conditions: Conditions, trigger: Trigger, site: Outages) -> None:
        self.trial: Trial | None = None
        self._generator = generator
        self._conditions = conditions
        self._trigger = trigger
        self._power = conditions.draw_power(generator)
        self._networks = (conditions.draw_link(generator), site)
        self._error_rate = generator.uniform(0, conditions.error_rate_max)
        # A function that handles messages often filters them, and a dead sensor either raises or returns nothing.
        self._row_rate = 1.0 if trigger.is_timer else generator.uniform(0.3, 1.0)
        self._dead_sensor_raises = generator.random() < 0.5
        # Some sensors say "warming up" after each start, and some hang until the timeout instead of raising.
        quirks = random.Random(self._error_rate)
        self._warm_up_windows = quirks.choice((0.0, conditions.warm_up_windows))
        self._errors_are_timeouts = quirks.random() < 0.5
        self._cut_s = self._reconnect_s = math.inf
        self._saved = b""

    def is_connected(self, now_s: float) -> bool:
        return not (
            self._power.is_out(now_s) or self._is_network_out(now_s) or self._cut_s <= now_s < self._reconnect_s
        )

    def _is_network_out(self, now_s: float) -> bool:
        return self._networks[0].is_out(now_s) or self._networks[1].is_out(now_s)

    @property
    def report(self) -> DeploymentReport | None:
        if self.trial is None:
            return None
        state = {"": TRIAL, "passed": RUNNING}.get(self.trial.verdict, self.trial.verdict)
        current = CANDIDATE if state == RUNNING else PREVIOUS
        return DeploymentReport(
            "boiler", CANDIDATE, state, current_revision=current, reason=self.trial.reason, strikes=self.trial.strikes
        )

    def start_trial(self, candidate: Behavior, options: TrialOptions, now_s: float) -> None:
        self._candidate = candidate
        self._warm_up_s = self._warm_up_windows * options.window_s
        started_s = now_s - self._trigger.history_s * self._generator.uniform(0.75, 1.0)
        self._sensor = self._conditions.draw_sensor(self._generator, started_s)
        self._run(Behavior(), started_s)
        baseline = Baseline()
        # An agent observes more often, which gives the same sums.
        for step in reversed(range(int((now_s - started_s) / 500) + 1)):
            baseline.observe(self._call_until(now_s - step * 500), now_s - step * 500)
        self.trial = Trial(options, baseline.period)
        self._save_and_switch(now_s, None)

    def run_until(self, now_s: float) -> None:
        """Process the device's events up to `now_s`."""
        while self.trial is not None and not self.trial.verdict and self._due_s <= now_s:
            time_s = self._due_s
            if self._power.is_out(time_s):
                self.trial = msgspec.json.decode(self._saved, type=Trial)
                self.trial.record_restart()
                self._save_and_switch(self._power.next_change_s(time_s), None)
                continue
            ran_candidate = self.trial.runs_candidate
            # The agent learns of a cut link only when its keep-alive fails.
            connected = self.is_connected(time_s) or self._cut_s <= time_s < self._cut_s + _KEEPALIVE_DELAY_S
            if self.trial.observe(self._call_until(time_s), connected, time_s):
                self._save_and_switch(time_s, ran_candidate)
            else:
                self._schedule(time_s, choose_delay_s(self.trial))

    def _schedule(self, now_s: float, delay_s: float) -> None:
        changes_s = [outages.next_change_s(now_s) for outages in (self._power, *self._networks)]
        changes_s += [time_s for time_s in (self._cut_s + _KEEPALIVE_DELAY_S, self._reconnect_s) if time_s > now_s]
        self._due_s = min(now_s + delay_s, *changes_s)

    def _save_and_switch(self, now_s: float, ran_candidate: bool | None) -> None:
        assert self.trial is not None
        self._saved = msgspec.json.encode(self.trial)
        if self.trial.runs_candidate != ran_candidate:
            self._run(self._candidate if self.trial.runs_candidate else Behavior(), now_s + _LOAD_S)
        self._schedule(now_s, _LOAD_S)

    def _run(self, behavior: Behavior, now_s: float) -> None:
        self._behavior = behavior
        self._loaded_s = now_s
        self._counters = FunctionCounters(interval_s=self._trigger.gap_s if self._trigger.is_timer else 0.0)
        self._counters.continuous = self._trigger.is_continuous
        self._last_call_s = now_s
        self._types: dict[str, int] = {}
        self._next_call_s = now_s if self._trigger.is_timer else now_s + self._draw_gap_s()
        if behavior.cuts_link:
            self._cut_s, self._reconnect_s = now_s, math.inf
        elif self._cut_s < self._reconnect_s == math.inf:
            self._reconnect_s = now_s + self._generator.uniform(0, _RECONNECT_MAX_S)

    def _draw_gap_s(self) -> float:
        return self._trigger.gap_s if self._trigger.is_timer else self._generator.expovariate(1 / self._trigger.gap_s)

    def _call_until(self, now_s: float) -> DeploymentStatus:
        if now_s < self._loaded_s:
            return DeploymentStatus("loading")
        while self._next_call_s <= now_s:
            self._call(self._next_call_s)
            self._next_call_s += self._draw_gap_s()
        self._counters.types = dict(self._types)
        if self._trigger.is_continuous:
            self._counters.pause_s = now_s - self._last_call_s
        return DeploymentStatus("running", functions={"read": self._counters})

    def _call(self, now_s: float) -> None:
        counters, draw = self._counters, self._generator.random
        is_sensor_out = self._sensor.is_out(now_s)
        if self._trigger.is_continuous:
            if is_sensor_out or now_s - self._loaded_s > self._behavior.stops_after_s:
                return
        elif not self._trigger.is_timer and (is_sensor_out or not self.is_connected(now_s)):
            return
        counters.calls += 1
        self._last_call_s = now_s
        if (is_sensor_out and self._dead_sensor_raises) or draw() < self._error_rate:
            counters.failed += 1
            counters.timeouts += self._errors_are_timeouts
            counters.last_error = "TimeoutError: the sensor does not answer"
        elif self._behavior.timeout_rate and draw() < self._behavior.timeout_rate:
            counters.failed += 1
            counters.timeouts += 1
            counters.last_error = "it did not return within its timeout of 1 s (boiler.py:21)"
        elif draw() < self._behavior.error_rate:
            counters.failed += 1
            counters.last_error = "KeyError: 'temp' (boiler.py:21)"
        elif not (is_sensor_out or self._behavior.silent) and draw() < self._row_rate:
            counters.calls_with_rows += 1
            counters.rows += 1
            counters.left_out += self._behavior.leaves_out
            counters.calls_with_left_out += self._behavior.leaves_out
            is_text = self._behavior.returns_text or now_s - self._loaded_s < self._warm_up_s
            key = _TEXT if is_text else _NUMBER
            self._types[key] = self._types.get(key, 0) + 1
