"""Notice that a function has restarted while an alarm that called it is open. A restart may undo the call.

The gateway names the run, that is the process, to which it sends a call. That is stored with all open start calls of
the target, and compared with the current run. So a restart is also noticed if the server was down when it happened.

The same checks tell when a device is back, for a start call that has not run or that a newer alarm's has replaced.

Limits: a target is checked every CHECK_INTERVAL_S while it has an open alarm, and CHECKS_MAX checks run at once.
"""

import logging
from collections.abc import Callable, Container, Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from edgewater.protocol.names import label_device
from edgewater.status.notices import Notice
from edgewater.system.backoff import Backoff
from edgewater.system.clock import Clock
from edgewater_server.alarms.definition.config import AlarmConfig

from .attempt import CallResult, RunCheck
from .records import build_lost_end_notice, find_refusal, find_rule, get_receiver, may_repeat
from .table import STALE, CallRecord, CallTarget

_log = logging.getLogger("edgewater.alarms")

CHECK_INTERVAL_S = 10.0
CHECKS_MAX = 32
_REPEAT_BACKOFF = Backoff(CHECK_INTERVAL_S, 600.0)
_BACKOFF_RESET_S = 600.0
"""The backoff starts again once a target has needed no repeat for this long after its last delay."""
_FAILED_CHECKS_REPORTED = 3


class Restart(NamedTuple):
    """A restart after which no start call has succeeded. `receivers` have called the target for its open alarms."""

    target: CallTarget
    receivers: set[str]
    will_repeat: bool
    text: str


@dataclass(slots=True)
class _WatchedTarget:
    """`starts` are the start calls of the open alarms, oldest first. They agree on `run` and `restarted`."""

    check_at_s: float
    starts: list[CallRecord] = field(default_factory=list)
    check: RunCheck | None = None
    failed_checks: int = 0
    check_error: str = ""
    has_responded: bool = False
    """True from a successful check until the next `take_due_repeats()`."""
    recent_repeats: int = 0
    repeat_at_s: float = float("-inf")

    @property
    def newest(self) -> CallRecord:
        return self.starts[-1]


