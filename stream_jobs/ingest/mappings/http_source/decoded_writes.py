"""Give the bodies of one mapping's admitted writes to the user's decoder, so that the main loop need not wait."""

from collections import deque
from collections.abc import Callable

from edgewater.limits import KIB
from stream_jobs.ingest.mappings.decoders.batches import DecoderBatch, find_decoder_problem
from stream_jobs.ingest.mappings.definition.rules import Mapping
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler

from .writes import Write

_BATCH_BYTES = 256 * KIB


class DecodedWrites:
    """The batch for the first writes of a queue. `wake` wakes the main loop from another thread."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._batch: DecoderBatch | None = None
        self._version: Mapping | None = None
        self._writes: set[Write] = set()

    def _covers(self, write: Write) -> bool:
        return write in self._writes and write.version is self._version

    def is_waiting(self, write: Write) -> bool:
        """Return True if `find_batch()` would have nothing to do for a queue that starts with this write."""
        if write.version is None or not write.version.decoders:
            return False
        if self._batch is not None and self._covers(write):
            return not self._batch.is_done
        return find_decoder_problem(write.version.decoders) is not None

    def find_batch(
        self, admitted: deque[Write], handler: MappingMessageHandler, *, may_wait: bool
    ) -> DecoderBatch | None:
        """Return the finished batch with the first write. Otherwise start one if that is possible, and return None.

        Unless the write `may_wait`, a decoder that cannot be loaded makes it a dead letter.
        """
        decoders = handler.mapping.decoders
        if self._batch is None or not self._covers(admitted[0]):
            if may_wait and find_decoder_problem(decoders):
                return None
            self._start_batch(admitted, handler)

        batch = self._batch
        if batch is None or not batch.is_done:
            return None
        if may_wait and batch.lacks_any(decoders):
            self._batch = None
            return None
        return batch

    def _start_batch(self, admitted: deque[Write], handler: MappingMessageHandler) -> None:
        writes = []
        size = 0
        for write in admitted.copy():  # The HTTP thread appends to it.
            if write.version is not handler.mapping or size >= _BATCH_BYTES:
                break
            writes.append(write)
            size += write.size

        inputs = handler.list_decoder_inputs((write.topic, write.body) for write in writes)
        self._batch = DecoderBatch(inputs, self._wake)
        self._version = handler.mapping
        self._writes = set(writes)
