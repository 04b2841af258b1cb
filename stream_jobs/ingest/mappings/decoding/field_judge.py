"""Judge the time that each device sends in a field, and date its rows by that verdict. No I/O.

`edgewater/protocol/own_times.py` says which times count without a verdict. A verdict changes that:

    right   Two messages at least a second apart match their receipts. Late numbers then count, and bare times are in
            the zone that matched. Another zone replaces it only after matching for ten minutes.
    wrong   Three different messages over ten minutes are backdated, and do not catch up. Rows then get the receipt.

A field that `time` names is never wrong. Its verdict gives only the zone of its bare times.

Guarantees: a message that is seen again changes nothing. The evidence belongs to one decoder, and a replay has a new
one for each message, so it only reads verdicts.

Limits: the evidence is lost at a restart, and when a field has some on more than DEVICES_MAX devices.
"""

import operator
from collections.abc import Hashable, Sequence
from typing import Any

import msgspec

from edgewater.protocol.own_times import (
    AGE_MAX_US,
    AHEAD_MAX_US,
    find_earliest_us,
    parse_time_with_offset,
    read_own_time,
    survey_times,
)
from stream_jobs.ingest.mappings.definition.rules import MappingRule

from .live_times import LIVE_TOLERANCE_US, TimeFault, TimeProblem, is_local
from .payload_times import convert_formatted_time, is_bare_time, parse_time, parse_time_us, parse_times_us
from .time_verdicts import DEVICES_MAX, TimeVerdict, TimeVerdicts, find_verdict

OUTER_PREFIX = "../"
"""Comes before the key of a time that stands around a message's items."""
_RIGHT_AFTER_US = 1_000_000
"""An uptime in milliseconds passes for the Unix time for less than this."""
_CHANGE_AFTER_US = 600_000_000
_WRONG_MESSAGES = 3
_WITNESS_DISTANCE_US = 60_000_000
"""Closer messages count as one, so that a backlog has the time to show that it catches up."""


class _Match(msgspec.Struct, gc=False):
    """Messages whose times match their receipts in a zone."""

    first_received_us: int
    last_received_us: int
    first_time_us: int
    zone: str


class _Doubt(msgspec.Struct, gc=False):
    """Backdated messages that have not caught up. `witnesses` has the hashes of those that count."""

    first_received_us: int
    last_received_us: int
    first_time_us: int
    last_time_us: int
    worst_lag_us: int
    witnessed_us: int
    witnesses: tuple[int, ...]