class RestartWatch:
    """Watches the targets of open alarms. `on_change` receives each record that must be stored again."""

    def __init__(
        self, clock: Clock, start_check: Callable[[RunCheck], None], on_change: Callable[[CallRecord], None]
    ) -> None:
        self._clock = clock
        self._start_check = start_check
        self._on_change = on_change
        self._targets: dict[CallTarget, _WatchedTarget] = {}

    def load(self, starts: Iterable[CallRecord]) -> None:
        """Replace the start calls with stored ones. Running checks and the backoff continue."""
        for watched in self._targets.values():
            watched.starts = []
        for record in starts:
            self._watch(record.target).starts.append(record)
        self._targets = {target: watched for target, watched in self._targets.items() if watched.starts}

    def _watch(self, target: CallTarget) -> _WatchedTarget:
        return self._targets.setdefault(target, _WatchedTarget(self._clock.monotonic_s() + CHECK_INTERVAL_S))

    def add(self, start: CallRecord) -> None:
        """Add the start call of a new alarm."""
        watched = self._watch(start.target)
        if watched.starts:
            start.run = watched.newest.run
            start.restarted = watched.newest.restarted
        watched.starts.append(start)

    def remove(self, start: CallRecord) -> None:
        """Remove the start call of an alarm that has ended."""
        watched = self._targets[start.target]
        replaced = [item for item in watched.starts[: watched.starts.index(start)] if item.arguments != start.arguments]
        watched.starts.remove(start)
        if not watched.starts:
            del self._targets[start.target]

        for record in replaced:
            record.outdated = True
            self._on_change(record)
        if replaced and watched.newest.outdated:
            # The backoff is for repeats that fail, and must not grow with an alarm that comes and goes.
            watched.check_at_s = watched.repeat_at_s = float("-inf")

    def find_repeatable(self, target: CallTarget, rules: AlarmConfig) -> CallRecord | None:
        """Return the start call of the target's newest open alarm, if the settings ask for repeats of it."""
        watched = self._targets.get(target)
        record = _find_newest_configured(watched, rules) if watched else None
        return record if record is not None and may_repeat(record, rules) and not find_refusal(record) else None

    def list_unmet_targets(self, rules: AlarmConfig) -> set[CallTarget]:
        """Return the targets whose start call is to be repeated even without a restart."""
        records = (self.find_repeatable(target, rules) for target in self._targets)
        return {record.target for record in records if record is not None and _is_unmet(record)}

    def has_open_alarm(self, target: CallTarget) -> bool:
        return target in self._targets

    def note_start_result(self, target: CallTarget, result: CallResult) -> None:
        """Remember the run that got a start call. Only a success makes up for a restart."""
        watched = self._targets.get(target)
        if watched is None:
            return

        if result.outcome == "done":
            watched.check = None  # Its answer may be older than this one.
            self._set_state(watched, result.run, restarted=False)
        elif result.outcome != "refused" and not watched.newest.run:
            self._set_state(watched, result.run, restarted=watched.newest.restarted)

    def dismiss(self, target: CallTarget) -> None:
        """Forget a restart that a person has dealt with, so that the next one is reported again."""
        watched = self._targets[target]
        self._set_state(watched, watched.newest.run, restarted=False)

    def _set_state(self, watched: _WatchedTarget, run: str, *, restarted: bool) -> None:
        for record in watched.starts:
            if (record.run, record.restarted) != (run, restarted):
                record.run = run
                record.restarted = restarted
                self._on_change(record)

    def start_checks(self, rules: AlarmConfig, targets: Container[CallTarget]) -> None:
        """Start the due checks of `targets`, those that have waited longest first."""
        now_s = self._clock.monotonic_s()
        idle = [watched for watched in self._targets.values() if watched.check is None]
        running = len(self._targets) - len(idle)

        for watched in sorted(idle, key=lambda item: item.check_at_s):
            if running >= CHECKS_MAX or watched.check_at_s > now_s:
                break
            record = _find_newest_configured(watched, rules)
            if record is None or record.target not in targets:
                continue

            running += 1
            watched.check_at_s = now_s + CHECK_INTERVAL_S
            watched.check = RunCheck(
                path=f"/runs/{record.device}/{record.function.partition('/')[0]}",
                identity=rules.calls[record.receiver].identity,
                timeout_s=find_rule(record, rules).timeout_s,
            )
            self._start_check(watched.check)

    def collect_checks(self) -> None:
        """Apply the results of the checks that have finished."""
        for (device, function), watched in self._targets.items():
            if watched.check is None or (result := watched.check.result) is None:
                continue

            watched.check = None
            watched.check_error = result.error
            watched.failed_checks = watched.failed_checks + 1 if result.error else 0
            watched.has_responded = not result.error
            if result.error or result.run == watched.newest.run:
                continue

            # No run is stored if an earlier release made the call, or if its response was lost.
            has_restarted = bool(watched.newest.run)
            if has_restarted:
                _log.warning("%s on %s restarted while alarm %d is open", function, device, watched.newest.alarm)
            self._set_state(watched, result.run, restarted=has_restarted)

    def take_due_repeats(self, rules: AlarmConfig) -> list[CallRecord]:
        """Return the start calls to repeat. A call is returned at most once for each response of its device."""
        due = []
        for target, watched in self._targets.items():
            has_responded, watched.has_responded = watched.has_responded, False
            if has_responded and self._clock.monotonic_s() >= watched.repeat_at_s:
                record = self.find_repeatable(target, rules)
                if record is not None and (record.restarted or _is_unmet(record)):
                    due.append(record)
        return due

    def note_repeat(self, target: CallTarget) -> None:
        """Delay the target's next repeat, because the call itself may be what ends the function."""
        watched = self._targets[target]
        now_s = self._clock.monotonic_s()
        if now_s - watched.repeat_at_s > _BACKOFF_RESET_S:
            watched.recent_repeats = 0
        watched.recent_repeats += 1
        watched.repeat_at_s = now_s + _REPEAT_BACKOFF.after_s(watched.recent_repeats)

    def list_restarts(self, rules: AlarmConfig) -> list[Restart]:
        """Return the restarts after which no start call has succeeded."""
        restarts = []
        for target, watched in self._targets.items():
            record = _find_newest_configured(watched, rules)
            if record is None or not record.restarted:
                continue

            will_repeat = may_repeat(record, rules)
            if not will_repeat:
                consequence = "may be undone, and is not repeated"
            elif record.detail == STALE:
                consequence = f"cannot be repeated yet, because {STALE}"
            else:
                consequence = "may be undone until it has been repeated"
            device = label_device(record.device)
            text = f"{device}: {record.function} restarted during {_name_alarm(record)}; its call {consequence}"
            restarts.append(Restart(target, {start.receiver for start in watched.starts}, will_repeat, text))
        return restarts

    def list_notices(self, rules: AlarmConfig) -> list[Notice]:
        """Warn of restarts, of repeats that wait, of checks that keep failing, and of ends that will not be called."""
        orphans = {}
        texts = {restart.target: restart.text for restart in self.list_restarts(rules)}
        for target, watched in self._targets.items():
            record = _find_newest_configured(watched, rules)
            device = label_device(target[0])
            if record is not None and watched.failed_checks >= _FAILED_CHECKS_REPORTED:
                question = f"whether {record.function} has restarted during {_name_alarm(record)}"
                texts.setdefault(target, f"{device}: cannot check {question}: {watched.check_error}")
            elif record is not None and record.detail == STALE and record.is_finished and may_repeat(record, rules):
                call = f"the call of {record.function} for {_name_alarm(record)}"
                texts.setdefault(target, f"{device}: {call} cannot be repeated yet, because {STALE}")

            for start in watched.starts:
                if start.may_have_run and get_receiver(start, rules) is None:
                    orphans[target, start.receiver] = build_lost_end_notice(start)

        return [*orphans.values()] + [
            Notice(level="warning", kind="called function", name="/".join(target)[:100], text=text[:500])
            for target, text in texts.items()
        ]


def _find_newest_configured(watched: _WatchedTarget, rules: AlarmConfig) -> CallRecord | None:
    """Return the newest start call whose receiver still has this target."""
    return next((record for record in reversed(watched.starts) if get_receiver(record, rules)), None)


def _is_unmet(start: CallRecord) -> bool:
    """An unknown outcome counts, since that is what a device gives whose network has only just failed."""
    return start.outdated or start.outcome not in ("done", "failed")


def _name_alarm(record: CallRecord) -> str:
    return f"alarm {record.alarm} ({record.rule})"
