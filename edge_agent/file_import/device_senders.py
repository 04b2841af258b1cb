"""Send a file's rows through a separate spool and sender for each device in the file.

Rows are submitted in chunks. A chunk is a group of batches that the spool accepts in one transaction. A device's next
chunk is submitted only after the previous one was accepted, which keeps the file's order even while the spool is full.

Guarantees: batches are delivered by `uplink/sender.py`, like those of an agent. `drained` is true once all accepted
batches are durable in the log.

Limits: each device has one chunk in flight and one being collected. `dispatcher.py` limits the open senders.
"""

from __future__ import annotations

import dataclasses
import random
import secrets
import ssl
import threading
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from edge_agent.connection_factory import AgentConnectionFactory
from edge_agent.settings import AgentSettings
from edge_agent.spool.spool import NewBatch, Spool, SpoolSettings
from edge_agent.uplink.reconnect import ReconnectPolicy
from edge_agent.uplink.send_window import SendWindow, SendWindowSettings
from edge_agent.uplink.sender import Sender
from edge_agent.uplink.spool_writer import SubmittedBatch
from edgewater.errors import EdgewaterError, StopError
from edgewater.protocol import acknowledgements
from edgewater.protocol.mqtt_url import parse_mqtt_endpoints, parse_mqtt_url
from edgewater.protocol.names import get_gateway
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point
from edgewater.text.plurals import count_of

_POLL_S = 0.02
_CONNECT_GRACE_S = 1.5
"""Connecting takes a moment, so problems are shown only after this long without progress."""


class DeviceSender:
    """The spool and MQTT sender of one device."""

    def __init__(self, device: str, spool: Spool, sender: Sender) -> None:
        self.device = device
        self.spool = spool
        self.sender = sender
        self.in_flight = False
        self.rejection_reason = ""
        self._started = False

    def send_leftovers(self) -> None:
        """Start sending if an earlier run left batches in the spool. Otherwise, connect only at the first `submit`."""
        if not self.spool.drained:
            self._start()

    def _start(self) -> None:
        """Connect and start sending. From now on, the spool belongs to the sender's thread."""
        if not self._started:
            self._started = True
            self.sender.start()

    def submit(self, batches: Sequence[NewBatch], properties: Mapping[str, str | None]) -> None:
        """Submit a chunk and the spool properties to store with it. No other chunk may be in flight."""
        assert not self.in_flight, "only one chunk per device may be in flight"
        self._start()
        self.in_flight = True
        crash_point("replay.batch.before")
        chunk = dataclasses.replace(batches[0], followers=tuple(batches[1:]), properties=properties)
        self.sender.submit(SubmittedBatch(self, chunk))

    @property
    def drained(self) -> bool:
        """Return True if everything that was submitted is durable in the log."""
        return self.sender.idle

    @property
    def progress(self) -> int:
        """A number that increases while batches become durable, or a slow link is still carrying one."""
        return self.spool.counts.trimmed_batches + self.sender.delivery.progress_count

    def close(self) -> None:
        """Stop the sender and close the spool."""
        if self._started:
            self.sender.stop()
        else:
            self.spool.close()


