"""Answer the hellos of devices.

A hello lists the batches that a device still has in its spool. The reply says which of them are already durable.

Limits: at most HELLOS_MAX hellos are queued. Further ones are dropped, and their devices ask again.
"""

import logging
from collections.abc import Collection

from edgewater.protocol.acknowledgements import Hello
from edgewater.protocol.sharding import shard_of
from edgewater.system.crash_points import crash_point

from .acknowledgements import AcknowledgementQueue
from .counters import BridgeCounters
from .log_writer import BridgeLogWriter
from .partition_state import HelloAction, LostRange

_log = logging.getLogger(__name__)

HELLOS_MAX = 10_000


class HelloQueue:
    """The hellos that have not been answered yet."""

    def __init__(
        self, bridge_log: BridgeLogWriter, acknowledgements: AcknowledgementQueue, counters: BridgeCounters
    ) -> None:
        self._bridge_log = bridge_log
        self._acknowledgements = acknowledgements
        self._counters = counters
        self._pending: dict[tuple[str, int], Hello] = {}
        """Keyed by (device, 0), or by (device, epoch) if the hello stands in for a close message."""

    def __len__(self) -> int:
        return len(self._pending)

    def add(self, device: str, hello: Hello, epoch: int = 0) -> None:
        """Queue a hello. Pass `epoch` if the hello was made up from the device's close message for that session."""
        key = device, epoch
        if key in self._pending or len(self._pending) < HELLOS_MAX:
            self._pending[key] = hello

    def remove_shards(self, shards: Collection[int]) -> None:
        """Drop the hellos of devices in these shards, which another bridge now serves."""
        self._pending = {key: hello for key, hello in self._pending.items() if shard_of(key[0]) not in shards}

    def answer_pending(self) -> None:
        """Answer every hello that can be answered now. Each partition is read to its end at most once per call."""
        crash_point("bridge.hello.before")
        read_results: dict[int, bool] = {}
        for key, hello in list(self._pending.items()):
            device, _ = key
            partition = self._bridge_log.partition_for_shard(shard_of(device))
            if self._try_answer(device, hello, partition, read_results):
                del self._pending[key]

    def _try_answer(self, device: str, hello: Hello, partition: int, read_results: dict[int, bool]) -> bool:
        """Return True if the hello was answered, or False if it must be retried in the next iteration."""
        state = self._bridge_log.get_partition_state(partition)
        if state is None or not state.dedup.owns(device):
            return False  # The device's shard is moving.
        if not hello.epochs:
            self._acknowledgements.schedule_empty(device)

        is_answered = True
        for session in hello.epochs:
            action = state.handle_hello(device, session, at_end=False)
            if action is HelloAction.READ:
                if partition not in read_results:
                    read_results[partition] = self._bridge_log.read_to_end(partition)
                if not read_results[partition]:
                    return False
                if not state.dedup.owns(device):
                    return False  # The records just read have moved the shard away.
                action = state.handle_hello(device, session, at_end=True)

            if isinstance(action, LostRange):
                self._append_gap_record(partition, action)
            elif action is HelloAction.WAIT:
                is_answered = False
            self._acknowledgements.schedule(device, session.epoch)
        return is_answered

    def _append_gap_record(self, partition: int, lost: LostRange) -> None:
        header = lost.ticket.header
        self._counters.lost_records += 1
        # This is not an alert, because the lake may have these batches from an earlier log.
        _log.info(
            "device %s no longer has seqs %d to %d of epoch %d, and this log continues after them; "
            "a worker reports any that the lake lacks",
            header.device,
            header.seq_first,
            header.seq_last,
            header.epoch,
        )
        self._bridge_log.queue_message(partition, lost.message, lost.ticket)
        self._bridge_log.start_runs()
