"""Connect the call dispatcher to the agent's functions and to its MQTT connection.

`on_message()` runs in the network thread, and everything else in the main thread.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Callable
from typing import Any

from edge_agent.functions.supervision.process_handle import FunctionProcess
from edge_agent.functions.supervision.supervisor import FunctionSupervisor
from edge_agent.functions.wsgi.http_server import THREADS
from edge_agent.settings import AgentSettings, accepts_gateway_calls, resolve_device_name
from edge_agent.uplink.sender import Sender
from edgewater.protocol.call_messages import Call

from .diagnostics import DiagnosticsHandler
from .dispatcher import CallDispatcher, CallTarget


class CallHandler:
    """Routes incoming messages to the dispatcher or to `on_topic` functions. If calls are disabled, only the latter."""

    def __init__(
        self,
        settings: AgentSettings,
        supervisor: FunctionSupervisor,
        sender: Sender,
        status: Callable[[], dict[str, Any]],
    ) -> None:
        self._calls_enabled = accepts_gateway_calls(settings)
        self._supervisor = supervisor
        self._sender = sender
        self._dispatcher = CallDispatcher(resolve_device_name(settings), settings.weight, self._publish)
        self._diagnostics = DiagnosticsHandler(settings, status)
        self._function_filters: tuple[str, ...] = ()
        supervisor.on_reply = self._dispatcher.on_reply
        supervisor.resubscribe = sender.resubscribe
        if self._calls_enabled:
            logging.getLogger().addHandler(self._diagnostics)
            supervisor.on_output = self._diagnostics.add_output

    def set_function_filters(self, filters: tuple[str, ...]) -> None:
        """Set the topic filters of the `on_topic` functions."""
        self._function_filters = filters
        self.update_subscriptions()

    def update_subscriptions(self) -> None:
        """Subscribe to the functions' topic filters, and to the call topics of the functions that are running."""
        filters = self._function_filters + (
            self._dispatcher.get_topic_filters(self._get_call_targets()) if self._calls_enabled else ()
        )
        if filters != self._sender.failover.filters:
            self._sender.set_topic_filters(filters)

    def on_message(self, topic: str, payload: bytes, retained: bool, filters: tuple[str, ...]) -> None:
        """Route a message from the broker."""
        if self._calls_enabled and self._dispatcher.enqueue_message(topic, payload):
            self._supervisor.wake()
        else:
            self._supervisor.on_message(topic, payload, retained, filters)

    @property
    def time_to_next_deadline_s(self) -> float:
        """The time within which `dispatch()` must be called."""
        return self._dispatcher.time_to_next_deadline_s

    def dispatch(self) -> None:
        """Dispatch pending calls. Call this after each poll of the supervisor."""
        if self._dispatcher.busy:
            diagnostics_target = CallTarget(
                0, 1 << 16, lambda call: self._dispatcher.on_reply(self._diagnostics.build_reply(call))
            )
            self._dispatcher.dispatch(
                self._get_call_targets() | dict.fromkeys(DiagnosticsHandler.FUNCTIONS, diagnostics_target)
            )

    def _get_call_targets(self) -> dict[str, CallTarget]:
        targets = {}
        for function in self._supervisor.functions:
            if function.process is None or function.declaration is None:
                continue
            if function.declaration.reads or function.declaration.continuous:
                continue
            if function.state != "running":
                capacity = 0
            elif function.declaration.http:
                capacity = THREADS
            else:
                capacity = 1
            send = functools.partial(self._send_call, function)
            # A pid can be used again, and `run_number` starts again at a reload.
            started_at_us = round(function.started_at_s * 1e6)
            targets[function.name] = CallTarget(started_at_us, capacity, send)
        return targets

    def _send_call(self, function: FunctionProcess, call: Call) -> None:
        function.send_call(call)
        self._supervisor.send_queued_inputs(function)

    def _publish(self, topic: str, payload: bytes) -> None:
        if (connection := self._sender.failover.connection) is not None:
            connection.tell(topic, payload)
