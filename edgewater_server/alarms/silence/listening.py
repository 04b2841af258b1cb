"""Follow, from the stack's status, when the messages of a device would have been noticed.

They are missed while a bridge or a mapping service is down, while the device's mapping has lost its source, and while
its sender is away. The sender is a child's gateway, or the agent that measures a reading.

The history is stored with the alarm service's next transaction. After a crash, an outage counts from the last stored
status, so it can seem longer than it was.
"""

import math
from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple

import msgspec

from edgewater.protocol.decoding_types import prepare_type
from edgewater.status.ingest import BRIEF_OUTAGE_S
from edgewater_server.status.device_stats import DevicePresence
from stream_jobs.jobs.state_store import StateEntries

from .deadlines import Outage
from .ingest_status import IngestStatus, identify_ingest_processes, list_disconnected_services, measure_audible_s
from .outage_history import OutageHistory

_SERVER = "server"
_JOIN_S = 60.0
"""A device that wakes only briefly then has one outage. So has a mapping, although its reported end varies a little."""


class SteadyTime(NamedTuple):
    """A moment in seconds. Moments are compared by their steady time."""

    steady_s: float
    wall_s: float


class _ListeningPeriod(msgspec.Struct):
    """The period in which every message would have been noticed."""

    since: SteadyTime
    processes: str
    """Identifies the processes that receive the messages. One that was restarted may have missed some."""
    recovered_s: dict[tuple[str, str], float] = {}
    """Releases before 0.7 kept `Listening.sites_back_s` here."""
    mqtt_connects: int | None = None
    checked_s: float = 0.0
    """The steady time of the status that had `mqtt_connects`."""


