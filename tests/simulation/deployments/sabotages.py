"""Edits that each break one rule of convergence. The model must detect every one."""

from tests.simulation.lake_transaction.sabotages import Edit

_CONTROLLER = "edgewater_server.fleet.controller."
_DEVICE = "edge_agent.deployments."
_RESTORES = f"{_CONTROLLER}plans:explain_left_alone"  # This is the name by which it is called.

SABOTAGES = {
    "a new change supersedes all others": Edit(
        f"{_CONTROLLER}changes:_revise", "if old.number not in edit.merge(old.edit or Spec()).origins", ""
    ),
    "a change that completes late undoes later ones": Edit(
        f"{_CONTROLLER}revisions:Deployment.conclude",
        "    spec = self.complete_spec.merge(edit)",
        "    spec = revision.spec",
    ),
    "a change that completes late beats later ones": Edit(
        f"{_CONTROLLER}specs:Spec.merge", "key=lambda entry: entry[0].origin", "key=lambda entry: entry[1]"
    ),
    "a device tries two changes at once": Edit(
        f"{_CONTROLLER}fleet:Fleet._find_progress", "for other in unproven:", "for other in ():"
    ),
    "a spare without its sensor fails a good change": Edit(
        f"{_CONTROLLER}fleet:Fleet._find_progress", "can_judge=can_judge", "can_judge=True"
    ),
    "a device that runs nothing gives up": Edit(
        f"{_DEVICE}reconciler:Reconciler._is_retry_due", "if deployment.current is not None", "if True"
    ),
    "a secret does not count as a change": Edit(
        f"{_DEVICE}state:_encode_content", "revision.config, revision.secrets", "revision.config"
    ),
    "a restore reverts newer values": Edit(_RESTORES, "if not lost:", "if CODE_ORIGIN not in lost:"),
    "a restore reverts a removal": Edit(_RESTORES, "was_removed = bool(wanted) and", "was_removed = False and"),
    "a restore reverts a move": Edit(_RESTORES, "if not unknown and not is_ahead:", "if not unknown and report:"),
    "a repeated command does not reach the device": Edit(_RESTORES, " and key not in restated", ""),
    "status omits a device that is left alone": Edit(
        f"{_CONTROLLER}health:_list_failed", "in MISSED_STATES", "in MISSED_STATES[:-1]"
    ),
    "a rollout that skips a device is called complete": Edit(
        f"{_CONTROLLER}views:describe_deployment", 'if rollout.state == "complete" and', "if False and"
    ),
}
