"""Find the problems of deployments for `edgewater status`, and raise a service alert when one begins."""

import math
from collections.abc import Iterator
from typing import Any, NamedTuple

from edgewater.protocol.fixed_phrases import is_undo
from edgewater.status.services import DeploymentProblem
from edgewater.system.pacing import compute_period_s
from edgewater.text.plurals import count_of
from stream_jobs.service_alerts import ServiceAlertLog

from .api_types import MISSED_STATES, DeviceDeployment
from .fleet import Fleet
from .revisions import Deployment
from .views import list_device_states

_LISTED_MAX = 20
_NAMED_MAX = 5
_TEXT_CHARACTERS_MAX = 700
_ROLLBACK_RECENT_S = 86_400.0


class _Condition(NamedTuple):
    deployment: str
    revision: int
    kind: str
    text: str

    @property
    def key(self) -> tuple[str, int, str]:
        """What identifies the condition. Its text can change while it lasts, which must not raise another alert."""
        return self.deployment, self.revision, self.kind


class DeploymentHealth:
    """The fields `deployment_problems`, `alarms` and `alarm_count` of the status file.

    An automatic rollback raises an alert but is no problem, because the devices work again and nothing is left to do.
    """

    def __init__(self) -> None:
        self._conditions: list[_Condition] = []
        self._alerts = ServiceAlertLog()
        self._failed: dict[str, list[DeviceDeployment]] = {}
        self._update_at_s = -math.inf
        self.is_outdated = True

    def update_if_due(self, fleet: Fleet) -> None:
        """Update the fields if they are outdated, but spend at most a tenth of the time on that."""
        now_s = fleet.clock.monotonic_s()
        if self.is_outdated and fleet.registry is not None and now_s >= self._update_at_s:
            self.is_outdated = False
            self.update(fleet)
            self._update_at_s = now_s + compute_period_s(fleet.clock.monotonic_s() - now_s)

    def update(self, fleet: Fleet) -> None:
        """Look at all deployments. This takes time in proportion to the number of devices."""
        alerted = {condition.key for condition in self._conditions}
        self._failed = {
            name: _list_failed(fleet, deployment, self._failed.get(name, []))
            for name, deployment in fleet.deployments.items()
        }
        self._conditions = [
            condition._replace(text=condition.text[:_TEXT_CHARACTERS_MAX])
            for deployment in fleet.deployments.values()
            for condition in _find_conditions(fleet, deployment, self._failed[deployment.name])
        ]

        for condition in self._conditions:
            if condition.key not in alerted:
                self._alerts.record(f"deployment {condition.deployment} {condition.text}", fleet.get_now())

    def get_status_fields(self) -> dict[str, Any]:
        problems: list[DeploymentProblem] = [
            {"deployment": condition.deployment, "kind": condition.kind, "text": condition.text}
            for condition in self._conditions
            if condition.kind != "rolled back"
        ]
        return {"deployment_problems": problems[:_LISTED_MAX], **self._alerts.get_status_fields()}


def _list_failed(fleet: Fleet, deployment: Deployment, before: list[DeviceDeployment]) -> list[DeviceDeployment]:
    """Return the devices that do not run their revision. One that cannot report at the moment keeps its last state."""
    previous_rows = {(row.device, row.desired): row for row in before}
    rows = [
        previous_rows.get((row.device, row.desired), row) if row.state in ("updating", "offline") else row
        for row in list_device_states(fleet, deployment)
    ]
    return [row for row in rows if row.state in MISSED_STATES]


def _find_conditions(fleet: Fleet, deployment: Deployment, rows: list[DeviceDeployment]) -> Iterator[_Condition]:
    name = deployment.name
    for rollout in (revision.rollout for revision in deployment.revisions.values()):
        if rollout.state == "paused" and not rollout.paused_by_user:
            text = (
                f"is paused at revision {rollout.revision}: {rollout.reason}; see: edgewater deployments status {name}"
            )
            yield _Condition(name, rollout.revision, "paused", text)
        ended_at = rollout.stages[-1].ended_at if rollout.stages else None
        # A later command shows that the operator has seen the rollback.
        is_recent = ended_at and ended_at >= max(deployment.last_asked.at, fleet.get_now() - _ROLLBACK_RECENT_S)
        if rollout.state == "rolled back" and is_recent and not is_undo(rollout.reason):
            yield _Condition(
                name, rollout.revision, "rolled back", f"was rolled back: {rollout.reason} ({rollout.failure})"
            )

    # A device that is part of a pause is not named twice.
    stuck = {device for revision in deployment.active for device in revision.rollout.stuck}
    failed = [row for row in rows if row.device not in stuck]
    if failed:
        first = f"{failed[0].device} ({failed[0].state}): {failed[0].detail}"
        others = ", ".join(f"{row.device} ({row.state})" for row in failed[1:_NAMED_MAX])
        text = f"is not up to date on {count_of(len(failed), 'device')}: {first}"
        if others:
            text += f"; also {others}"
        yield _Condition(name, max(row.desired or 0 for row in failed), "devices", text)
