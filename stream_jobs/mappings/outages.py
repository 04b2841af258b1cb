"""Follow which mappings cannot hear their devices, so that alarms do not blame those devices for their silence. No I/O.

The mapping service keeps these times itself, because the alarm service may be stopped during an outage.
"""

from __future__ import annotations

from dataclasses import dataclass

from edgewater.status.ingest import BRIEF_OUTAGE_S, MappingStatus

from .sources import MappingSources
from .standby.roles import Role
from .writing.log_writer import MappingLogWriter

__all__ = ["MappingOutages"]


@dataclass(slots=True)
class _OutageTimes:
    began_s: float | None = None
    """When the current outage began."""
    ended_s: float | None = None
    """When the last outage that was not brief ended."""

    def update(self, now_s: float, *, is_out: bool) -> None:
        if is_out and self.began_s is None:
            self.began_s = now_s
        elif not is_out and self.began_s is not None:
            if now_s - self.began_s > BRIEF_OUTAGE_S:
                self.ended_s = now_s
            self.began_s = None


class MappingOutages:
    """The outages of one service's mappings. `log_writer` is the one that its MQTT and HTTP mappings share."""

    def __init__(self, sources: MappingSources, log_writer: MappingLogWriter) -> None:
        self._sources = sources
        self._log_writer = log_writer
        self._times: dict[str, _OutageTimes] = {}

    def add_to_status(self, status: MappingStatus, now_s: float) -> None:
        """Set `outage` and `recovered_ago_s` in the entry of each mapping. `now_s` is a monotonic time."""
        previous, self._times = self._times, {}
        for entry in status.mappings:
            name = entry["mapping"]
            entry["outage"] = self._explain_outage(name)

            times = self._times[name] = previous.get(name) or _OutageTimes()
            times.update(now_s, is_out=bool(entry["outage"]))
            if times.ended_s is not None:
                entry["recovered_ago_s"] = round(now_s - times.ended_s, 1)

    def _explain_outage(self, name: str) -> str:
        sources = self._sources
        if sources.get_role(name) is not Role.OWNER:
            return "its service is not its elected owner"

        for session in sources.sessions_by_mapping.get(name, ()):
            if session.state != "connected":
                return f"it is not subscribed at the MQTT broker {session.connection.name} ({session.state})"
        if sources.http is not None and sources.http.lacks_token(name):
            return "its token file is not valid"

        if (kafka := sources.kafka_by_mapping.get(name)) is None:
            return "" if self._log_writer.ready else "it is not connected to the log"
        if kafka.state == "disconnected":
            return "its Kafka cluster does not answer"
        if kafka.state == "waiting":
            return "its Kafka topic does not exist"
        return (
            "" if kafka.ready and kafka.log_writer.ready else "it is not connected to the log or to its Kafka cluster"
        )
