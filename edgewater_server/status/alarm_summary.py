"""Extract the open alarms and the failing receivers from the status of the alarm service."""

from edgewater.status.services import AlarmsStatus

from .observation import StackObservation
from .report_types import ReceiverFailure


def find_alarm_status(observation: StackObservation) -> AlarmsStatus:
    """Return the status of the alarm service that knows the alarms: the living owner, if there is one."""
    candidates = observation.select_alive(AlarmsStatus) or observation.select(AlarmsStatus)
    return max(
        candidates.values(), key=lambda status: (status.alarms_open is not None, status.at), default=AlarmsStatus()
    )


def list_failing_receivers(observation: StackObservation) -> list[ReceiverFailure]:
    return [
        {"part": service, "name": name, "reason": reason}
        for service, status in observation.select_alive(AlarmsStatus).items()
        for name, reason in status.list_receiver_failures()
    ]
