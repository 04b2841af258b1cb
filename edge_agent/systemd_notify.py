"""What the agent tells systemd: that it is ready, how it is, that it still works (sd_notify(3), a datagram a message).

**Delivery**: nothing waits for an answer; without NOTIFY_SOCKET nothing is sent. **Bounds**: one datagram of at most
500 characters of status every STATUS_INTERVAL_S; the sign of life goes out four times in the watchdog's interval.
"""

from __future__ import annotations

import logging
import os
import socket
from collections.abc import MutableMapping

__all__ = ["Notifier"]

STATUS_INTERVAL_S = 5.0
_STATUS_CHARACTERS_MAX = 500

log = logging.getLogger("edgewater.agent")


class Notifier:
    """One process's way to the system that started it."""

    def __init__(self, environment: MutableMapping[str, str] | None = None) -> None:
        """Take the address out of the environment, so that no child speaks for the agent."""
        environment = os.environ if environment is None else environment
        self._address = environment.pop("NOTIFY_SOCKET", "")
        watched = environment.pop("WATCHDOG_PID", "") in ("", str(os.getpid()))
        usec = environment.pop("WATCHDOG_USEC", "")
        self._interval_s = int(usec) / 4e6 if usec.isdecimal() and watched else 0.0
        self._socket: socket.socket | None = None
        if self._address:
            self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC)
            self._socket.setblocking(False)
        self._ready = self._failing = False
        self._alive_at_s = self._status_at_s = float("-inf")
        self._status = ""

    def _send(self, text: str) -> None:
        if self._socket is None:
            return
        address = "\0" + self._address[1:] if self._address.startswith("@") else self._address
        try:
            self._socket.sendto(text.encode(), address)
        except BlockingIOError:
            return
        except OSError as error:
            if not self._failing:
                log.warning("systemd at %s cannot be told %s: %s", self._address, text[:100], error.strerror)
            self._failing = True
        else:
            self._failing = False

    def ready(self) -> None:
        """The agent serves; told once."""
        if not self._ready:
            self._ready = True
            self._send("READY=1")

    def alive(self, now_s: float) -> None:
        """It has got on since the last call. Where that is not so, do not call: the watchdog then starts it anew."""
        if self._interval_s and now_s >= self._alive_at_s + self._interval_s:
            self._alive_at_s = now_s
            self._send("WATCHDOG=1")

    def status(self, text: str, now_s: float) -> None:
        """A line for `systemctl status`, when it has changed."""
        if text != self._status and now_s >= self._status_at_s + STATUS_INTERVAL_S:
            self._status, self._status_at_s = text, now_s
            self._send("STATUS=" + text.replace("\n", " ")[:_STATUS_CHARACTERS_MAX])

    def stopping(self) -> None:
        """It is about to end."""
        self._send("STOPPING=1")

    def close(self) -> None:
        """Close the socket."""
        if self._socket is not None:
            self._socket.close()
