"""Notice an agent that has stopped connecting although its broker would accept it, so that it can be restarted.

After FIRST_WAIT_S without a connection, a probe that shares no state with the uplink logs in at the brokers (see
`broker_probe.py`). If that works, the uplink gets time for its own next attempt, and the probe runs again. Only then is
the agent stuck. So an outage, a server that is down and a refused certificate cause no restart.

Each restart doubles the wait, until the agent has stayed connected for RECOVERED_S. Once RESTARTS_PER_AGENT restarts
have not helped, each further one asks the launcher for the next older agent, if the device has downloaded any.

Limits: the wait is at most WAIT_MAX_S, and never less than two send intervals. After a failed probe, the next one
follows after as long again as the outage has lasted, within that limit. The count of restarts ends with a reboot.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from pathlib import Path

from edge_agent.install import launch
from edgewater.system.attempt_counter import AttemptCounter
from edgewater.text.plurals import count_of
from edgewater.text.units import format_duration

FIRST_WAIT_S = 900.0
WAIT_MAX_S = 6 * 3600.0
GRACE_S = 120.0
"""The uplink's longest backoff and its timeouts, without the send interval."""
RECOVERED_S = 3600.0
RESTARTS_PER_AGENT = 2
_RESTARTS_FILE = "stuck-restarts"

log = logging.getLogger("edgewater.agent")


class ConnectionWatchdog:
    """Watches one run of the agent, from its main thread.

    `probe` returns True if a new process could connect. It may block, and runs in a thread of its own.
    """

    def __init__(self, run_dir: Path, probe: Callable[[], bool], send_interval_s: float, now_s: float) -> None:
        self._run_dir = run_dir
        self._probe = probe
        self._send_interval_s = send_interval_s
        self._restarts = AttemptCounter(run_dir / _RESTARTS_FILE, first_wait_s=FIRST_WAIT_S, wait_max_s=WAIT_MAX_S)

        self._is_connected = False
        self._changed_at_s = now_s
        self._probe_at_s = now_s + self._wait_s
        self._probe_results: list[bool] | None = None
        """Receives the result of the probe that is running."""
        self._has_probe_passed = False
        self.is_stuck = False

    @property
    def _wait_s(self) -> float:
        return max(self._restarts.wait_s, 2 * self._send_interval_s)

    @property
    def problem(self) -> str:
        """A sentence for the health report, until the agent has recovered."""
        restarts = self._restarts.count
        if not restarts:
            return ""
        return f"the agent had stopped connecting, and was restarted {count_of(restarts, 'time')}; see its log"

    def poll(self, is_connected: bool, now_s: float) -> None:
        """Advance to `now_s`, and set `is_stuck` if the agent must exit."""
        if is_connected != self._is_connected:
            self._is_connected = is_connected
            self._changed_at_s = now_s
            self._probe_at_s = now_s + self._wait_s
            self._probe_results = None
            self._has_probe_passed = False

        if is_connected:
            if self._restarts.count and now_s - self._changed_at_s >= RECOVERED_S:
                self._restarts.save(0)
        elif self._probe_results:
            self._judge_probe(self._probe_results[0], now_s)
        elif self._probe_results is None and now_s >= self._probe_at_s and not self.is_stuck:
            self._start_probe()

    def _start_probe(self) -> None:
        results: list[bool] = []
        self._probe_results = results
        try:
            threading.Thread(target=lambda: results.append(self._probe()), name="probe", daemon=True).start()
        except RuntimeError:
            results.append(True)  # The uplink needs a new thread too, and a restart frees those that have leaked.

    def _judge_probe(self, has_passed: bool, now_s: float) -> None:
        outage_s = now_s - self._changed_at_s
        if not has_passed:
            self._probe_at_s = now_s + min(outage_s, WAIT_MAX_S)
        elif not self._has_probe_passed:
            self._probe_at_s = now_s + GRACE_S + self._send_interval_s
        else:
            log.error("not connected for %s, although a new connection works; restarting", format_duration(outage_s))
            self.is_stuck = True
        self._has_probe_passed = has_passed
        self._probe_results = None

    def record_restart(self, now_s: float) -> None:
        """Count the restart. Call this after the agent has stopped, which frees the files that it had open."""
        self._restarts.save(self._restarts.count + 1)
        try:
            launch.request_fallback(self._run_dir, max(0, self._restarts.count - RESTARTS_PER_AGENT), now_s)
        except OSError as error:
            log.warning("the launcher cannot be told of the restart: %s", error)
