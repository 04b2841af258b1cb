"""Decide which messages of an MQTT session can be acknowledged, in order of arrival (MQTT 3.1.1, section 4.6).

A run of messages is acknowledged once everything derived from it is durable. After a reconnect, the broker redelivers
unacknowledged messages with the same packet id and the duplicate flag. If the rows of such a message are still in
flight or have become durable since, it is recognized and not processed again.

Guarantees: at least once. A message is processed twice only if the process exits, or the broker loses the session,
before it is acknowledged.

Limits: there are 65,535 packet ids. The broker has its own, lower limit.
"""

from collections import deque
from collections.abc import Sequence

from stream_jobs.ingest.mappings.writing.mapped_batch import PendingMessage
from stream_jobs.ingest.mqtt_client.packets import PublishRun


class _PendingRun(PendingMessage):
    packet_ids: Sequence[int] = ()
    digests: Sequence[int] = ()
    """These tell a redelivery from another message with the same packet id."""


class PubackQueue:
    """The unacknowledged messages of one MQTT session."""

    def __init__(self) -> None:
        self._order: deque[tuple[PendingMessage, list[int]]] = deque()
        """The packet ids to acknowledge, with what they wait for."""
        self._unindexed: deque[_PendingRun] = deque()
        """The runs at the end of `_order` that are not in `_by_packet_id` yet. Redeliveries are rare."""
        self._unindexed_count = 0
        self._by_packet_id: dict[int, tuple[PendingMessage, int]] = {}

    def __len__(self) -> int:
        return len(self._by_packet_id) + self._unindexed_count

    def on_connect(self, session_present: bool) -> None:
        """Prepare for a new connection. If the broker kept the session, it redelivers unacknowledged messages."""
        self._index_runs()
        self._order.clear()
        if not session_present:
            self._by_packet_id.clear()

    def on_run(self, run: PublishRun, arrivals_us: Sequence[int | None] = ()) -> PendingMessage | None:
        """Register incoming messages. Return None for the redelivery of one that has already been processed.

        Each message with the duplicate flag must be a run of its own. `arrivals_us` are those from a journal.
        """
        packet_ids = run.packet_ids
        if len(packet_ids) == 1:
            digests = [hash((run.topics[0], run.payloads[0], *arrivals_us))]
        else:
            columns = (run.topics, run.payloads, arrivals_us) if arrivals_us else (run.topics, run.payloads)
            digests = [*map(hash, zip(*columns, strict=True))]

        if 0 in packet_ids:  # A message with QoS 0 is never acknowledged or redelivered.
            if not any(packet_ids):
                return PendingMessage()
            digests = [digest for digest, packet_id in zip(digests, packet_ids, strict=True) if packet_id]
            packet_ids = [*filter(None, packet_ids)]

        if run.duplicate:
            assert len(packet_ids) == 1, "a redelivery is a run of one"
            self._index_runs()
            previous, digest = self._by_packet_id.get(packet_ids[0], (None, 0))
            if previous is not None and digest == digests[0]:
                self._order.append((previous, packet_ids))
                return None

        pending = _PendingRun(1, packet_ids, digests)
        self._order.append((pending, packet_ids))
        self._unindexed.append(pending)
        self._unindexed_count += len(packet_ids)
        return pending

    def _index_runs(self) -> None:
        self._unindexed_count = 0
        while self._unindexed:
            pending = self._unindexed.popleft()
            for packet_id, digest in zip(pending.packet_ids, pending.digests, strict=True):
                self._by_packet_id[packet_id] = (pending, digest)

    def take_ready(self) -> list[int]:
        """Remove and return the packet ids that can be acknowledged now."""
        ready: list[int] = []
        while self._order and self._order[0][0].left <= 0:
            pending, packet_ids = self._order.popleft()
            ready += packet_ids
            is_unindexed = bool(self._unindexed) and self._unindexed[0] is pending
            if is_unindexed:
                self._unindexed.popleft()
                self._unindexed_count -= len(packet_ids)
            if self._by_packet_id:
                for packet_id in packet_ids:
                    # An unindexed run is newer than any indexed one, whose packet id the broker has used again.
                    if is_unindexed or self._by_packet_id.get(packet_id, (None, 0))[0] is pending:
                        self._by_packet_id.pop(packet_id, None)
        return ready
