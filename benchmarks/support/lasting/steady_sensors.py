"""Simulate sensors that report all the time and cross a threshold in turn, and time their alarms at a webhook.

A worker hurries the first value of a new device, so a sensor has sent normal values for two seconds before it crosses.
"""

import json
import threading
import time
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any, NamedTuple

from edgewater.protocol.columns import Column, dictionary_column, float_column, timestamp_column
from edgewater.protocol.streams import DEVICE

from .load import TICKS_PER_S, Tick

_SENSORS = tuple(f"steady-{number}" for number in range(10))
_READING = "core_temperature"
_RULES = '[[alarms]]\nname = "hot"\nreading = "{}"\nabove = 80\nto = "hook"\n[to.hook]\nhttp = "http://127.0.0.1:{}/"\n'
_CALM_TICKS = 2 * TICKS_PER_S
_TICKS_BETWEEN_CROSSINGS = 7
"""This is no multiple of the worker's interval, so that the crossings meet every phase of it."""
_HOT_TICKS = 5 * TICKS_PER_S
_UNIX_EPOCH = datetime.fromtimestamp(0, UTC)


class _Crossing(NamedTuple):
    device: str
    at_us: int


class _Webhook(HTTPServer):
    """Records the Unix time of the first message about each crossing."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.arrivals_s: dict[_Crossing, float] = {}


class _Handler(BaseHTTPRequestHandler):
    server: _Webhook

    def do_POST(self) -> None:
        message = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        since_us = (datetime.fromisoformat(message["since"]) - _UNIX_EPOCH) // timedelta(microseconds=1)
        self.server.arrivals_s.setdefault(_Crossing(message["device"], since_us), time.time())
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_: Any) -> None:
        """Log nothing."""


class SteadySensors:
    """The sensors and their webhook, which runs until `cleanup` closes. `rules` is the alarm service's file."""

    def __init__(self, cleanup: ExitStack) -> None:
        self._webhook = cleanup.enter_context(_Webhook())
        threading.Thread(target=self._webhook.serve_forever, daemon=True).start()
        cleanup.callback(self._webhook.shutdown)
        self.rules = _RULES.format(_READING, self._webhook.server_port)
        self._crossings: list[_Crossing] = []
        self._hot_until = dict.fromkeys(_SENSORS, 0)

    def read(self, tick: Tick) -> list[Column]:
        """Return the columns of a batch with each sensor's value at this tick."""
        at_us = round(tick.due_s * 1e6)
        if tick.number >= _CALM_TICKS and tick.number % _TICKS_BETWEEN_CROSSINGS == 0:
            sensor = _SENSORS[len(self._crossings) % len(_SENSORS)]
            self._hot_until[sensor] = tick.number + _HOT_TICKS
            self._crossings.append(_Crossing(sensor, at_us))

        return [
            timestamp_column("ts", [at_us] * len(_SENSORS)),
            dictionary_column("name", [0] * len(_SENSORS), (_READING,)),
            float_column("value", [95.0 if tick.number < end else 20.0 for end in self._hot_until.values()]),
            dictionary_column(DEVICE, range(len(_SENSORS)), _SENSORS),
        ]

    def has_all_alarms(self) -> bool:
        """Return True if the webhook has an alarm for each crossing, and no other."""
        return set(self._crossings) == set(self._webhook.arrivals_s)

    def list_delays_s(self) -> dict[float, float]:
        """Return the delay of each alarm that has arrived, by the Unix time of its crossing."""
        arrivals_s = dict(self._webhook.arrivals_s)
        return {crossing.at_us / 1e6: arrived_s - crossing.at_us / 1e6 for crossing, arrived_s in arrivals_s.items()}
