"""Apply operations to the real service and to the oracle, and compare them after each pass."""

import re
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from lake.commits import Commits

from . import operations as op
from .deliveries import DeliveryChecker
from .network import Message, Network
from .operations import CHILDREN, DEVICES, GATEWAYS, RECEIVER_OF, WITNESS, Behavior
from .oracle import Alarm, Oracle, Period, Reading
from .row_rules import Row
from .world import World, open_lake, to_seconds

_DEVICE = re.compile("|".join((*DEVICES, *CHILDREN, *GATEWAYS)))
_ALARM = re.compile(rf"(\w+)/({_DEVICE.pattern})")
UNSPECIFIED = "stopped where the manual allows two results"
_CANNOT_TELL = "Edgewater cannot tell "
_CANNOT_TELL_AFTER_S = 300
_NO_READING = ": no reading"
_SILENT_MIN_S = 30
_LONGEST_RETRY_DELAY_S = 300
_LAST_PASSES_MAX = 12


class _DifferentAlarmsError(AssertionError):
    """The service and the oracle disagree about the alarms that the message names."""


def run_scenario(operations: Iterable[op.Operation]) -> Counter[str]:
    """Return how often each kind of event occurred. Raise AssertionError, with the history, if the service is wrong."""
    with open_lake() as (folder, lake):
        model = Model(folder, lake)
        try:
            for operation in operations:
                model.apply(operation)
            model.finish()
        except Exception as error:
            alarms = _ALARM.findall(str(error)) if isinstance(error, _DifferentAlarmsError) else ()
            if alarms and all(model.oracle.is_unspecified(*alarm) for alarm in alarms):
                return Counter([UNSPECIFIED])
            error.add_note(_format_history(model.history, str(error)))
            raise
        return model.counts + model.oracle.counts + model.deliveries.counts


def _format_history(history: list[str], failure: str) -> str:
    """Return the lines of the history, without those that concern only other devices than the failure does."""
    devices = {*_DEVICE.findall(failure)} or {*DEVICES, *CHILDREN, *GATEWAYS}
    lines = (line for line in history if not (named := _DEVICE.findall(line)) or devices.intersection(named))
    return "\n".join((f"The history of {', '.join(sorted(devices))}, by true seconds:", *lines))


class _Expected(NamedTuple):
    """An event of the oracle, with the alarm's period and its rule's addresses at that time."""

    alarm: Alarm
    name: str
    period: Period
    addresses: set[str]

    def __str__(self) -> str:
        alarm = self.alarm
        return f"#{alarm.number or 'new'} {alarm.rule.name}/{alarm.device} {self.name} {tuple(self.period)}"