class FieldJudge:
    """Judges one field of a mapping. `message` is anything that is equal only for a repetition, such as the payload."""

    def __init__(
        self, verdicts: TimeVerdicts, mapping: str, field: str, problems: dict[TimeFault, TimeProblem]
    ) -> None:
        self._verdicts = verdicts
        self._mapping = mapping
        self._field = field
        self._problems = problems
        self._histories = verdicts.get_histories(mapping, field)
        self.evidence: dict[str, _Match | _Doubt] = {}

    def date_sample(
        self, rule: MappingRule, device: str, value: Any, received_us: int, message: Hashable
    ) -> int | None:
        """Return the time of a message's only sample, or None for the time of receipt."""
        history = self._histories.get(device)
        if (
            type(value) is int and device not in self.evidence
        ):  # The usual numbers get the receipt, and tell nothing new.
            if history is None:
                if _is_never_live(value, received_us):
                    return None
            elif history[-1].zone and (
                abs(value * 1_000_000 - received_us) <= LIVE_TOLERANCE_US
                or abs(value * 1000 - received_us) <= LIVE_TOLERANCE_US
            ):
                return None

        verdict = find_verdict(history, received_us) if history else None
        if verdict is not None and verdict.zone is None:
            self._report_wrong(rule, device, value)
            return None

        if type(value) is not str or (time_us := parse_time_with_offset(value)) is None:
            return self._date_by_verdict(rule, device, value, received_us, message, verdict)
        if time_us >= received_us - LIVE_TOLERANCE_US:
            if self.evidence:
                self._clear_evidence(device, received_us)
            return time_us if time_us <= received_us + AHEAD_MAX_US else None
        if received_us - time_us > AGE_MAX_US and time_us < find_earliest_us(received_us):
            return None
        self._note_backdated(device, time_us, received_us, message, may_lag=True)
        return time_us

    def _date_by_verdict(
        self,
        rule: MappingRule,
        device: str,
        value: Any,
        received_us: int,
        message: Hashable,
        verdict: TimeVerdict | None,
    ) -> int | None:
        """Return the time of a number or a bare time, if it is late and its sender is known to be right."""
        zone = verdict.zone if verdict is not None and verdict.zone else rule.timezone
        time_us = parse_time_us(value, zone, received_us)
        if time_us is None:
            return None

        is_text = type(value) is str
        if abs(time_us - received_us) <= LIVE_TOLERANCE_US:
            if verdict is None:
                self._note_match(device, _prefer_local(rule, value, time_us) if is_text else zone, time_us, received_us)
            elif self.evidence:
                self._clear_evidence(device, received_us)
            return None  # Whole seconds would merge the rows of a fast sensor.

        if is_text and (other_zone := _find_other_live_zone(rule, value, zone, received_us)):
            self._note_match(device, other_zone, time_us, received_us)
            return time_us if verdict is not None and time_us < received_us else None
        if verdict is None or not find_earliest_us(received_us) <= time_us < received_us:
            return None
        self._note_backdated(device, time_us, received_us, message, may_lag=is_text and is_bare_time(value))
        return time_us

    def date_messages(
        self,
        rule: MappingRule,
        devices: Sequence[str],
        values: list[Any],
        received_us: Sequence[int],
        messages: Sequence[Hashable],
    ) -> dict[int, int]:
        """Like `date_sample()` for many messages. Return the times by index. The device "" skips a message."""
        histories = self._histories
        if not histories and {*map(type, values)} <= {int, float} and _is_never_live(max(values), min(received_us)):
            return {}

        by_zone = _read_in_each_zone(rule, values, received_us)
        if any(self.is_settled(devices, zone, column, received_us) for zone, column in by_zone.items()):
            return {}
        if not by_zone and {*map(type, values)} == {str}:
            return self._date_texts(rule, devices, values, received_us, messages)

        usual_us = by_zone.get(rule.timezone)
        local_us = by_zone.get(rule.project_zone, usual_us)
        times_us = {}
        for index, device in enumerate(devices):
            at_us = received_us[index]
            if usual_us and local_us and device not in histories:
                is_off = abs(usual_us[index] - at_us) > LIVE_TOLERANCE_US
                if is_off and abs(local_us[index] - at_us) > LIVE_TOLERANCE_US:
                    continue  # It gets the receipt, and tells nothing.
            if device and (time_us := self.date_sample(rule, device, values[index], at_us, messages[index])):
                times_us[index] = time_us
        return times_us

    def is_settled(
        self, devices: Sequence[str], zone: str, times_us: Sequence[int], received_us: Sequence[int]
    ) -> bool:
        """Return True if all messages are live, and only confirm that their devices are right in `zone`."""
        if max(map(abs, map(operator.sub, times_us, received_us, strict=True))) > LIVE_TOLERANCE_US:
            return False
        first_us = min(received_us)
        for device in {*devices}:
            history = self._histories.get(device)
            if not history or history[-1].zone != zone or history[-1].since_us > first_us or device in self.evidence:
                return False
        return True

    def _date_texts(
        self,
        rule: MappingRule,
        devices: Sequence[str],
        texts: list[str],
        received_us: Sequence[int],
        messages: Sequence[Hashable],
    ) -> dict[int, int]:
        """Like `date_messages()`. Recent texts from a device without a verdict count, and need no call of their own."""
        times_us = {}
        evidence = self.evidence
        for index, time_us in enumerate(map(parse_time_with_offset, texts)):
            device = devices[index]
            at_us = received_us[index]
            if not device:
                continue
            if time_us is not None and device not in self._histories:
                lag_us = at_us - time_us
                if -AHEAD_MAX_US <= lag_us <= LIVE_TOLERANCE_US and device not in evidence:
                    times_us[index] = time_us
                    continue
                if LIVE_TOLERANCE_US < lag_us <= AGE_MAX_US:
                    self._note_backdated(device, time_us, at_us, messages[index], may_lag=True)
                    times_us[index] = time_us
                    continue
            if dated_us := self.date_sample(rule, device, texts[index], at_us, messages[index]):
                times_us[index] = dated_us
        return times_us

    def date_samples(
        self, rule: MappingRule, devices: Sequence[str], values: list[Any], received_us: int, message: Hashable
    ) -> dict[int, int]:
        """Like `date_messages()`, for the several samples of one message. Each device's newest is its evidence."""
        allowance = survey_times(values, received_us)
        earliest_us = find_earliest_us(received_us)
        verdicts = {device: find_verdict(self._histories.get(device, ()), received_us) for device in {*devices}}
        times_us = {}
        newest: dict[str, tuple[int, Any, bool]] = {}
        for index, (device, value) in enumerate(zip(devices, values, strict=True)):
            if not device or value is None:
                continue
            verdict = verdicts[device]
            if verdict is not None and verdict.zone is None:
                self._report_wrong(rule, device, value)
                continue

            time_us = read_own_time(value, received_us, allowance)
            counts_alone = time_us is not None
            if time_us is None:
                time_us = parse_time_us(value, (verdict and verdict.zone) or rule.timezone, received_us)
                if time_us is None or time_us < earliest_us:
                    continue
            if counts_alone or (verdict is not None and time_us <= received_us + AHEAD_MAX_US):
                times_us[index] = time_us
            if device not in newest or time_us > newest[device][0]:
                newest[device] = time_us, value, counts_alone

        for device, (time_us, value, counts_alone) in newest.items():
            if counts_alone and time_us < received_us - LIVE_TOLERANCE_US:
                self._note_backdated(device, time_us, received_us, message, may_lag=True)
            elif time_us > received_us + LIVE_TOLERANCE_US and counts_alone:
                self._clear_evidence(device, received_us)
            else:
                self.date_sample(rule, device, value, received_us, message)
        return times_us

    def choose_zone(
        self, rule: MappingRule, topic: str, devices: Sequence[str], value: Any, utc_us: int, received_us: int
    ) -> str:
        """Return the zone of a message's named times. `value` is the one that decides, and `utc_us` in UTC."""
        if not is_bare_time(convert_formatted_time(value, rule.time_format) if rule.time_format else value):
            return "UTC"

        live_zone = None
        if abs(utc_us - received_us) <= LIVE_TOLERANCE_US:
            live_zone = "UTC"
        elif is_local(value, utc_us, received_us, rule):
            live_zone = rule.project_zone

        known_zone = None
        for device in devices:
            history = self._histories.get(device)
            verdict = find_verdict(history, received_us) if history else None
            zone = None if verdict is None else verdict.zone
            known_zone = known_zone or zone
            if live_zone is None or live_zone == zone:
                if zone and self.evidence:
                    self._clear_evidence(device, received_us)
            elif live_zone != "UTC" or not _is_same_in_project_zone(rule, value, utc_us):
                self._note_match(device, live_zone, utc_us, received_us)

        if known_zone is None and live_zone == rule.project_zone:
            self._problems[TimeFault.LOCAL] = TimeProblem(TimeFault.LOCAL, rule, topic, str(value))
        return known_zone or live_zone or "UTC"

    def _note_match(self, device: str, zone: str, time_us: int, received_us: int) -> None:
        if not self._is_news(device, received_us):
            return
        match = self.evidence.get(device)
        if type(match) is not _Match or match.zone != zone:
            if match is None and len(self.evidence) >= DEVICES_MAX:
                self.evidence.clear()
            self.evidence[device] = _Match(received_us, received_us, time_us, zone)
            return

        match.last_received_us = received_us
        # A backlog passes through the receipt of another zone, but does not stay there.
        wait_us = _CHANGE_AFTER_US if device in self._histories else _RIGHT_AFTER_US
        if received_us - match.first_received_us >= wait_us and time_us > match.first_time_us:
            self._pronounce(device, zone, received_us)

    def _note_backdated(self, device: str, time_us: int, received_us: int, message: Hashable, *, may_lag: bool) -> None:
        """With `may_lag`, a recent time that advances is never wrong, because daily meters report so."""
        doubt = self.evidence.get(device)
        if not (self._is_news(device, received_us) if doubt is None else received_us >= doubt.last_received_us):
            return
        lag_us = received_us - time_us
        if (
            type(doubt) is not _Doubt
            or (may_lag and time_us > doubt.last_time_us and lag_us <= AGE_MAX_US)
            or lag_us < doubt.worst_lag_us - LIVE_TOLERANCE_US  # It catches up.
            or time_us < doubt.first_time_us - LIVE_TOLERANCE_US  # This backlog begins with its newest message.
        ):
            if doubt is None and len(self.evidence) >= DEVICES_MAX:
                self.evidence.clear()
            witnesses = (hash(message),)
            self.evidence[device] = _Doubt(received_us, received_us, time_us, time_us, lag_us, received_us, witnesses)
            return

        doubt.last_received_us = received_us
        doubt.last_time_us = time_us
        doubt.worst_lag_us = max(doubt.worst_lag_us, lag_us)
        is_witness = len(doubt.witnesses) < _WRONG_MESSAGES and received_us - doubt.witnessed_us >= _WITNESS_DISTANCE_US
        if is_witness and hash(message) not in doubt.witnesses:
            doubt.witnesses += (hash(message),)
            doubt.witnessed_us = received_us
        if len(doubt.witnesses) == _WRONG_MESSAGES and received_us - doubt.first_received_us >= _CHANGE_AFTER_US:
            self._pronounce(device, None, received_us)

    def _is_news(self, device: str, received_us: int) -> bool:
        """Return False for a message from before the device's last evidence or verdict."""
        if (evidence := self.evidence.get(device)) is not None:
            return received_us >= evidence.last_received_us
        history = self._histories.get(device)
        return not history or received_us >= history[-1].since_us

    def _clear_evidence(self, device: str, received_us: int) -> None:
        if device in self.evidence and self._is_news(device, received_us):
            del self.evidence[device]

    def _pronounce(self, device: str, zone: str | None, received_us: int) -> None:
        evidence = self.evidence.pop(device)
        if not self._verdicts.is_forgotten(device, evidence.first_received_us):
            # Messages with this very receipt may have been dated already.
            self._verdicts.adopt([TimeVerdict(received_us + 1, self._mapping, self._field, device, zone)])

    def _report_wrong(self, rule: MappingRule, device: str, value: object) -> None:
        if TimeFault.WRONG not in self._problems:
            field = self._field.removeprefix(OUTER_PREFIX)
            self._problems[TimeFault.WRONG] = TimeProblem(TimeFault.WRONG, rule, "", str(value), device, field)


