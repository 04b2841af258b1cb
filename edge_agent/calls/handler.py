"""Connect the call dispatcher to the agent's functions and to its MQTT connection.

`on_message()` runs in the network thread, and everything else in the main thread.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Callable
from typing import Any

from edge_agent.functions.http_server import THREADS
from edge_agent.functions.process_handle import FunctionProcess
from edge_agent.functions.supervisor import Supervisor
from edge_agent.settings import AgentSettings, device_of, takes_calls
from edge_agent.uplink.sender import Sender
from edgewater.protocol.call_messages import Call

from .diagnostics import Support
from .dispatcher import Desk, Served

__all__ = ["Answering"]


class Answering:
    """Routes incoming messages to the dispatcher or to `on_topic` functions. If calls are disabled, only the latter."""

    def __init__(
        self, settings: AgentSettings, supervisor: Supervisor, sender: Sender, status: Callable[[], dict[str, Any]]
    ) -> None:
        self._on = takes_calls(settings)
        self._supervisor = supervisor
        self._sender = sender
        self._desk = Desk(device_of(settings), settings.weight, self._publish)
        self._support = Support(settings, status)
        self._of_functions: tuple[str, ...] = ()
        supervisor.replied = self._desk.replied
        supervisor.resubscribe = sender.resubscribe
        if self._on:
            logging.getLogger().addHandler(self._support)

    def want(self, filters: tuple[str, ...]) -> None:
        """Set the topic filters of the `on_topic` functions."""
        self._of_functions = filters
        self.listen()

    def listen(self) -> None:
        """Subscribe to the functions' topic filters, and to the call topics of the functions that are running."""
        filters = self._of_functions + (self._desk.filters(self._served()) if self._on else ())
        if filters != self._sender.line.filters:
            self._sender.want(filters)

    def take(self, topic: str, payload: bytes, retained: bool, filters: tuple[str, ...]) -> None:
        """Route a message from the broker."""
        if self._on and self._desk.take(topic, payload):
            self._supervisor.wake()
        else:
            self._supervisor.message(topic, payload, retained, filters)

    @property
    def pause_s(self) -> float:
        """The time within which `dispatch()` must be called."""
        return self._desk.pause_s

    def turn(self) -> None:
        """Dispatch pending calls. Call this after each poll of the supervisor."""
        if self._desk.busy:
            diagnostics_target = Served(0, 1 << 16, lambda call: self._desk.replied(self._support.answer(call)))
            self._desk.turn(self._served() | dict.fromkeys(Support.FUNCTIONS, diagnostics_target))

    def _served(self) -> dict[str, Served]:
        return {
            function.name: Served(
                function.process.pid,
                0 if function.state != "running" else THREADS if function.declaration.http else 1,
                functools.partial(self._give, function),
            )
            for function in self._supervisor.functions
            if function.process is not None and function.declaration is not None and not function.declaration.reads
        }

    def _give(self, function: FunctionProcess, call: Call) -> None:
        function.give_call(call)
        self._supervisor.give(function)

    def _publish(self, topic: str, payload: bytes) -> None:
        if (connection := self._sender.line.connection) is not None:
            connection.tell(topic, payload)