class DeviceSenderPool:
    """The open device senders of one import or replay."""

    def __init__(
        self, directory: Path, settings: AgentSettings, timeout_s: float, clock: Clock, *, is_live: bool = True
    ) -> None:
        """Senders that are not live send no health reports, which would count as signs of life of the real devices.

        Raise SettingsError if a broker URL is invalid.
        """
        self._is_live = is_live
        self._directory = directory
        self._settings = settings
        self._timeout_s = timeout_s
        self._clock = clock
        self._changed = threading.Event()
        self._senders: dict[str, DeviceSender] = {}
        self._closed_progress = 0
        self._progress = 0
        self._progress_at_s = clock.monotonic_s()
        self._endpoints = parse_mqtt_endpoints(settings.mqtt, "--mqtt")
        self._tls: ssl.SSLContext | None = None

    def find(self, device: str) -> DeviceSender | None:
        """Return the device's sender, or None if it is not open."""
        return self._senders.get(device)

    def open_senders(self) -> list[DeviceSender]:
        return list(self._senders.values())

    def open(self, device: str) -> DeviceSender:
        """Open the device's spool in its own folder and return its sender, which is not started yet.

        Raise StopError if the spool is in use, belongs to another device or is damaged.
        """
        spool = self._open_spool(device)
        device_sender = self._senders[device] = DeviceSender(device, spool, self.create_sender(spool))
        return device_sender

    def write_properties(self, device: str, properties: Mapping[str, str | None]) -> None:
        """Write properties to the spool of a device whose sender is closed."""
        spool = self._open_spool(device)
        try:
            spool.write_properties(properties)
        finally:
            spool.close()

    def _open_spool(self, device: str) -> Spool:
        settings = self._settings
        return Spool(
            self._directory / device,
            get_gateway(device) or device,  # A child's rows travel in the name of its gateway.
            # Never drop rows when the spool is full: reading the file can wait.
            SpoolSettings(settings.spool_bytes_max, "reject", settings.compress, settings.ledger, from_file=True),
            self._clock,
            random_32=lambda: secrets.randbits(32),
        )

    def create_sender(self, spool: Spool) -> Sender:
        """Create the sender for an open spool, without starting it."""
        settings = self._settings
        connect = AgentConnectionFactory(settings, spool.device, self._tls)
        self._tls = connect.tls

        generator = random.SystemRandom()
        uplink = SendWindow(
            SendWindowSettings(settings.unacked_bytes_max, settings.stall_s),
            generator,
            acknowledgements.make_visitor_nonce,
        )
        sender = Sender(
            spool,
            uplink,
            ReconnectPolicy(self._endpoints, settings.balancing, generator, settings.broker_failback_s),
            connect=connect,
            clock=self._clock,
            answer=self._on_submit_result,
        )
        sender.health_reporter.is_enabled = self._is_live
        return sender

    def close(self, device_sender: DeviceSender) -> None:
        """Close one device's sender and remove it from the pool."""
        del self._senders[device_sender.device]
        self._closed_progress += device_sender.progress
        device_sender.close()

    def close_all(self) -> None:
        for device_sender in self.open_senders():
            self.close(device_sender)

    def _on_submit_result(self, device_sender: DeviceSender, rejection_reason: str) -> None:
        """Record that the spool accepted or rejected a chunk. This runs in the sender's thread."""
        crash_point("replay.batch.accepted")
        device_sender.rejection_reason = rejection_reason
        # A rejected chunk stays in flight, so that nothing takes it for accepted before `check` raises the error.
        device_sender.in_flight = bool(rejection_reason)
        self._changed.set()

    @property
    def pending_batches(self) -> int:
        """The number of spooled batches that are not yet durable in the log."""
        return sum(device_sender.spool.batches for device_sender in self._senders.values())

    def wait_until(self, condition: Callable[[], bool], tick: Callable[[], None]) -> None:
        """Wait until `condition` is true, calling `tick` periodically. Raise StopError as `check` does."""
        while True:
            self.check()
            tick()
            if condition():
                return
            self._changed.wait(_POLL_S)
            self._changed.clear()

    def check(self) -> None:
        """Raise StopError if a sender has failed or there was no progress within the timeout."""
        now_s = self._clock.monotonic_s()
        for device_sender in self._senders.values():
            if device_sender.sender.failure is not None:
                raise _to_stop_error(device_sender.sender.failure)
            if device_sender.rejection_reason:
                raise StopError(
                    f"the spool of {device_sender.device} permanently rejected a batch: "
                    f"{device_sender.rejection_reason}"
                )
        progress = self._closed_progress + sum(device_sender.progress for device_sender in self._senders.values())
        pending = [device_sender for device_sender in self._senders.values() if not device_sender.drained]
        if progress != self._progress or not pending:
            self._progress = progress
            self._progress_at_s = now_s
        elif now_s - self._progress_at_s >= self._timeout_s:
            raise StopError(self._format_timeout_error(pending[0]))

    def describe_problem(self) -> str:
        """Return a few words on why the first blocked sender is stuck, or "" if no problem is known."""
        if self._clock.monotonic_s() - self._progress_at_s < _CONNECT_GRACE_S:
            return ""
        for device_sender in self._senders.values():
            status = device_sender.sender.status
            if not device_sender.drained and not status.session_answered:
                return "no bridge answers" if status.connected_url else status.last_error or "no answer yet"
        return ""

    def _format_timeout_error(self, device_sender: DeviceSender) -> str:
        status = device_sender.sender.status
        url = status.connected_url or ", ".join(str(parse_mqtt_url(endpoint.url)) for endpoint in self._endpoints)
        if status.session_answered and device_sender.in_flight and status.last_error:
            reason = status.last_error
        elif status.session_answered:
            reason = f"the bridge behind {url} answers, but nothing became durable in the log; check its output"
        elif status.connected_url:
            reason = f"the broker {url} accepts messages, but no bridge answers there; start it: edgewater bridge run"
        elif status.connection_refused:
            reason = status.last_error
        else:
            cause = status.last_error or f"{url}: no answer"
            reason = f"the broker cannot be reached ({cause}); check --mqtt, or start one: edgewater up"
        return (
            f"no progress for {self._timeout_s:g} s: {reason}. Nothing is lost: the spools in {self._directory} "
            f"hold {count_of(self.pending_batches, 'batch', 'batches')}; run the same command to resume"
        )


def _to_stop_error(failure: BaseException) -> StopError:
    return StopError(str(failure) if isinstance(failure, EdgewaterError) else f"the sender failed: {failure!r}")