class Model:
    def __init__(self, folder: Path, lake: Commits) -> None:
        self.oracle = Oracle()
        self.deliveries = DeliveryChecker()
        self.counts = Counter[str]()
        self.history: list[str] = []
        self._tries: list[tuple[str, list[Message], Behavior]] = []
        self._network = Network(lambda *attempt: self._tries.append(attempt))
        self._world = World(folder, lake, self._network)
        self._now_s = 0
        self._addresses: dict[str, tuple[str, ...]] = {}
        self._unheard: list[_Expected] = []
        """The oracle's events that the witness has yet to get."""
        self._witnessed: dict[tuple[int, str], Message] = {}
        self._first_failure_s: dict[str, int] = {}
        self._shown_since_s: dict[str, int] = {}

    def _log(self, text: str) -> None:
        self.history.append(f"{self._now_s:6}  {text}")

    def apply(self, operation: op.Operation) -> None:
        world, oracle = self._world, self.oracle
        if not isinstance(operation, op.Wait):
            self._log(repr(operation))
        match operation:
            case op.Wait(seconds):
                self._now_s += seconds
                world.wait(seconds)
            case op.Send():
                self._send(operation)
            case op.SetRule(rule):
                oracle.rules[rule.name] = rule
            case op.RemoveRule(name):
                del oracle.rules[name]
            case op.SetAddresses(receiver, addresses):
                self._addresses[receiver] = addresses
            case op.Register(device, key, value):
                oracle.registry[device][key] = value
                world.register(device, key, value)
            case op.SetSendInterval(device, seconds):
                oracle.send_intervals_s[device] = world.send_intervals_s[device] = seconds
            case op.Close(choice):
                alarms = [alarm for alarm in oracle.list_open() if alarm.rule.kind not in op.ROW_KINDS]
                if alarms := [alarm for alarm in alarms if alarm.number and alarm not in oracle.closing]:
                    oracle.closing.append(alarm := alarms[choice % len(alarms)])
                    self._log(f"    closes #{alarm.number}")
                    world.close_alarm(alarm.number)
            case op.StepClock(seconds):
                self.counts["step forward" if seconds > 0 else "step back"] += 1
                world.step_clock(seconds)
            case op.Behave(address, behavior):
                self._network.set_behavior(address, behavior)
                self._record_tries()
            case op.Stop(is_killed):
                self._stop(is_killed=is_killed)
            case op.Run(killed):
                self._run(killed)

    def _send(self, reading: op.Send) -> None:
        self._world.send(reading)
        self.oracle.rows[reading.device].append(
            Row(self._now_s - reading.age_s, self._now_s, reading.value, reading.is_imported)
        )
        if reading.is_imported:
            self.counts["imported"] += 1
        else:
            self.counts.update(late=reading.age_s > 0, early=reading.age_s < 0)
            time_s = self._now_s if reading.age_s < -60 else self._now_s - reading.age_s
            self.oracle.readings[reading.device].append(Reading(time_s, self._now_s, reading.value))

    def _stop(self, *, is_killed: bool) -> None:
        self.counts["killed" if is_killed else "stopped"] += 1
        if self._world.service is not None and not is_killed:
            self.deliveries.note_commit()
        self._world.stop(is_killed=is_killed)
        self._note_stop()

    def _note_stop(self) -> None:
        self.deliveries.note_stop()
        # A new service cannot know when an edit was made, except that it was after the last stored pass.
        self.oracle.previous_s = to_seconds(self._world.stored_at)
        # A new service knows only the failures of the messages that still wait, which may have begun later.
        self._shown_since_s.clear()

    def _run(self, killed: str) -> None:
        self._world.write_settings(self.oracle.rules.values(), self._addresses)
        killed = self._world.run(killed)
        self.deliveries.set_addresses(self._addresses)
        if killed != "before its commit":
            self.deliveries.note_commit()
            self.oracle.evaluate(self._now_s)
            for event in self.oracle.events:
                self._unheard.append(
                    _Expected(*event, event.alarm.period, self.deliveries.list_addresses(event.alarm.rule.to))
                )
                self._log(f"    expected: {self._unheard[-1]}")
            self.oracle.events.clear()
        if killed:
            self._log(f"    killed {killed}")
            self.counts[f"killed {killed}"] += 1
            self._note_stop()
            return
        self._record_tries()
        if self._unheard:
            raise _DifferentAlarmsError(f"these events are missing: {', '.join(map(str, self._unheard))}")
        problems = self._world.service.get_status_fields()["waiting_for"]
        if problems:
            self._log(f"    status: {problems}")
        self.deliveries.check_progress(problems)
        self._check_failures_are_told(problems)

    def _check_failures_are_told(self, problems: str) -> None:
        shown = [name for name in self._addresses if f"[to.{name}]" in problems]
        self._shown_since_s = {name: self._shown_since_s.get(name, self._now_s) for name in shown}
        events = {message.rule: message.event for message in self._witnessed.values()}
        for name, since_s in self._shown_since_s.items():
            if self._now_s - since_s > _CANNOT_TELL_AFTER_S and any(
                name in rule.to for rule in self.oracle.rules.values()
            ):
                assert events.get(_CANNOT_TELL + name) == "raised", f"nobody is told that {name} fails"

    def _compare_failure_alarm(self, message: Message) -> None:
        name = message.rule.removeprefix(_CANNOT_TELL)
        if message.event == "raised":
            self.counts["others told of a failure"] += 1
            failed_s = self._first_failure_s.get(name, self._now_s)
            assert self._now_s - failed_s >= _CANNOT_TELL_AFTER_S, f"{message}, but it has not failed for that long"
        self.deliveries.expect(message, (), {*RECEIVER_OF})  # Any address may be told, and none has to be.

    def _compare_probe_alarm(self, message: Message) -> None:
        """Check that a gap in the numbers preceded it. test_dead_probes.py checks when such an alarm must come."""
        has_stepped = self.counts["step forward"] + self.counts["step back"]
        if message.event == "raised" and message.device in (*DEVICES, *CHILDREN) and not has_stepped:
            since_s = to_seconds(message.since)
            numbers = [one for one in self.oracle.readings[message.device] if not isinstance(one.value, str)]
            delays_s = {one.received_s - since_s for one in numbers}
            assert 0 in delays_s, f"{message} does not begin with a reading"
            assert self._now_s - since_s > _SILENT_MIN_S, f"{message} is early"
            assert not any(0 < delay_s <= _SILENT_MIN_S for delay_s in delays_s), f"{message}, but readings came"
        self.deliveries.expect(message, (), {*RECEIVER_OF})

    def _record_tries(self) -> None:
        tries, self._tries = sorted(self._tries, key=lambda attempt: attempt[0] != WITNESS), []
        for address, messages, behavior in tries:
            for message in messages:
                self._log(f"    {address} {behavior}: {message}")
            if behavior != "works":
                self._first_failure_s.setdefault(RECEIVER_OF[address], self._now_s)
        for address, messages, behavior in tries:
            for message in messages:
                if address == WITNESS and (message.number, message.event) not in self._witnessed:
                    self._witnessed[message.number, message.event] = message
                    self._compare(message)
                self.deliveries.record(address, message, behavior)

    def _compare(self, message: Message) -> None:
        """Check that the oracle has the event that the witness has got."""
        if message.rule.startswith(_CANNOT_TELL):
            self._compare_failure_alarm(message)
            return
        if message.rule.endswith(_NO_READING):
            self._compare_probe_alarm(message)
            return
        is_new = sum(number == message.number for number, _ in self._witnessed) == 1
        for event in self._unheard:
            alarm = event.alarm
            is_same_alarm = alarm.number == (0 if is_new else message.number)
            if is_same_alarm and (alarm.rule.name, alarm.device, event.name) == (
                message.rule,
                message.device,
                message.event,
            ):
                break
        else:
            raise _DifferentAlarmsError(f"the oracle does not have {message}")
        self._unheard.remove(event)
        alarm.number = message.number
        self.deliveries.expect(message, alarm.rule.to, event.addresses)
        if is_new and alarm.rule.kind == "limit" and not self.counts["step forward"] + self.counts["step back"]:
            period = to_seconds(message.since), to_seconds(message.until) if message.until else None
            if period != event.period:
                raise _DifferentAlarmsError(f"{message} has the period {period} instead of {event.period}")

    def finish(self) -> None:
        """Remove all rules and repair all addresses. Then every alarm must end, and every message must arrive."""
        self._log("All rules are removed, and all addresses work again.")
        self.oracle.rules.clear()
        self._network.repair()
        self._record_tries()
        for _ in range(_LAST_PASSES_MAX):
            self.apply(op.Wait(_LONGEST_RETRY_DELAY_S + 10))
            self.apply(op.Run())
            status = self._world.service.get_status_fields()
            if not (status["messages_waiting"] or status["alarms_open"] or status["waiting_for"]):
                break
        else:
            raise AssertionError(f"the service does not come to rest: {status}")
        self.deliveries.check_end()
        # An alarm that an edit raised and a late reading retracted in the same pass was never announced.
        sql = "SELECT alarm, state FROM edgewater_alarms WHERE NOT (state = 'taken back' AND told = '')"
        rows = self._world.lake.snapshot().query(sql).dicts()
        stored, told = {row["alarm"]: row["state"] for row in rows}, dict(self._witnessed.keys())
        assert stored == told, f"the table has {stored}, but the witness was told {told}"
