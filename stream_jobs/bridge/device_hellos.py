"""Answer the hellos of devices.

A hello lists the batches that a device still has in its spool. The reply says which of them are already durable.

Limits: at most HELLOS_MAX hellos are queued. Further ones are dropped, and their devices ask again.
"""

from __future__ import annotations

from collections.abc import Collection

from edgewater.protocol.acknowledgements import Hello
from edgewater.protocol.sharding import shard_of
from edgewater.system.crash_points import crash_point

from .acknowledgements import Answers
from .counters import Tally
from .log_writer import BridgeLog
from .partition_state import Held, Lost

__all__ = ["HELLOS_MAX", "Hellos"]

HELLOS_MAX = 10_000


class Hellos:
    """The hellos that have not been answered yet."""

    def __init__(self, bridge_log: BridgeLog, acknowledgements: Answers, counters: Tally) -> None:
        self._bridge_log = bridge_log
        self._answers = acknowledgements
        self._tally = counters
        self._waiting: dict[tuple[str, int], Hello] = {}
        """Keyed by (device, 0), or by (device, epoch) if the hello stands in for a close message."""

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, device: str, hello: Hello, epoch: int = 0) -> None:
        """Queue a hello. Pass `epoch` if the hello was made up from the device's close message for that session."""
        key = device, epoch
        if key in self._waiting or len(self._waiting) < HELLOS_MAX:
            self._waiting[key] = hello

    def remove(self, shards: Collection[int]) -> None:
        """Drop the hellos of devices in these shards, which another bridge now serves."""
        self._waiting = {key: hello for key, hello in self._waiting.items() if shard_of(key[0]) not in shards}

    def answer(self) -> None:
        """Answer every hello that can be answered now. Each partition is read to its end at most once per call."""
        crash_point("bridge.hello.before")
        read_results: dict[int, bool] = {}
        for key, hello in list(self._waiting.items()):
            partition = self._bridge_log.partition_of(shard_of(key[0]))
            if self._answer(key[0], hello, partition, read_results):
                del self._waiting[key]

    def _answer(self, device: str, hello: Hello, partition: int, read_results: dict[int, bool]) -> bool:
        """Return True if the hello was answered, or False if it must be retried in the next iteration."""
        bridge = self._bridge_log.bridge(partition)
        if bridge is None or not bridge.dedup.owns(device):
            return False  # The device's shard is moving.
        if not hello.epochs:
            self._answers.greet(device)
        done = True
        for session in hello.epochs:
            action = bridge.hello(device, session, at_end=False)
            if action is Held.READ:
                if partition not in read_results:
                    read_results[partition] = self._bridge_log.read_to_end(partition)
                if not read_results[partition]:
                    return False
                if not bridge.dedup.owns(device):
                    return False
                action = bridge.hello(device, session, at_end=True)
            if isinstance(action, Lost):
                self._append_lost(partition, action)
            done = done and action is not Held.WAIT
            self._answers.tell(device, session.epoch)
        return done

    def _append_lost(self, partition: int, lost: Lost) -> None:
        header = lost.ticket.header
        self._tally.lost_records += 1
        self._tally.alarm(
            f"device {header.device} no longer has seqs {header.seq_first} to {header.seq_last} of epoch "
            f"{header.epoch}, and neither does the log: recorded as lost"
        )
        self._bridge_log.append_message(partition, lost.message, lost.ticket)
