"""The server without sockets and processes: the real mappings and their list of devices, lake and alarm service.

Limits: the broker, the log and the worker are stand-ins. The process around the alarm service is left out, and with it
the message that the lake cannot be written.
"""

import contextlib
import json
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from datetime import datetime, timedelta
from typing import Any

from edgewater.errors import RetryError
from edgewater.status.base import Status
from edgewater.status.ingest import DevicesStatus, MappingStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.alarms.controls.tables import ControlRequest, State
from edgewater_server.alarms.controls.transport import RunResult, SendOutcome, SendResult
from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.definition.controls import Control
from edgewater_server.alarms.delivery.delivery_queue import NotificationSender
from edgewater_server.alarms.receivers.notification import SENT, Notification, Outcome
from stream_jobs.ingest.mappings.dead_letter_encoder import DeadLetterEncoder
from stream_jobs.ingest.mappings.definition.config import load_mappings
from stream_jobs.ingest.mappings.definition.topic_patterns import topic_matches
from stream_jobs.ingest.mappings.liveness.activity import DeviceActivity
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler
from stream_jobs.presence.tracker import PresenceTracker
from tests.property.controls.plant import Reading
from tests.property.controls.real_server import RealServer
from tests.property.controls.server import START, HostClock
from tests.support.fakes.ingest_status import build_ingest_status

from .devices import Message

_DEVICES_MAX = 100
_NO_ANSWER = "the agent does not answer"


