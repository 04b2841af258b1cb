"""The presence of one device: in a tracker's memory, in a status file and in the log."""

import math
from dataclasses import dataclass

import msgspec

from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.health_reports import HealthReport, make_report
from edgewater.status.base import COUNT_MAX
from edgewater.status.conditions import LOSS_REPORT_S
from edgewater.status.ingest import DeviceEntry

from .announcements import Announcement, follow_announcement, parse_announcement
from .bridges import BridgeLink, parse_bridge_link
from .topic_names import TopicNames, merge_topic_names

SILENT_TIMES = 4
SILENT_MIN_US = 30_000_000
IRREGULAR_US = 86_400_000_000
BURST_US = 1_000_000
"""Messages that are closer together than this count as one transmission."""
GONE_US = 7 * 86_400_000_000
_REPORT_INTERVAL_US = 10_000_000
_HEARTBEAT_MAX_US = 600_000_000
_RECONNECT_S_MAX = 600.0
_AWAY_TIMES = 1.5
"""A gateway that has sent nothing for this many of its intervals has missed a report, and so was away."""


def compute_reconnect_s(timeout_s: float) -> float:
    """Return how long a device with this timeout has to reconnect after an outage, however little of it was left."""
    return min(timeout_s / 4, _RECONNECT_S_MAX)


def is_decommissioned(unseen_us: float, interval_us: float) -> bool:
    """Return True if a device has been away for GONE_US. One that sleeps for days must first have been silent."""
    return unseen_us > max(GONE_US, 2 * SILENT_TIMES * interval_us)


