"""Report the agent's readiness, status and liveness to systemd, as described in sd_notify(3).

Each message is one datagram, and no reply is awaited. Nothing is sent unless NOTIFY_SOCKET is set.

Limits: at most one status of 500 characters per STATUS_INTERVAL_S, and four pings per watchdog interval.
"""

from __future__ import annotations

import logging
import os
import socket
from collections.abc import MutableMapping

STATUS_INTERVAL_S = 5.0
_STATUS_CHARACTERS_MAX = 500
_PINGS_PER_WATCHDOG_INTERVAL = 4

log = logging.getLogger("edgewater.agent")


class SystemdNotifier:
    def __init__(self, environment: MutableMapping[str, str] | None = None) -> None:
        """Remove systemd's variables from the environment, so that no child process can report for the agent."""
        environment = os.environ if environment is None else environment
        self._address = environment.pop("NOTIFY_SOCKET", "")
        watched = environment.pop("WATCHDOG_PID", "") in ("", str(os.getpid()))
        usec = environment.pop("WATCHDOG_USEC", "")
        self._interval_s = 0.0
        if watched and usec.isdecimal():
            self._interval_s = int(usec) / 1e6 / _PINGS_PER_WATCHDOG_INTERVAL

        self._socket: socket.socket | None = None
        if self._address:
            self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC)
            self._socket.setblocking(False)

        self._ready = self._failing = False
        self._alive_at_s = self._status_at_s = float("-inf")
        self._status = ""

    @property
    def has_watchdog(self) -> bool:
        """Whether systemd watches the agent, and so is set up to restart it."""
        return self._interval_s > 0

    def _send(self, text: str) -> None:
        if self._socket is None:
            return

        # A leading @ stands for the abstract namespace, whose addresses start with a NUL byte.
        address = "\0" + self._address[1:] if self._address.startswith("@") else self._address
        try:
            self._socket.sendto(text.encode(), address)
        except BlockingIOError:
            return
        except OSError as error:
            if not self._failing:
                log.warning("cannot notify systemd at %s of %s: %s", self._address, text[:100], error.strerror)
            self._failing = True
        else:
            self._failing = False

    def notify_ready(self) -> None:
        """Report that startup is complete. Only the first call sends a message."""
        if not self._ready:
            self._ready = True
            self._send("READY=1")

    def ping_watchdog(self, now_s: float) -> None:
        """Ping the watchdog. Call this only after progress was made, so that systemd restarts an agent that hangs."""
        if self._interval_s and now_s >= self._alive_at_s + self._interval_s:
            self._alive_at_s = now_s
            self._send("WATCHDOG=1")

    def notify_status(self, text: str, now_s: float) -> None:
        """Update the line that `systemctl status` shows, if it has changed."""
        if text != self._status and now_s >= self._status_at_s + STATUS_INTERVAL_S:
            self._status = text
            self._status_at_s = now_s
            self._send("STATUS=" + text.replace("\n", " ")[:_STATUS_CHARACTERS_MAX])

    def notify_stopping(self) -> None:
        self._send("STOPPING=1")

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
