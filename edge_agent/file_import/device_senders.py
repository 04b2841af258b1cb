"""Send a file's rows through a separate spool and sender for each device in the file.

Rows are submitted in chunks. A chunk is a group of batches that the spool accepts in one transaction. A device's next
chunk is submitted only after the previous one was accepted, which keeps the file's order even while the spool is full.

Guarantees: batches are delivered by `uplink/sender.py`, like those of an agent. `drained` is true once all accepted
batches are durable in the log.

Limits: each device has one chunk in flight and one being collected. The callers limit how many senders are open.
"""

from __future__ import annotations

import dataclasses
import random
import secrets
import threading
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from edge_agent.agent import Connector
from edge_agent.settings import AgentSettings
from edge_agent.spool.spool import NewBatch, Spool, SpoolSettings
from edge_agent.uplink.reconnect import Reconnect
from edge_agent.uplink.send_window import Uplink, UplinkSettings
from edge_agent.uplink.sender import Sender
from edge_agent.uplink.spool_writer import Submitted
from edgewater.errors import EdgewaterError, StopError
from edgewater.protocol import acknowledgements
from edgewater.protocol.mqtt_url import parse_mqtt_endpoints, parse_mqtt_url
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point
from edgewater.text.plurals import count_of

from .replay_batcher import Gathering
from .replay_position import Position

__all__ = ["Lane", "Lanes"]

_POLL_S = 0.02
_QUIET_S = 1.5
"""Connecting takes a moment, so problems are shown only after this long without progress."""


class Lane:
    """The spool and MQTT sender of one device."""

    def __init__(self, device: str, spool: Spool, sender: Sender) -> None:
        self.device = device
        self.spool = spool
        self.sender = sender
        self.position: Position | None = None
        self.gathering: Gathering | None = None
        self.sent = 0
        """An earlier run has already put the rows up to this line into the spool."""
        self.seen = False
        """Whether the file has a row of this device."""
        self.under_way = False
        self.refused = ""
        self._started = False

    def start(self) -> None:
        """Connect and start sending. From now on, the spool belongs to the sender's thread."""
        if not self._started:
            self._started = True
            self.sender.start()

    def submit(self, batches: Sequence[NewBatch], properties: Mapping[str, str | None]) -> None:
        """Submit a chunk and the spool properties to store with it. No other chunk may be in flight."""
        assert not self.under_way, "only one chunk per device may be in flight"
        self.start()
        self.under_way = True
        crash_point("replay.batch.before")
        chunk = dataclasses.replace(batches[0], followers=tuple(batches[1:]), properties=properties)
        self.sender.submit(Submitted(self, chunk))

    @property
    def drained(self) -> bool:
        """Whether everything that was submitted is durable in the log."""
        return self.sender.idle

    def close(self) -> None:
        """Stop the sender and close the spool."""
        if self._started:
            self.sender.stop()
        else:
            self.spool.close()