class Listening:
    """The outages of one stack. `convert` gives the steady time of a wall time."""

    def __init__(self, stored: Mapping[tuple[str, str], StateEntries], convert: Callable[[float], SteadyTime]) -> None:
        self._convert = convert
        self._server = OutageHistory("outages", stored["silence", "outages"])
        self._mappings = OutageHistory("mapping", stored["silence", "mapping"], _JOIN_S)
        self._senders = OutageHistory("sender", stored["silence", "sender"], _JOIN_S)
        self._unlisted = OutageHistory("unlisted", stored["silence", "unlisted"])
        """A registered device that is not listed has one outage, which ends when the wait for it begins."""
        self._previous_check_s = -math.inf

        self.period: _ListeningPeriod | None = None
        """The current period, or None during an outage of the server."""
        self.sites_back_s: dict[tuple[str, str], float] = {}
        """The steady time at which a silent site was seen again, by rule name and site."""
        if sites := stored["silence", "sites"].get("sites"):
            self.sites_back_s = msgspec.msgpack.decode(sites, type=prepare_type(dict[tuple[str, str], float]))
        if period := stored["silence", "listening"].get("listening"):
            self.period = msgspec.msgpack.decode(period, type=prepare_type(_ListeningPeriod | None))
        if self.period is not None:  # Releases before 0.7 stored nothing else.
            self._server.record(_SERVER, -math.inf, self.period.since.steady_s)
            self.sites_back_s = self.period.recovered_s | self.sites_back_s

    def update_server(self, document: IngestStatus) -> bool:
        """Note whether the server can hear its devices. Return True if a change must be stored now."""
        processes = None if list_disconnected_services(document) else identify_ingest_processes(document)
        now = self._convert(document["at"])
        connects = document.get("mqtt_connects")
        previous = self.period
        self._previous_check_s = previous.checked_s if previous else now.steady_s

        if processes is None:
            self._server.begin(_SERVER, self._previous_check_s)
            self.period = None
            return previous is not None

        if previous is None or processes != previous.processes or _has_missed_outage(previous, connects, now):
            self._server.record(_SERVER, self._previous_check_s, now.steady_s)
            self.period = _ListeningPeriod(now, processes, mqtt_connects=connects, checked_s=now.steady_s)
            return True

        has_reconnected = connects != previous.mqtt_connects
        previous.mqtt_connects = connects
        previous.checked_s = now.steady_s
        return has_reconnected

    def update_mappings(self, document: IngestStatus, devices: Collection[DevicePresence], is_complete: bool) -> None:
        """Note the outages of the mappings that have heard `devices`."""
        now_s = self._convert(document["at"]).steady_s
        by_mapping = {_name_mapping(device): device for device in devices if "mapping" in device}
        for name, device in by_mapping.items():
            audible_s = measure_audible_s(document, device)
            if audible_s is None:
                self._mappings.begin(name, self._previous_check_s)
            elif self._mappings.is_out(name):
                self._end_mapping_outage(name, now_s - audible_s, now_s)
            elif audible_s != math.inf:
                self._mappings.record(name, self._previous_check_s, now_s - audible_s)

        if is_complete:
            self._mappings.keep_only(by_mapping)

    def _end_mapping_outage(self, name: str, reported_end_s: float, now_s: float) -> None:
        start_s = self._mappings.cancel(name)
        if reported_end_s >= self._previous_check_s - BRIEF_OUTAGE_S:
            self._mappings.record(name, start_s, reported_end_s)
        elif self._previous_check_s - start_s > BRIEF_OUTAGE_S:
            # Nobody reports the outage's end if the mapping was renamed or restarted, or is between two owners.
            self._mappings.record(name, start_s, now_s)

    def update_senders(
        self, senders: Mapping[str, DevicePresence], gateways: Collection[str], is_complete: bool
    ) -> None:
        """Note which of the `senders` are away, and when they returned."""
        for name, sender in senders.items():
            if sender["ended"] or (name in gateways and sender["silent"]):
                self._senders.begin(name, self._convert(sender["seen_at"]).steady_s)
            elif self._senders.is_out(name):
                self._senders.record(name, self._previous_check_s, self._convert(sender["seen_at"]).steady_s)
            elif "back_at" in sender:
                self._senders.record(name, self._previous_check_s, self._convert(sender["back_at"]).steady_s)

        if is_complete:
            self._senders.keep_only(senders)

    def wait_for_unlisted(self, names: Collection[str]) -> dict[str, SteadyTime]:
        """Return since when each registered device is known not to have sent. The server must be listening."""
        assert self.period is not None, "the list of devices is complete"
        since = self.period.since
        self._unlisted.keep_only(names)

        times = {}
        for name in names:
            if name not in self._unlisted:
                self._unlisted.record(name, -math.inf, since.steady_s)
            steady_s = self._unlisted.get_last_end_s(name)
            times[name] = SteadyTime(steady_s, steady_s + since.wall_s - since.steady_s)
        return times

    def is_mapping_out(self, device: DevicePresence | None) -> bool:
        return self._mappings.is_out(_name_mapping(device))

    def list_outages(self, since_s: float, device: DevicePresence | None, sender: str = "") -> list[Outage]:
        """Return the outages after `since_s` of the server and the device's mapping, and the past ones of `sender`."""
        outages = self._server.list_after(_SERVER, since_s) + self._mappings.list_after(_name_mapping(device), since_s)
        if sender:
            outages += [absence for absence in self._senders.list_after(sender, since_s) if absence.end_s != math.inf]
        return outages

    def take_changes(self) -> StateEntries:
        """Return the entries to store."""
        entries = {"listening": msgspec.msgpack.encode(self.period), "sites": msgspec.msgpack.encode(self.sites_back_s)}
        for history in (self._server, self._mappings, self._senders, self._unlisted):
            entries |= history.take_changes()
        return entries


def _name_mapping(device: DevicePresence | None) -> str:
    return " ".join(device.get("mapping", ())) if device else ""


def _has_missed_outage(period: _ListeningPeriod, connects: int | None, now: SteadyTime) -> bool:
    """Return True if a broker was lost and regained while this service was stopped, or waited for the lake.

    A reconnection that is known to be brief does not count.
    """
    return period.mqtt_connects not in (None, connects) and now.steady_s - period.checked_s > BRIEF_OUTAGE_S