class Stack:
    """It is also the transport.

    `on_command` gets a topic and a payload, or a function and a value. `on_message` gets the fields of a message.
    `find_run` returns the run of the device's functions, or None if they cannot be reached.
    """

    def __init__(
        self,
        server: RealServer,
        on_command: Callable[[str, str], None],
        on_message: Callable[[dict[str, str]], None],
        find_run: Callable[[], str | None],
    ) -> None:
        self.now_s = 0
        self.is_disk_full = self.is_worker_stalled = False
        self.has_power = True
        self._find_run = find_run
        self._server = server
        self._on_command = on_command
        self._on_message = on_message
        self._retained: dict[str, Message] = {}
        self._log: list[tuple[int, list[Reading]]] = []
        """The rows that the worker has not stored yet, with the time of their arrival."""
        self._offset = 0
        self._devices = PresenceTracker(_DEVICES_MAX)
        self._run_folder = server.folder / "run"
        self._run_folder.mkdir()
        self._status_files = {name: StatusFile(None, name, is_service=False) for name in ("mapping", "mapping-devices")}
        server.before_commit = self._check_disk

    @property
    def stores_rows(self) -> bool:
        return self.can_write and not self.is_worker_stalled

    @property
    def can_write(self) -> bool:
        return self.has_power and not self.is_disk_full

    def _get_time(self, at_s: float | None = None) -> datetime:
        return START + timedelta(seconds=self.now_s if at_s is None else at_s)

    def _check_disk(self) -> None:
        if self.is_disk_full:
            raise RetryError("No space left on device")

    def write_settings(self, text: str) -> None:
        self._server.file.write_text(text)

    def start(self) -> None:
        """Start the mappings, which get the retained messages, and the alarm service."""
        self._clock = clock = HostClock(lambda: self.now_s, lambda: self._get_time().timestamp())
        previous = DevicesStatus(**self._devices.status_fields(clock.time_us()), at=clock.time_us() / 1e6)
        self._devices = PresenceTracker(_DEVICES_MAX)
        self._devices.load_previous(previous.to_document(), clock.time_us())
        dead_letters = DeadLetterEncoder(clock, _ignore)
        self._handlers = [
            MappingMessageHandler(mapping, 65536, clock, _ignore, dead_letters, self._record_devices)
            for mapping in load_mappings(self._server.file)
        ]
        for message in self._retained.values():
            self._map(message, is_from_store=True)

        sender = NotificationSender(clock, lambda attempt: attempt.run(self._deliver))
        self._service = self._server.start(clock, self, read_status=self._read_status, sender=sender)

    def stop(self) -> None:
        with contextlib.suppress(RetryError):
            self._service.close()

    # From the devices to the lake

    def publish(self, message: Message) -> None:
        if not self.has_power:
            return
        if message.is_retained:
            self._retained[message.topic] = message
        self._map(message, is_from_store=False)

    def _map(self, message: Message, *, is_from_store: bool) -> None:
        (handler,) = (
            handler
            for handler in self._handlers
            if any(topic_matches(pattern, message.topic) for pattern in handler.mapping.topics)
        )
        payload = message.payload.encode()
        items, dead_letters = handler.handle(message.topic, payload, self._clock.time_us(), retained=is_from_store)
        assert not dead_letters, f"{message} was rejected"
        handler.report_activity()

        if not self._log or self._log[-1][0] != self.now_s:
            self._log.append((self.now_s, []))
        for item in items:
            measured_s = item.time_us / 1e6 - START.timestamp()
            self._log[-1][1].extend(Reading(item.device, *reading, measured_s) for reading in item.readings.items())

    def _record_devices(self, activity: DeviceActivity) -> None:
        activity.record_in(self._devices, self._clock.time_us())

    def _write_status(self, name: str, status: Status) -> None:
        status = self._status_files[name].stamp(status)
        status.at = self._get_time().timestamp()
        (self._run_folder / f"{name}.json").write_text(json.dumps(status.to_document()))

    def _read_status(self, _needs_devices: bool) -> Any:
        status = build_ingest_status(self._get_time().timestamp(), {})
        waiting = sum(len(readings) for _, readings in self._log)
        status["partitions"] = {0: {"offset": self._offset, "end": self._offset + waiting}}
        return status

    def run_once(self) -> None:
        if not self.has_power:
            return
        if self.stores_rows:
            for at_s, readings in self._log:
                self._server.write_readings(readings, at_s, self._get_time(at_s))
                self._offset += len(readings)
            self._log.clear()
        self._write_status("mapping", MappingStatus(state="running"))
        self._write_status("mapping-devices", DevicesStatus(**self._devices.status_fields(self._clock.time_us())))

        try:
            self._service.run_once()
        except RetryError:
            if not self.is_disk_full:
                raise

    # People

    def is_confirmed(self, control: str) -> bool:
        page = self._server.read_pages().get(control)
        return page is not None and page.state == State.CONFIRMED

    def request(self, control: str, value: str) -> bool:
        """Press a button on the page, and return whether the request was accepted."""
        page = self._server.read_pages().get(control)
        if page is None or not self.can_write:
            return False

        now = self._get_time()
        request = ControlRequest(
            id=f"tap-{self.now_s}",
            control=control,
            device=page.device,
            value=value,
            user="anna",
            revision=page.revision,
            shown_at=now,
            made_at=now,
        )
        self._server.write_request(request)
        self.run_once()
        return bool(self._server.is_accepted(request))

    def _deliver(self, _receiver: Receiver, messages: Sequence[Notification]) -> Iterator[Outcome]:
        for message in messages:
            self._on_message(dict(message.fields))
            yield SENT

    # The transport of controls

    def start_send(self, control: Control, device: str, value: str | float, _deadline_s: float) -> Future[SendResult]:
        future = Future[SendResult]()
        if not control.call:
            self._on_command(control.build_topic(device), control.build_payload(value).decode())
            future.set_result(SendResult(SendOutcome.DONE))
        elif run := self._find_run():
            self._on_command(control.call, str(value))
            future.set_result(SendResult(SendOutcome.DONE, run=run))
        else:
            future.set_result(SendResult(SendOutcome.REFUSED, _NO_ANSWER))
        return future

    def start_run_check(self, _control: Control, _device: str) -> Future[RunResult]:
        run = self._find_run()
        future = Future[RunResult]()
        future.set_result(RunResult(run=run) if run else RunResult(error=_NO_ANSWER))
        return future

    def close(self) -> None:
        """Each attempt has ended at once, so there is none to drop."""


def _ignore(_alert: str) -> None:
    """A mapping's alerts go only to its status, which nobody reads here."""
