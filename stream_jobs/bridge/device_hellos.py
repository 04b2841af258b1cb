"""Hellos of devices: each lists what the device still holds, and is answered with what of it is durable.

**Bounds**: HELLOS_MAX hellos wait for an answer; the next ones are dropped, and their devices ask again.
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
    """Those that wait."""

    def __init__(self, bridge_log: BridgeLog, answers: Answers, tally: Tally) -> None:
        self._bridge_log = bridge_log
        self._answers = answers
        self._tally = tally
        self._waiting: dict[tuple[str, int], Hello] = {}
        """By device and 0, or the epoch that a close stands for."""

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, device: str, hello: Hello, epoch: int = 0) -> None:
        """Answer this soon. `epoch`: the device did not say hello, its close of that epoch stands for it."""
        key = device, epoch
        if key in self._waiting or len(self._waiting) < HELLOS_MAX:
            self._waiting[key] = hello

    def remove(self, shards: Collection[int]) -> None:
        """Another bridge answers the devices of these shards now."""
        self._waiting = {key: hello for key, hello in self._waiting.items() if shard_of(key[0]) not in shards}

    def answer(self) -> None:
        """Answer what can be answered; a partition is read to its end at most once for all that ask for it."""
        crash_point("bridge.hello.before")
        read: dict[int, bool] = {}
        for key, hello in list(self._waiting.items()):
            partition = self._bridge_log.partition_of(shard_of(key[0]))
            if self._answer(key[0], hello, partition, read):
                del self._waiting[key]

    def _answer(self, device: str, hello: Hello, partition: int, read: dict[int, bool]) -> bool:
        """True: done; False: ask again in the next turn."""
        bridge = self._bridge_log.bridge(partition)
        if bridge is None or not bridge.dedup.owns(device):
            return False  # while its shard moves
        if not hello.epochs:
            self._answers.greet(device)
        done = True
        for held in hello.epochs:
            found = bridge.hello(device, held, at_end=False)
            if found is Held.READ:
                if partition not in read:
                    read[partition] = self._bridge_log.read_to_end(partition)
                if not read[partition]:
                    return False
                if not bridge.dedup.owns(device):
                    return False
                found = bridge.hello(device, held, at_end=True)
            if isinstance(found, Lost):
                self._append_lost(partition, found)
            done = done and found is not Held.WAIT
            self._answers.tell(device, held.epoch)
        return done

    def _append_lost(self, partition: int, lost: Lost) -> None:
        header = lost.ticket.header
        self._tally.lost_records += 1
        self._tally.alarm(
            f"device {header.device} no longer has seqs {header.seq_first} to {header.seq_last} of epoch "
            f"{header.epoch}, and the log has them neither: recorded as lost"
        )
        self._bridge_log.append_message(partition, lost.message, lost.ticket)
