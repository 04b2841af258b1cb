"""Edits that each remove one rule from the trial or the rollout. The simulation must detect every one."""

from tests.simulation.lake_transaction.sabotages import Edit

_TRIAL = "edge_agent.deployments.trial:Trial."
_RULES = "edge_agent.deployments.trial_rules:FunctionWindow."
_ROLLOUT = "edgewater_server.fleet.controller.rollout:Rollout."

SABOTAGES = {
    "one strike fails a candidate": Edit(f"{_TRIAL}_evaluate_control", "self.strikes >= STRIKES_MAX", "self.strikes"),
    "no control window runs": Edit(
        f"{_TRIAL}_evaluate_control", "is_good = control_fault is None", "is_good, self.fault = True, _Fault('')"
    ),
    "the baseline's errors are ignored": Edit(
        f"{_RULES}_find_errors", "_smooth_rate(before.failed, before.calls)", "0.001"
    ),
    "errors are ignored": Edit(f"{_RULES}_find_errors", "failed < 2", "True"),
    "silence is ignored": Edit(f"{_RULES}find_fault", "or self._find_silence()", ""),
    "values are ignored": Edit(f"{_RULES}find_fault", "or self.find_changed_values()", ""),
    "a stopped generator is ignored": Edit(f"{_RULES}find_fault", "or self._find_stopped_generator()", ""),
    "the link is ignored": Edit(
        f"{_TRIAL}_advance_window", "window.connected = connected\n", "window.connected = True\n"
    ),
    "the first stage has a tenth of the fleet": Edit(f"{_ROLLOUT}_advance_stages", "sorted({1, ", "sorted({"),
    "a stage ends without verdicts": Edit(f"{_ROLLOUT}_has_stage_ended", "10 * len(pending) <= len(members)", "True"),
    "a failed canary is tolerated": Edit(
        f"{_ROLLOUT}_roll_back_if_too_many_failed", "10 * len(failed) <= len(members)", "len(failed) <= 1"
    ),
}
