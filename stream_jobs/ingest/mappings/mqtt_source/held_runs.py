"""Hold the runs of one MQTT session until the user's decoder has their results, and then collect them in order.

Guarantees: a held message is not acknowledged. If the decoder of the current mapping cannot be loaded, the runs wait.

Limits: the session stops reading once HELD_BYTES_MAX are held, so further messages wait at the broker.
"""

from collections import defaultdict, deque
from collections.abc import Callable

from edgewater.limits import KIB, MIB
from stream_jobs.ingest.mappings.decoders.batches import DecoderBatch, DecoderInput, find_decoder_problem
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler

from .broker_session import BrokerSession
from .run_collector import ReceivedRun, RunCollector

HELD_BYTES_MAX = 8 * MIB
_BATCH_BYTES = 512 * KIB
_MESSAGE_BYTES = 256
"""The approximate memory that a message takes in addition to its payload."""


def _measure(received: ReceivedRun) -> int:
    payloads = received.run.payloads
    return sum(map(len, payloads)) + _MESSAGE_BYTES * len(payloads)


class HeldRuns:
    """`wake` wakes the main loop from another thread."""

    def __init__(self, session: BrokerSession, collector: RunCollector, wake: Callable[[], None]) -> None:
        self._session = session
        self._collector = collector
        self._wake = wake
        self._runs: deque[ReceivedRun] = deque()
        self._bytes = 0
        self.had_room_at_s = 0.0

        self._batch: DecoderBatch | None = None
        self._batch_run_count = 0
        self._batch_handler = session.handler

    def __bool__(self) -> bool:
        return bool(self._runs)

    @property
    def is_full(self) -> bool:
        return self._bytes >= HELD_BYTES_MAX

    @property
    def is_ready(self) -> bool:
        """True if `collect_decoded()` has work."""
        return self._batch is not None and self._batch.is_done

    @property
    def is_decoding(self) -> bool:
        return self._batch is not None

    def add(self, received: ReceivedRun) -> None:
        self._runs.append(received)
        self._bytes += _measure(received)

    def drop_unacknowledged(self) -> None:
        """Drop the runs that the broker will deliver to the session's next owner."""
        self._runs = deque(received for received in self._runs if not all(received.run.packet_ids))
        self._bytes = sum(map(_measure, self._runs))
        self._batch = None

    def collect_decoded(self) -> None:
        """Collect the runs of a finished batch."""
        session = self._session
        if self._batch_handler is not session.handler:
            self._batch = None  # The edited mapping may have another decoder.
        if self._batch is None or not self._batch.is_done:
            return

        batch, self._batch = self._batch, None
        if batch.lacks_any(session.mapping.decoders):
            return
        with batch.apply():
            for _ in range(self._batch_run_count):
                received = self._runs.popleft()
                self._bytes -= _measure(received)
                self._collector.collect_received(session, received)

    def start_batch(self) -> None:
        """Give the decoder the oldest runs, unless it has a batch or cannot be loaded."""
        session = self._session
        if self._batch is not None or not self._runs or find_decoder_problem(session.mapping.decoders):
            return

        messages: dict[MappingMessageHandler, list[tuple[str, bytes]]] = defaultdict(list)
        size = self._batch_run_count = 0
        for received in self._runs:
            for topic, payload in zip(received.run.topics, received.run.payloads, strict=True):
                messages[session.get_handler(topic)].append((topic, payload))
            self._batch_run_count += 1
            size += _measure(received)
            if size >= _BATCH_BYTES:
                break

        inputs: list[DecoderInput] = []
        for handler, own_messages in messages.items():
            inputs += handler.list_decoder_inputs(own_messages)
        self._batch = DecoderBatch(inputs, self._wake)
        self._batch_handler = session.handler