def _is_never_live(number: float, received_us: int) -> bool:
    """Return True for a number that is before the receipt in any unit, as most uptimes and durations are."""
    return number < (received_us - LIVE_TOLERANCE_US) // 1_000_000


def _read_in_each_zone(rule: MappingRule, values: list[Any], received_us: Sequence[int]) -> dict[str, list[int]]:
    """Return a column of numbers or of bare times as it reads in each possible zone, with 0 for an invalid time.

    Return nothing for any other column, and on a day when the clocks change.
    """
    zones = {rule.timezone, rule.project_zone or rule.timezone}
    types = {*map(type, values)}
    if types <= {int, float}:
        parsed = parse_times_us(values, "UTC", received_us)
        for index in parsed.invalid_indexes:
            parsed.times_us[index] = 0
        return dict.fromkeys(zones, parsed.times_us)
    if types != {str} or not is_bare_time(values[0]) or not all(map(is_bare_time, texts := {*values})):
        return {}

    columns: dict[str, list[int]] = {}
    for zone in zones:
        times_us = {text: time for text in texts if type(time := parse_time(text, zone) or 0) is int}
        if len(times_us) < len(texts):
            return {}
        columns[zone] = [times_us[text] for text in values]
    return columns


def _is_same_in_project_zone(rule: MappingRule, value: Any, utc_us: int) -> bool:
    """In London's winter, a time that matches in UTC may as well be local."""
    text = convert_formatted_time(value, rule.time_format) if rule.time_format else value
    return parse_time_us(text, rule.project_zone, utc_us) == utc_us


def _prefer_local(rule: MappingRule, text: str, time_us: int) -> str:
    """Return the zone of a live text. If it is local after all, UTC would date its summer's rows an hour ahead."""
    return rule.project_zone if rule.project_zone and _is_same_in_project_zone(rule, text, time_us) else rule.timezone


def _find_other_live_zone(rule: MappingRule, text: str, zone: str, received_us: int) -> str | None:
    for other_zone in (rule.timezone, rule.project_zone):
        if other_zone and other_zone != zone:
            time_us = parse_time_us(text, other_zone, received_us)
            if time_us is not None and abs(time_us - received_us) <= LIVE_TOLERANCE_US:
                return other_zone
    return None