class Lanes:
    """The open device senders of one import or replay."""

    def __init__(self, directory: Path, settings: AgentSettings, timeout_s: float, clock: Clock) -> None:
        """Raise SettingsError if a broker URL is invalid."""
        self._directory = directory
        self._settings = settings
        self._timeout_s = timeout_s
        self._clock = clock
        self._changed = threading.Event()
        self._open: dict[str, Lane] = {}
        self._batches_done = 0
        self._progress = 0
        self._progress_at_s = clock.monotonic_s()
        self._endpoints = parse_mqtt_endpoints(settings.mqtt, "--mqtt")

    def find(self, device: str) -> Lane | None:
        """Return the device's sender, or None if it is not open."""
        return self._open.get(device)

    def all(self) -> list[Lane]:
        return list(self._open.values())

    def open(self, device: str) -> Lane:
        """Open the device's spool in its own folder and return its sender, which is not started yet.

        Raise StopError if the spool is in use, belongs to another device or is damaged.
        """
        spool = self._spool(device)
        device_sender = self._open[device] = Lane(device, spool, self.sender_of(spool))
        return device_sender

    def write(self, device: str, properties: Mapping[str, str | None]) -> None:
        """Write properties to the spool of a device whose sender is closed."""
        spool = self._spool(device)
        try:
            spool.write_properties(properties)
        finally:
            spool.close()

    def _spool(self, device: str) -> Spool:
        settings = self._settings
        return Spool(
            self._directory / device,
            device,
            # Never drop rows when the spool is full: reading the file can wait.
            SpoolSettings(settings.spool_bytes_max, "reject", settings.compress, settings.ledger),
            self._clock,
            random_32=lambda: secrets.randbits(32),
        )

    def sender_of(self, spool: Spool) -> Sender:
        """Create the sender for an open spool, without starting it."""
        settings = self._settings
        generator = random.SystemRandom()
        uplink = Uplink(
            UplinkSettings(settings.unacked_bytes_max, settings.stall_s),
            generator,
            acknowledgements.visiting_nonce,
        )
        return Sender(
            spool,
            uplink,
            Reconnect(self._endpoints, settings.balancing, generator, settings.broker_return_s),
            connect=Connector(settings, spool.device),
            clock=self._clock,
            answer=self._answered,
            # This is not the device's only spool, so do not let the log expire its older sessions. The real device may
            # be offline for months with a full spool.
            closes=False,
        )

    def close(self, device_sender: Lane) -> None:
        """Close one device's sender and remove it from the pool."""
        del self._open[device_sender.device]
        self._batches_done += device_sender.spool.counts.trimmed_batches
        device_sender.close()

    def _answered(self, device_sender: Lane, rejection_reason: str) -> None:
        """Record that the spool accepted or rejected a chunk. This runs in the sender's thread."""
        crash_point("replay.batch.accepted")
        device_sender.refused = rejection_reason
        device_sender.under_way = False
        self._changed.set()

    @property
    def batches_waiting(self) -> int:
        """The number of spooled batches that are not yet durable in the log."""
        return sum(device_sender.spool.batches for device_sender in self._open.values())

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
        for device_sender in self._open.values():
            if device_sender.sender.failure is not None:
                raise _as_stop(device_sender.sender.failure)
            if device_sender.refused:
                raise StopError(
                    f"the spool of {device_sender.device} permanently rejected a batch: {device_sender.refused}"
                )
        progress = self._batches_done + sum(
            device_sender.spool.counts.trimmed_batches for device_sender in self._open.values()
        )
        pending = [device_sender for device_sender in self._open.values() if not device_sender.drained]
        if progress != self._progress or not pending:
            self._progress = progress
            self._progress_at_s = now_s
        elif now_s - self._progress_at_s >= self._timeout_s:
            raise StopError(self._stalled(pending[0]))

    def trouble(self) -> str:
        """Return a few words on why the first blocked sender is stuck, or "" if no problem is known."""
        if self._clock.monotonic_s() - self._progress_at_s < _QUIET_S:
            return ""
        for device_sender in self._open.values():
            status = device_sender.sender.status
            if not device_sender.drained and not status.session_answered:
                return "no bridge answers" if status.connected_url else status.last_error or "no answer yet"
        return ""

    def _stalled(self, device_sender: Lane) -> str:
        status = device_sender.sender.status
        url = status.connected_url or ", ".join(str(parse_mqtt_url(endpoint.url)) for endpoint in self._endpoints)
        if status.session_answered and device_sender.under_way and status.last_error:
            reason = status.last_error
        elif status.session_answered:
            reason = f"the bridge behind {url} answers, but nothing became durable in the log; check its output"
        elif status.connected_url:
            reason = f"the broker {url} accepts messages, but no bridge answers there; start it: edgewater bridge run"
        elif "refuses the connection" in status.last_error:
            reason = status.last_error
        else:
            cause = status.last_error or f"{url}: no answer"
            reason = f"the broker cannot be reached ({cause}); check --mqtt, or start one: edgewater up"
        return (
            f"no progress for {self._timeout_s:g} s: {reason}. Nothing is lost: the spools in {self._directory} "
            f"hold {count_of(self.batches_waiting, 'batch', 'batches')}; run the same command to resume"
        )


def _as_stop(failure: BaseException) -> StopError:
    return StopError(str(failure) if isinstance(failure, EdgewaterError) else f"the sender failed: {failure!r}")