class PresenceRecord(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One device as it travels through the log. `clock_offset_us` is 0 unless the device's clock is wrong."""

    device: str
    seen_us: int
    rows: int = 0
    usual_ms: int = 0
    regular: bool = True
    silent: bool = False
    ended: bool = False
    indirect: bool = False
    clock_offset_us: int = 0
    report: HealthReport | None = None
    reported_us: int = 0
    dropped_us: int = 0
    back_us: int = 0
    problem_us: int = 0
    new_in: str = ""
    mapping: str = ""
    announcement: Announcement | None = None
    retained_us: int = 0
    bridge: BridgeLink | None = None
    topic_names: TopicNames | None = None
    unwatched: bool = False

    def shift(self, offset_us: int) -> PresenceRecord:
        """Return the record with its times converted to a clock that is `offset_us` ahead."""
        if not offset_us:
            return self
        dropped_us = self.dropped_us + offset_us if self.dropped_us else 0
        back_us = self.back_us + offset_us if self.back_us else 0
        return msgspec.structs.replace(
            self,
            seen_us=self.seen_us + offset_us,
            reported_us=self.reported_us + offset_us,
            dropped_us=dropped_us,
            back_us=back_us,
            problem_us=self.problem_us + offset_us if self.problem_us else 0,
            announcement=self.announcement and self.announcement.shift(offset_us),
            retained_us=self.retained_us + offset_us if self.retained_us else 0,
            bridge=self.bridge and self.bridge.shift(offset_us),
            topic_names=self.topic_names and {name: at_us + offset_us for name, at_us in self.topic_names.items()},
        )


@dataclass(slots=True)
class TrackedDevice:
    name: str
    seen_us: int
    rows: int = 0
    last_seq: int = 0
    report: HealthReport | None = None
    reported_us: int = 0
    dropped_us: int = 0
    """When it last reported newly dropped rows, or 0."""
    usual_us: float = 0.0
    """The moving average of the time between messages, or 0 before the second message."""
    spread_us: float = 0.0
    """The moving average of the deviation from `usual_us`."""
    recalled_us: int = 0
    """When it was loaded from the previous process's status, or its gateway returned. No silence starts earlier."""
    back_us: int = 0
    """When it last started after a clean shutdown or, for a gateway, returned after having been away, or 0."""
    problem_us: int = 0
    """Since when each of its reports has had a problem, or 0."""
    ended: bool = False
    """Whether its last report was that of a clean shutdown."""
    indirect: bool = False
    """Whether the device is known only from rows that it did not send itself."""
    far_clock: tuple[int, int] | None = None
    """When its clock was last found far off, and by how much."""
    new_in: str = ""
    """The mapping that has seen it, until its second transmission (see `device_floods.py`)."""
    mapping: str = ""
    """The mapping among whose devices it is counted (see `eviction.py`)."""
    last_mapping: str = ""
    """The mapping that has seen it last. Unlike `mapping`, this is kept when another process takes it over."""
    announcement: Announcement | None = None
    online_rhythm: tuple[int, int] | None = None
    """The time of its latest `online` since a will, and the gap before that."""
    retained_us: int = 0
    """When a broker last sent retained values of the device, or 0."""
    bridge: BridgeLink | None = None
    topic_names: TopicNames | None = None
    """It is None while topics have had only the device's own name, which was last heard at `own_name_us`."""
    own_name_us: int = 0
    unwatched: bool = False
    """Whether only mappings with `watch = false` have seen it, so that its silence is no problem."""
    has_silence_check: bool = False
    forgotten: bool = False

    def copy_interval(self, record: PresenceRecord) -> None:
        self.usual_us = record.usual_ms * 1000
        self.spread_us = 0 if record.regular else self.usual_us

    def record_message(self, time_us: int) -> None:
        """Update the last-seen time and the estimate of the device's interval."""
        gap_us = 0 if self.indirect else time_us - self.seen_us
        self.seen_us = time_us
        self.indirect = False
        if self.report is None or self.reported_us < self.recalled_us:
            self.ended = False  # The shutdown was reported to the previous process.
        if gap_us >= BURST_US:
            self._learn_gap(gap_us)

    def record_availability(self, announced: Announcement | None, *, retained: bool) -> None:
        """Apply a last will or an availability message. None is an empty one, which clears the topic."""
        # Zigbee2MQTT, whose messages are cached, sends no heartbeats. Its regular announcements are a loop of boots.
        if announced is None or not announced.is_online or announced.is_cached:
            self.online_rhythm = None
        elif not retained and self._note_online(announced.since_us):
            return
        self.announcement = follow_announcement(self.announcement, announced, retained=retained)

    def record_topic_name(self, name: str, time_us: int) -> None:
        if self.topic_names is None and name == self.name:
            self.own_name_us = time_us
        else:
            known = self.topic_names or {self.name: self.own_name_us}
            self.topic_names = merge_topic_names({name: time_us}, known)

    def _note_online(self, time_us: int) -> bool:
        """Return True if this `online` is a heartbeat, as some devices send, and so no return."""
        previous_us, usual_us = self.online_rhythm or (time_us, 0)
        gap_us = time_us - previous_us
        is_heartbeat = 0 < usual_us <= _HEARTBEAT_MAX_US and abs(gap_us - usual_us) <= usual_us / 10
        self.online_rhythm = time_us, gap_us
        return is_heartbeat

    def record_child_message(self, time_us: int, gateway: TrackedDevice) -> None:
        """Like `record_message`, but without learning from the gaps that the gateway's connection has caused."""
        gap_us = time_us - self.seen_us
        spans_outage = self.seen_us < gateway.back_us
        has_backlog = gateway.report is not None and gateway.report.backlog_batches > 0
        is_catching_up = has_backlog and gap_us < self.usual_us / 2
        self.seen_us = time_us
        if gap_us >= BURST_US and not spans_outage and not is_catching_up:
            self._learn_gap(max(gap_us, gateway.send_interval_us))
        if self.usual_us:
            self.usual_us = max(self.usual_us, gateway.send_interval_us)

    def is_returning(self, time_us: int) -> bool:
        """Return True if a message at `time_us` is the first one after a shutdown or a missed report."""
        return self.ended or time_us - self.seen_us > _AWAY_TIMES * max(self.interval_us, _REPORT_INTERVAL_US)

    def _learn_gap(self, gap_us: float) -> None:
        if not self.usual_us:
            self.usual_us = self.spread_us = gap_us
            return
        # Cap the gap, so that a single long outage does not distort the usual interval.
        deviation_us = min(gap_us, SILENT_TIMES * self.usual_us) - self.usual_us
        self.spread_us += (min(abs(deviation_us), self.usual_us) - self.spread_us) / 4
        self.usual_us += deviation_us / 8

    @property
    def send_interval_us(self) -> float:
        """The interval that a metered or sleeping device has reported, or 0 if it reports as often as agents do."""
        reported_us = 0.0 if self.report is None else self.report.interval_s * 1e6
        return reported_us if reported_us > _REPORT_INTERVAL_US else 0.0

    @property
    def interval_us(self) -> float:
        """The expected time between messages, or 0 if it is unknown."""
        if self.report is None:
            return self.usual_us
        return max(self.usual_us, self.report.interval_s * 1e6, _REPORT_INTERVAL_US)

    @property
    def regular(self) -> bool:
        """Return True if the device sends on a schedule rather than on events."""
        return self.report is not None or self.spread_us <= self.usual_us / 2

    @property
    def silent_at_us(self) -> float:
        """The time at which the device counts as silent unless another message arrives."""
        if not self.interval_us or self.ended:
            return math.inf
        return max(self.seen_us, self.recalled_us) + self._timeout_us

    @property
    def _timeout_us(self) -> float:
        return max(SILENT_TIMES * self.interval_us, SILENT_MIN_US if self.regular else IRREGULAR_US)

    def resume_timeout(self, now_us: int, waited_us: float) -> None:
        """Continue the timeout, of which earlier processes have used `waited_us`."""
        reconnect_us = compute_reconnect_s(self._timeout_us / 1e6) * 1e6
        self.recalled_us = now_us - round(min(waited_us, self._timeout_us - reconnect_us))

    @property
    def has_warning(self) -> bool:
        """Whether it had a stuck call or had recently dropped rows at its last report."""
        if self.dropped_us and self.reported_us - self.dropped_us < LOSS_REPORT_S * 1e6:
            return True
        return self.report is not None and bool(self.report.stuck_call)

    @property
    def severity(self) -> tuple[bool, bool, int]:
        """The sort key for the status: a problem, then a warning, then the size of the backlog."""
        if self.report is None:
            return False, False, 0
        return bool(self.report.problem), self.has_warning, self.report.backlog_bytes

    def status_fields(self) -> DeviceEntry:
        fields: DeviceEntry = {
            "device": self.name,
            "seen_at": self.seen_us / 1e6,
            "rows": self.rows,
            "last_seq": self.last_seq,
            "usual_s": round(self.interval_us / 1e6, 1),
            "regular": self.regular,
        }
        if self.report is not None:
            # A device can report any 64-bit number, which must not make the list invalid.
            fields |= {
                "reported_at": self.reported_us / 1e6,
                "backlog_batches": min(self.report.backlog_batches, COUNT_MAX),
                "backlog_bytes": min(self.report.backlog_bytes, COUNT_MAX),
                "rows_dropped": min(self.report.rows_dropped, COUNT_MAX),
                "problem": self.report.problem,
            }
            if self.report.stuck_call:
                fields["stuck_call"] = self.report.stuck_call
            if self.report.load_warning:
                fields["load_warning"] = self.report.load_warning
            if self.report.agent_version:
                fields["agent_version"] = self.report.agent_version
            if self.report.reconnects:
                fields["reconnects"] = min(self.report.reconnects, COUNT_MAX)
            if self.send_interval_us:
                fields["send_interval_s"] = self.report.interval_s
        if self.back_us:
            fields["back_at"] = self.back_us / 1e6
        if self.recalled_us > self.seen_us:
            fields["awaited_at"] = self.recalled_us / 1e6
        if self.problem_us:
            fields["problem_at"] = self.problem_us / 1e6
        if self.dropped_us:
            fields["dropped_at"] = self.dropped_us / 1e6
        if self.ended:
            fields["ended"] = True
        if self.indirect:
            fields["indirect"] = True
        self._add_mapping_fields(fields)
        return fields

    def _add_mapping_fields(self, fields: DeviceEntry) -> None:
        if self.new_in:
            fields["new_in"] = self.new_in
        if self.last_mapping:
            fields["mapping"] = self.last_mapping
        if self.unwatched:
            fields["unwatched"] = True
        if self.announcement is not None:
            self.announcement.add_to_entry(fields)
        if self.retained_us:
            fields["retained_at"] = self.retained_us / 1e6
        if self.bridge is not None:
            self.bridge.add_to_entry(fields)
        if self.topic_names:
            fields["topic_names"] = {name: at_us / 1e6 for name, at_us in self.topic_names.items()}


def measure_wait_us(entry: DeviceEntry, written_at: object) -> float:
    """Return how much of its timeout a device had used, if the process that wrote `entry` has never heard it."""
    if "awaited_at" not in entry or not isinstance(written_at, int | float):
        return 0.0
    return max(0.0, written_at - entry["awaited_at"]) * 1e6


def parse_status_entry(document: object) -> PresenceRecord | None:
    """Return the device that an entry of a status file describes, or None if the entry is damaged."""
    try:
        entry = msgspec.convert(document, prepare_type(DeviceEntry))
        report = None
        if "reported_at" in entry:
            report = make_report(
                time_us=0,
                backlog_batches=entry["backlog_batches"],
                backlog_bytes=entry["backlog_bytes"],
                rows_dropped=entry["rows_dropped"],
                problem=entry.get("own_problem", entry["problem"]),
                stuck_call=entry.get("stuck_call", ""),
                interval_s=entry.get("send_interval_s", 0),
                agent_version=entry.get("agent_version", ""),
                reconnects=entry.get("reconnects", 0),
                load_warning=entry.get("load_warning", ""),
            )
        return PresenceRecord(
            entry["device"],
            round(entry["seen_at"] * 1e6),
            usual_ms=max(0, round(entry["usual_s"] * 1e3)),
            regular=entry["regular"],
            silent=entry.get("silent") is True or entry.get("excused") is True,
            ended=entry.get("ended") is True,
            indirect=entry.get("indirect") is True,
            report=report,
            reported_us=round(entry.get("reported_at", 0) * 1e6),
            dropped_us=round(entry.get("dropped_at", 0) * 1e6),
            back_us=round(entry.get("back_at", 0) * 1e6),
            problem_us=round(entry.get("problem_at", 0) * 1e6),
            new_in=entry.get("new_in", ""),
            mapping=entry.get("mapping", ""),
            announcement=parse_announcement(entry),
            retained_us=round(entry.get("retained_at", 0) * 1e6),
            bridge=parse_bridge_link(entry),
            topic_names={name: round(at_s * 1e6) for name, at_s in entry.get("topic_names", {}).items()} or None,
            unwatched=entry.get("unwatched") is True,
        )
    except (*DECODE_ERRORS, KeyError, UnicodeError, OverflowError):
        return None
