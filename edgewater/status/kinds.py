"""The table of all kinds of services, with what the readers of the status need to know about each."""

from __future__ import annotations

from typing import NamedTuple

from .agent import AgentStatus
from .base import Status
from .brokers import KafkaStatus, LogStatus, MqttStatus
from .ingest import BridgeStatus, DevicesStatus, MappingStatus
from .jobs import EngineStatus, WorkerStatus
from .services import AlarmsStatus, CaStatus, ConsoleStatus, ControllerStatus, GatewayStatus, UpStatus


class ServiceKind(NamedTuple):
    """A kind of service.

    Attributes:
        runs_queries: It runs users' queries or describes whole fleets, which may delay its status for seconds.
        delays_readings: While it has a problem, the console does not call its values live.
        hears_devices: While it does not run, a device's silence says nothing about the device.
    """

    status_type: type[Status]
    runs_queries: bool = False
    delays_readings: bool = True
    hears_devices: bool = False


SERVICE_KINDS = (
    ServiceKind(UpStatus),
    ServiceKind(AgentStatus),
    ServiceKind(MqttStatus, hears_devices=True),
    ServiceKind(BridgeStatus, hears_devices=True),
    ServiceKind(MappingStatus, hears_devices=True),
    ServiceKind(DevicesStatus),
    ServiceKind(LogStatus),
    ServiceKind(KafkaStatus),
    ServiceKind(WorkerStatus),
    ServiceKind(EngineStatus),
    ServiceKind(AlarmsStatus, runs_queries=True),
    ServiceKind(ConsoleStatus, runs_queries=True, delays_readings=False),
    ServiceKind(ControllerStatus, runs_queries=True, delays_readings=False),
    ServiceKind(GatewayStatus, delays_readings=False),
    ServiceKind(CaStatus),
)
_BY_NAME = {service.status_type.kind: service for service in SERVICE_KINDS}
_UNKNOWN = ServiceKind(Status)


def get_service_kind(kind: str) -> ServiceKind:
    """Return the row for `kind`. A kind of a later release gets one with only the fields that every status has."""
    return _BY_NAME.get(kind, _UNKNOWN)
