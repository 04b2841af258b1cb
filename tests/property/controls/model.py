"""Run a scenario: let its events happen, tell the oracle what the server can know, and have the relays judged."""

import itertools
import math
import random
from collections import Counter, defaultdict
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

import msgspec

from edgewater.errors import RetryError
from edgewater_server.alarms.controls.tables import ControlRequest

from .judge import RelayJudge
from .oracle import Demands
from .plant import LINKS, Command, Plant, Reading, Transport, to_number
from .scenarios import EXPIRES_S, TICK_S, Actuator, Rule, Scenario, Value
from .server import START, HostClock, Killed, Server, Service

_REQUEST_AGE_S_MAX = 15
_CALM_PASS_TICKS = 5
_BUSY_S = 14
_OLD_REPORT_AGES_S = (300, 250, 200, 150)
"""They shrink as those of a backlog do. A steady age is what a slow clock looks like, and such reports count."""


class _Tap(NamedTuple):
    """A request, and the true time, the judge's `changes` and the number of clock steps when its page was shown."""

    request: ControlRequest
    shown_s: float
    changes: int
    steps: int
    stored_s: float = 0.0


class Model:
    """Each kind of event is a method `_do_KIND()`."""

    def __init__(self, scenario: Scenario, server: Server) -> None:
        self.counts = Counter[str]()
        self.history: list[str] = []
        self._scenario = scenario
        self._server = server
        self._settings = scenario.settings
        self._plant = Plant(scenario.settings, scenario.seed, self._apply)
        self._judges = {item.name: RelayJudge(item, self._plant, self.counts) for item in scenario.settings.actuators}
        self._rng = random.Random(scenario.seed)
        self._clock_offset_s = 0.0
        self._steps = 0
        self._stepped_s = -math.inf
        self._busy_until_s = 0.0

        self._owner: Service | None = None
        self._starts_at_s = 0.0
        self._passed_s = -math.inf
        self._kill_at = ""
        self._stale_owner: Service | None = None
        self._stale_from_s = 0.0

        # What the lake and the settings say, and which forces the service has known.
        self._readings: dict[str, Reading] = {}
        self._retired: set[str] = set()
        self._forces: set[Rule] = set()
        self._backup: tuple[dict[str, Reading], set[str]] | None = None
        self._is_restored = False
        self._reports = defaultdict[str, list[tuple[float, Value]]](list)
        self._old_report_ages_s = itertools.cycle(_OLD_REPORT_AGES_S)
        self._taps: list[_Tap] = []
        self._delayed_taps: list[tuple[float, _Tap]] = []

    def _read_wall_s(self) -> float:
        return START.timestamp() + self._plant.now_s + self._clock_offset_s

    @property
    def _now(self) -> datetime:
        return datetime.fromtimestamp(self._read_wall_s(), UTC)

    def _log(self, text: str) -> None:
        self.history.append(f"{self._plant.now_s:6.0f} {text}")

    def run(self) -> None:
        self._server.before_commit = self._before_commit
        self._server.write_settings(self._settings)
        events = [*reversed(self._scenario.events)]
        for tick in range(self._scenario.ticks):
            self._plant.now_s = now_s = tick * TICK_S
            if self._plant.is_busy:
                self._busy_until_s = max(self._busy_until_s, now_s)
                self._plant.deliver()
            while events and events[-1].tick <= tick:
                event = events.pop()
                self._rng = random.Random(event.seed)
                self._busy_until_s = now_s + _BUSY_S
                if outcome := getattr(self, f"_do_{event.kind.replace(' ', '_')}")():
                    self._log(f"{event.kind}: {outcome}")
                    self.counts[event.kind] += 1
            if now_s <= self._busy_until_s or tick % _CALM_PASS_TICKS == 0:
                self._run_server()

    def _apply(self, command: Command) -> None:
        self._log(f"applied {command}")
        self._judges[command.control].check_applied(command)

    # The server

    def _run_server(self) -> None:
        now_s = self._plant.now_s
        if readings := self._plant.take_readings():
            self._write_readings(readings)
        for due_s, tap in [*self._delayed_taps]:
            if due_s <= now_s:
                self._delayed_taps.remove((due_s, tap))
                self._server.write_request(tap.request)
                self._taps.append(tap._replace(stored_s=now_s))

        if self._owner is None and now_s >= self._starts_at_s:
            clock = HostClock(lambda: self._plant.now_s, self._read_wall_s)
            self._owner = self._server.start(clock, Transport(self._plant, clock, self._before_send))
            self._log("a service starts")
        for judge in self._judges.values():
            if self._owner is None:
                judge.note_restart()
            elif self._plant.devices[judge.oracle.actuator.device].link != "works":
                judge.disturbed_s = now_s
        if self._owner is not None:
            self._run_owner(self._owner)
        if self._stale_owner is not None and self._owner is not None and now_s >= self._stale_from_s:
            self._run_stale_owner(self._stale_owner)

    def _write_readings(self, readings: list[Reading]) -> None:
        self._server.write_readings(readings, self._plant.now_s, self._now)
        for reading in readings:
            self._readings[reading.name] = reading
            for actuator in self._settings.actuators:
                if actuator.confirm == reading.name:
                    self._reports[actuator.name].append((reading.measured_s, self._plant.relays[actuator.name]))

    def _before_commit(self) -> None:
        if self._kill_at == "before a commit":
            raise Killed

    def _before_send(self) -> None:
        if self._kill_at == "before it sends":
            raise Killed

    def _run_owner(self, owner: Service) -> None:
        try:
            owner.run_once()
        except Killed:
            self._log(f"killed {self._kill_at}")
            self.counts[f"killed {self._kill_at}"] += 1
            if self._kill_at == "before it sends":
                self._decide()
            self._lose_owner(self._rng.choice((0, 2, 20)))
            return

        self._decide()
        self._passed_s = self._plant.now_s
        for command in self._plant.started:
            self._log(f"started {command}")
            self._judges[command.control].check_attempt()
        self._plant.started.clear()
        for judge in self._judges.values():
            judge.check_relay()

    def _run_stale_owner(self, service: Service) -> None:
        kill_at, self._kill_at = self._kill_at, ""
        try:
            service.run_once()
        except RetryError:
            self._stale_owner = None
            self.counts["stale owner stands back"] += 1
        self._kill_at = kill_at
        for command in self._plant.started:
            self._log(f"the stale owner started {command}")
        self._plant.started.clear()

    def _lose_owner(self, down_s: float, *, is_crash: bool = True) -> None:
        self._owner = self._stale_owner = None
        self._passed_s = -math.inf
        self._kill_at = ""
        self._starts_at_s = self._plant.now_s + down_s
        self._busy_until_s = self._plant.now_s + min(down_s, 20) + _BUSY_S
        for judge in self._judges.values():
            judge.note_restart()
            if is_crash:
                judge.oracle.note_crash()
            else:
                judge.oracle.note_stop()

    # The oracle

    def _decide(self) -> None:
        """Tell the oracle all that has reached the server, now that a pass has had it."""
        watched = [rule for rule in self._settings.rules if rule.device not in self._retired]
        holding = [
            rule for rule in watched if rule.name in self._readings and self._readings[rule.name].value > rule.limit
        ]
        forces = {rule for rule in holding if rule.action == "force"}
        paused = {rule.control for rule in self._forces - forces if rule not in watched}
        self._forces = forces

        pages = self._server.read_pages()
        for actuator in self._settings.actuators:
            judge = self._judges[actuator.name]
            earlier_page, judge.page = judge.page, pages.get(actuator.name)
            if judge.page is not None and judge.page != earlier_page:
                self._log(f"shown {actuator.name}: {judge.page.wanted} {judge.page.source} {judge.page.state}")

            judge.oracle.actuator = actuator
            demands = self._find_demands(actuator, holding)
            if reports := self._reports.pop(actuator.name, None):
                judge.oracle.note_reports(reports, demands)
            is_paused = self._is_restored or actuator.name in paused
            if is_paused:
                judge.oracle.pause()
            if self._plant.devices[actuator.device].link != "works":
                judge.oracle.note_unknown_run()
            judge.oracle.advance(demands, self._plant.now_s)

            for tap in self._taps:
                if tap.request.control == actuator.name:
                    is_current = earlier_page is not None and earlier_page.revision == tap.request.revision
                    self._judge_tap(tap, judge, is_void=is_paused, is_current=is_current)
            judge.note_decision()
        self._taps.clear()
        self._is_restored = False

    def _find_demands(self, actuator: Actuator, holding: list[Rule]) -> Demands:
        rules = [rule for rule in holding if rule.control == actuator.name]
        if not rules:
            return Demands()
        forces = [rule.value for rule in rules if rule.action == "force"]
        sets = [rule for rule in rules if rule.action == "set"]
        fresh = [rule.value for rule in sets if self._plant.now_s - self._readings[rule.name].measured_s < EXPIRES_S]
        if len(fresh) < len(sets):
            self.counts["lapsed set"] += 1
        return Demands(next(iter(forces), None), next(iter(fresh), None), len(fresh) < len(sets))

    def _judge_tap(self, tap: _Tap, judge: RelayJudge, *, is_void: bool, is_current: bool) -> None:
        text = tap.request.value
        value = None if text == "auto" else float(text) if text[0].isdigit() else text
        # The time in an Off may be that of a wrong clock, so its wait in the lake counts.
        is_old = self._plant.now_s - tap.shown_s > _REQUEST_AGE_S_MAX
        has_waited = self._plant.now_s - tap.stored_s > _REQUEST_AGE_S_MAX
        reasons = {
            "invalid": value is not None and not judge.oracle.actuator.allows(value),
            "void": is_void,
            "too old": is_old and (value != "off" or has_waited),
            "from the future": value != "off" and tap.shown_s > self._plant.now_s + 2,
            "forced": value != "off" and judge.oracle.demands.force is not None,
            "outdated": value != "off" and tap.changes != judge.changes,
        }
        reason = next((reason for reason, applies in reasons.items() if applies), "")
        is_accepted = self._server.is_accepted(tap.request)
        self._log(f"verdict on {tap.request.id}: {is_accepted} {reason}")
        assert is_accepted is not None, f"{tap.request} has no verdict"
        assert not (is_accepted and reason), f"property 4: {tap.request} was accepted, although it is {reason}"

        # The design leaves open which other changes make a new revision, and a step of the clock hides the age.
        is_unchanged = is_current and judge.page is not None and judge.page.revision == tap.request.revision
        is_timely = not is_old and tap.steps == self._steps
        is_known_new = self._plant.now_s - self._passed_s <= _REQUEST_AGE_S_MAX
        if not reason and (is_timely or is_known_new if value == "off" else is_timely and is_unchanged):
            assert is_accepted, f"{tap.request} was refused without a reason"

        if is_accepted:
            judge.note_request(value)
            if self._plant.devices[judge.oracle.actuator.device].link != "works":
                judge.oracle.note_unknown_run()
        elif reason:
            self.counts[f"refused as {reason}"] += 1

    # People

    def _draw_tap(self, text: str = "", ahead_s: float = 0.0) -> _Tap | None:
        judge = self._rng.choice([*self._judges.values()])
        page = self._server.read_pages().get(judge.oracle.actuator.name)
        if page is None:
            return None

        value = "auto" if self._rng.random() < 0.25 else str(Plant.draw_value(judge.oracle.actuator, self._rng))
        request = ControlRequest(
            id=f"tap-{len(self.history)}",
            control=page.control,
            device=page.device,
            value=text or value,
            user="anna",
            revision=page.revision,
            shown_at=self._now + timedelta(seconds=ahead_s),
            made_at=self._now + timedelta(microseconds=len(self.history)),
        )
        return _Tap(request, self._plant.now_s + ahead_s, judge.changes, self._steps)

    def _send_tap(self, tap: _Tap | None, delay_s: float = 0.0) -> str:
        if tap is None:
            return ""
        request = msgspec.structs.replace(tap.request, made_at=tap.request.made_at + timedelta(seconds=delay_s))
        self._delayed_taps.append((self._plant.now_s + delay_s, tap._replace(request=request)))
        return f"{request.id} {request.control} {request.value}, in {delay_s} s"

    def _do_tap(self) -> str:
        return self._send_tap(self._draw_tap())

    def _do_stale_page(self) -> str:
        return self._send_tap(self._draw_tap(), self._rng.choice((5, 12, 17, 40)))

    def _do_double_tap(self) -> str:
        if tap := self._draw_tap():
            second = msgspec.structs.replace(tap.request, id=f"{tap.request.id}-again")
            self._send_tap(tap._replace(request=second), self._rng.choice((0.001, 2, 9)))
        return self._send_tap(tap)

    def _do_bad_value(self) -> str:
        return self._send_tap(self._draw_tap(self._rng.choice(("26", "4.5", "nan", "true", "ON", "1"))))

    def _do_tap_from_the_future(self) -> str:
        return self._send_tap(self._draw_tap(ahead_s=300))

    def _do_close(self) -> str:
        self._server.close_alarms(self._now)
        return "all alarms"

    def _do_local_switch(self) -> str:
        actuator = self._settings.actuators[-1]
        value = Plant.draw_value(actuator, self._rng)
        self._plant.switch(actuator.name, value)
        self._disturb(actuator.device)
        return f"{actuator.name} {value}"

    def _do_edit(self) -> str:
        """Remove or restore a rule, or change a number's default and range."""
        original = self._scenario.settings
        rules, actuators = self._settings.rules, self._settings.actuators
        if actuators[-1].maximum and self._rng.random() < 0.4:
            number = replace(
                actuators[-1], maximum=self._rng.choice((21.0, 25.0)), default=self._rng.choice((16.0, 17.0))
            )
            actuators = *actuators[:-1], number
        else:
            toggled = self._rng.choice([*original.rules, *sorted(self._forces) * 4])
            rules = tuple(rule for rule in original.rules if (rule in rules) != (rule == toggled))
        self._settings = replace(original, rules=rules, actuators=actuators)
        self._server.write_settings(self._settings)
        return f"{[rule.name for rule in rules]} {actuators[-1].maximum} {actuators[-1].default}"

    def _do_retire(self) -> str:
        self._retired ^= {"well"}
        self._server.set_retired("well", self._now, is_retired=bool(self._retired))
        return str(self._retired)

    # Devices

    def _disturb(self, device: str) -> None:
        for judge in self._judges.values():
            if judge.oracle.actuator.device == device:
                judge.disturbed_s = self._plant.now_s

    def _do_condition(self) -> str:
        rule = self._rng.choice(self._scenario.settings.rules)
        device = self._plant.devices[rule.device]
        is_raised = not device.sensors[rule.name] and (rule.action == "set" or self._rng.random() < 0.6)
        device.sensors[rule.name] = 10.0 * is_raised
        device.read_at_s = 0.0
        return f"{rule.name} {is_raised}"

    def _do_link(self) -> str:
        name = self._rng.choice([*self._plant.devices, *(item.device for item in self._settings.actuators)])
        self._plant.devices[name].link = link = self._rng.choice(LINKS)
        self._plant.devices[name].read_at_s = 0.0
        self._disturb(name)
        return f"{name} {link}"

    def _do_repair(self) -> str:
        for device in self._plant.devices.values():
            if device.link != "works":
                device.link, device.read_at_s = "works", 0.0
        self._kill_at = ""
        return "all links"

    def _do_reboot(self) -> str:
        device = self._rng.choice(self._settings.actuators).device
        self._plant.reboot(device)
        self._disturb(device)
        for judge in self._judges.values():
            if judge.oracle.actuator.device == device:
                judge.oracle.note_unknown_run()
        return device

    def _do_false_report(self) -> str:
        """Let an old or imported reading claim the wanted value, or another one."""
        judge = self._judges[self._settings.actuators[-1].name]
        actuator, now_s = judge.oracle.actuator, self._plant.now_s
        if not actuator.confirm or judge.page is None or now_s - self._stepped_s < 400:
            return ""
        value = self._rng.choice((judge.page.wanted, None)) or Plant.draw_value(actuator, self._rng)
        is_imported = self._rng.random() < 0.5
        age_s = 0 if is_imported else next(self._old_report_ages_s)
        reading = Reading(actuator.device, actuator.confirm, to_number(value), now_s - age_s, is_imported)
        self._server.write_readings([reading], now_s, self._now)
        return str(reading)

    # The server's faults

    def _do_stop(self) -> str:
        if self._owner is None:
            return ""
        self._kill_at = ""
        self._owner.close()
        self._lose_owner(down_s := self._rng.choice((0, 3, 30)), is_crash=False)
        return f"for {down_s} s"

    def _do_crash(self) -> str:
        if self._owner is None:
            return ""
        self._kill_at = self._rng.choice(("now", "before a commit", "before it sends"))
        if (kill_at := self._kill_at) == "now":
            self._lose_owner(self._rng.choice((0, 2, 20)))
        return kill_at

    def _do_power_cut(self) -> str:
        if self._owner is None:
            return ""
        self._lose_owner(down_s := self._rng.choice((5, 60)))
        for device in self._plant.devices:
            self._plant.reboot(device)
        return f"for {down_s} s"

    def _do_takeover(self) -> str:
        """Start a second service. The first one has hung or lost its links, and goes on as if it were the owner."""
        if (stale := self._owner) is None:
            return ""
        self._lose_owner(0)
        self._stale_owner = stale
        self._stale_from_s = self._plant.now_s + self._rng.choice((0, 4, 25))
        self._server.cut_off(stale)
        return f"the stale owner goes on at {self._stale_from_s:.0f} s"

    def _do_backup(self) -> str:
        self._server.back_up()
        self._backup = {**self._readings}, {*self._retired}
        return "made"

    def _do_restore(self) -> str:
        if self._backup is None:
            return ""
        self._lose_owner(self._rng.choice((0, 10)))
        self._server.restore()
        readings, retired = self._backup
        self._readings, self._retired = {**readings}, {*retired}
        self._taps.clear()
        self._reports.clear()
        self._is_restored = True
        return "done"

    def _do_clock_step(self) -> str:
        """The timeline counts a step as elapsed time unless a service sees and stores it, so one must be running."""
        if self._owner is None or self._kill_at:
            return ""
        self._run_server()
        self._clock_offset_s += (step_s := self._rng.choice((-5000, -1300, 1700, 7000)))
        self._steps += 1
        self._stepped_s = self._plant.now_s
        self._backup = None
        for device in self._plant.devices.values():
            device.backlog.clear()
        self._run_owner(self._owner)
        return f"{step_s} s"
