"""Publish the commands of controls to one MQTT broker, with QoS 0 and never retained.

Guarantees: no command is written after its deadline, or after a newer one for its target. A connection that has not
delivered a command by its deadline is reset, so that the kernel does not deliver it later.

Limits: there is one thread and one connection, and only while commands wait. Each target has one waiting command.
"""

import logging
import socket
import struct
import threading
from collections.abc import Callable
from dataclasses import dataclass

from edgewater.errors import EdgewaterError
from edgewater.system.clock import Clock
from edgewater_server.alarms.calls.attempt import TIME_LEFT_S_MIN
from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.receivers.failures import describe_delivery_error
from edgewater_server.alarms.receivers.mqtt import connect
from stream_jobs.ingest.mqtt_client.one_shot import OneShotMqttClient
from stream_jobs.ingest.mqtt_client.paho_client import build_expiry

from .transport import INTERNAL_ERROR, SendOutcome, SendResult

_log = logging.getLogger("edgewater.alarms")

_CONNECT_TIMEOUT_S = 3.0
"""This is for each step of connecting. A broker that hangs then leaves time for the commands that came meanwhile."""
_RESET_ON_CLOSE = struct.pack("ii", 1, 0)


@dataclass(frozen=True, slots=True, eq=False, kw_only=True)
class Command:
    """A message for `target`, which is a control's name and a device. `finish` is called once, on any thread."""

    target: tuple[str, str]
    topic: str
    payload: bytes
    deadline_s: float
    finish: Callable[[SendResult], None]


class BrokerPublisher:
    """Sends commands to `broker`, which `name` describes for an operator. It is thread-safe."""

    def __init__(self, broker: Receiver, name: str, clock: Clock) -> None:
        self._broker = broker
        self._name = name
        self._clock = clock
        self._lock = threading.Lock()
        self._waiting: dict[tuple[str, str], Command] = {}
        self.is_busy = False

    def add(self, command: Command) -> None:
        """Send the command soon. This does not block."""
        with self._lock:
            replaced = self._waiting.pop(command.target, None)
            self._waiting[command.target] = command
            if not self.is_busy:
                threading.Thread(target=self._run, name="control-mqtt", daemon=True).start()
                self.is_busy = True
        if replaced is not None:
            self._finish([replaced], SendOutcome.REFUSED, "was not reached before the next command")

    def drop_waiting(self) -> None:
        self._finish(self._take(), SendOutcome.REFUSED, "was not reached before the alarm service stopped")

    def _take(self, only: set[Command] | None = None) -> list[Command]:
        with self._lock:
            taken = [command for command in self._waiting.values() if only is None or command in only]
            for command in taken:
                del self._waiting[command.target]
        return taken

    def _finish(self, commands: list[Command], outcome: SendOutcome, problem: str = "") -> None:
        reason = f"{self._name} {problem}" if problem else ""
        for command in commands:
            command.finish(SendResult(outcome, reason))

    def _run(self) -> None:
        while True:
            with self._lock:
                if not self._waiting:
                    self.is_busy = False
                    return
                waiting = set(self._waiting.values())

            try:
                with connect(self._broker, _CONNECT_TIMEOUT_S) as connection:
                    self._publish_waiting(connection.client, can_expire=connection.is_version_5)
            except (EdgewaterError, OSError) as error:
                problem = f"cannot be reached: {describe_delivery_error(error)}"
                self._finish(self._take(waiting), SendOutcome.REFUSED, problem)
            except Exception:  # noqa: BLE001 - the thread must go on, or no later command would be sent
                _log.exception("a command could not be sent to %s", self._name)
                self._finish(self._take(waiting), SendOutcome.REFUSED, f"was not reached: {INTERNAL_ERROR}")

    def _publish_waiting(self, client: OneShotMqttClient, *, can_expire: bool) -> None:
        unsent = self._take()
        written: list[Command] = []
        is_delivered = False
        try:
            for command in [*unsent]:
                # Connecting may have used up the time.
                if (left_s := command.deadline_s - self._clock.monotonic_s()) >= TIME_LEFT_S_MIN:
                    unsent.remove(command)
                    written.append(command)
                    properties = build_expiry(int(left_s)) if can_expire else None
                    client.publish(command.topic, command.payload, qos=0, retain=False, properties=properties)
            is_delivered = not written or self._wait_for_delivery(client, min(item.deadline_s for item in written))
        finally:
            if is_delivered:
                self._finish(written, SendOutcome.DONE)
            else:
                _reset(client)
                self._finish(written, SendOutcome.UNKNOWN, "was sent the command, but did not respond afterwards")
            self._finish(unsent, SendOutcome.REFUSED, "accepted the connection too late")

    def _wait_for_delivery(self, client: OneShotMqttClient, deadline_s: float) -> bool:
        """QoS 0 has no acknowledgement, but a broker that responds to a ping has read what came before it."""
        if client.socket() is None:
            return False

        client.ping()
        is_sent = client.is_awaiting_pingresp()
        while client.is_awaiting_pingresp():
            left_s = deadline_s - self._clock.monotonic_s()
            if left_s <= 0 or client.loop(left_s):
                return False
        return is_sent and client.socket() is not None


def _reset(client: OneShotMqttClient) -> None:
    if isinstance(sock := client.socket(), socket.socket):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
        sock.close()
