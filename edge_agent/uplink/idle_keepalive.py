"""Keep an idle connection open behind a NAT, firewall or proxy that forgets it, with as few packets as it takes.

At first nothing is sent between the health reports. A connection counts as lost to idleness if it ends during or right
after the longest silence that it has seen, and the very next attempt to connect succeeds. The agent then takes the next
step: TCP probes at ever shorter intervals, and after those MQTT pings, which cost twice as much but also pass a proxy.

A server's reboot can look the same, and networks change. So a step is held for a day of connected time, and then the
previous one is tried for an hour. Each loss doubles the next hold, up to HOLD_MAX_H, and a successful trial resets it.

The step and its remaining hours are kept in a file, so a restart neither loses a connection nor prolongs the hold.

Limits: an idle timeout of 20 s or less is not bridged. During a trial that fails, calls do not reach the device until
it next sends.
"""

from __future__ import annotations

import json
import logging
from pathlib import Path
from typing import NamedTuple

from edgewater.system.files.atomic_files import Sync, open_replacement

INTERVALS_S = (240, 45, 20)
"""These are below the usual timeouts of 300, 60 and 30 s by enough for a late timer or a lost packet."""
JITTER_S = 5.0
"""Two silences that differ by less than this count as equally long."""
HOLD_FIRST_H = 24
HOLD_MAX_H = 32 * 24
HOUR_S = 3600.0

log = logging.getLogger("edgewater.agent")


class KeepaliveStep(NamedTuple):
    """The seconds of silence after which a TCP probe or an MQTT ping is sent. 0 means never."""

    probe_s: int = 0
    ping_s: int = 0

    @property
    def interval_s(self) -> int:
        return self.probe_s or self.ping_s

    def describe(self) -> str:
        if not self.interval_s:
            return "nothing"
        kind = "a TCP probe" if self.probe_s else "an MQTT ping"
        return f"{kind} every {self.interval_s} s"


NO_KEEPALIVE = KeepaliveStep()


class IdleTimer:
    """Measures the silences of one connection. TCP probes do not end a silence."""

    def __init__(self) -> None:
        self._active_at_s: float | None = None
        self._survived_s = 0.0
        self._unconfirmed_s = 0.0
        """The longest silence since the broker was last heard."""
        self.silent_s = 0.0

    def observe(self, now_s: float, *, is_sending: bool, has_received: bool) -> None:
        """Record what has happened since the last call. Call this about once a second."""
        if self._active_at_s is None:
            self._active_at_s = now_s
        self._unconfirmed_s = max(self._unconfirmed_s, now_s - self._active_at_s)

        if has_received:
            self._survived_s = max(self._survived_s, self._unconfirmed_s)
            self._unconfirmed_s = 0.0
        if is_sending or has_received:
            self._active_at_s = now_s
        self.silent_s = now_s - self._active_at_s

    @property
    def suspect_silence_s(self) -> float:
        """The silence that may have ended the connection, or 0 if the connection has survived one as long."""
        return self._unconfirmed_s if self._unconfirmed_s > self._survived_s + JITTER_S else 0.0


class IdleKeepalive:
    """Chooses the step for an agent's connections. Other threads may read `is_replacing_idle_connection`."""

    def __init__(self, state_file: Path | None = None, *, has_proxy: bool = False) -> None:
        # A proxy answers TCP probes itself, so they would keep only the first leg open.
        probes = [] if has_proxy else [KeepaliveStep(probe_s=interval_s) for interval_s in INTERVALS_S]
        pings = [KeepaliveStep(ping_s=interval_s) for interval_s in INTERVALS_S]
        self._steps = [NO_KEEPALIVE, *probes, *pings]
        self._state_file = state_file

        self.step = NO_KEEPALIVE
        self._remaining_h = 0
        self._next_hold_h = HOLD_FIRST_H
        self._is_on_trial = False
        self._load()

        self._proposed_step: KeepaliveStep | None = None
        self._counted_until_s = 0.0
        self._connected_s = 0.0

    @property
    def is_replacing_idle_connection(self) -> bool:
        """Whether idleness explains the last loss, and no attempt to connect has failed since."""
        return self._proposed_step is not None

    def on_disconnected(self, suspect_silence_s: float) -> None:
        """Record that a connection has ended. Pass 0 for a failed attempt, which reveals an outage."""
        later_steps = self._steps[self._steps.index(self.step) + 1 :]
        helpful_steps = (step for step in later_steps if step.interval_s + JITTER_S < suspect_silence_s)
        self._proposed_step = next(helpful_steps, None)

    def on_connected(self, now_s: float) -> None:
        """Take the next step if the previous connection was lost to idleness."""
        self._counted_until_s = now_s
        if self._proposed_step is None:
            return

        self.step = self._proposed_step
        self._proposed_step = None
        self._remaining_h = self._next_hold_h
        self._next_hold_h = min(HOLD_MAX_H, 2 * self._next_hold_h)
        self._is_on_trial = False
        log.info("the network seems to drop idle connections, so the agent now sends %s", self.step.describe())
        self._save()

    def count_connected_time(self, now_s: float) -> None:
        """Try the previous step once the hold is over. Call this often while a connection is open."""
        self._connected_s += now_s - self._counted_until_s
        self._counted_until_s = now_s
        if self._connected_s < HOUR_S:
            return

        self._connected_s = 0.0
        if self._remaining_h > 0:
            self._remaining_h -= 1
            if self._remaining_h == 0:
                self._end_hold()
            self._save()

    def _end_hold(self) -> None:
        if self._is_on_trial:
            self._next_hold_h = HOLD_FIRST_H
        self._is_on_trial = self.step != NO_KEEPALIVE
        if self._is_on_trial:
            self.step = self._steps[self._steps.index(self.step) - 1]
            self._remaining_h = 1
            log.info("trying whether an idle connection stays open if the agent sends %s", self.step.describe())

    def _load(self) -> None:
        if self._state_file is None:
            return
        try:
            state = json.loads(self._state_file.read_bytes())
            step = KeepaliveStep(int(state["probe_s"]), int(state["ping_s"]))
            remaining_h = min(HOLD_MAX_H, max(1, int(state["remaining_h"])))
            next_hold_h = min(HOLD_MAX_H, max(HOLD_FIRST_H, int(state["next_hold_h"])))
            is_on_trial = bool(state["is_on_trial"])
        except FileNotFoundError:
            return
        except (OSError, ValueError, KeyError, TypeError, OverflowError) as error:
            log.warning("cannot read %s (%r); the agent learns its keep-alive again", self._state_file, error)
            return

        # The step is unknown if a proxy has been set since.
        if step in self._steps:
            self.step = step
            self._remaining_h = remaining_h
            self._next_hold_h = next_hold_h
            self._is_on_trial = is_on_trial

    def _save(self) -> None:
        if self._state_file is None:
            return
        state = {
            **self.step._asdict(),
            "remaining_h": self._remaining_h,
            "next_hold_h": self._next_hold_h,
            "is_on_trial": self._is_on_trial,
        }
        try:
            with open_replacement(self._state_file, Sync.FILE) as file:
                file.write(json.dumps(state).encode())
        except OSError as error:
            log.warning("cannot write %s: %s; a restart forgets the keep-alive", self._state_file, error.strerror)
