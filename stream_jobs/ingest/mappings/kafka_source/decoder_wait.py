"""Wait for what Kafka records need before they can be decoded: the results of the user's decoders, and their schemas.

Guarantees: this comes before any plan, so an outage of a decoder or a registry never changes a chunk.
"""

import logging
from collections.abc import Callable, Sequence

from stream_jobs.ingest.mappings.decoders.batches import DecoderBatch, DecoderInput
from stream_jobs.ingest.mappings.decoders.names import is_decoder
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler
from stream_jobs.kafka.client import TopicRecord
from stream_jobs.kafka.schema_registry import RegistryError

_log = logging.getLogger(__name__)

_STOP_CHECK_INTERVAL_S = 0.2


class DecoderWait:
    """The wait of one mapping's thread. `is_out_of_time` tells when a stop may not wait for a decoder any longer."""

    def __init__(self, is_out_of_time: Callable[[], bool]) -> None:
        self._is_out_of_time = is_out_of_time
        self.registry_problem = ""
        """Why the records wait for their schema."""

    def prepare(self, handler: MappingMessageHandler, records: Sequence[TopicRecord]) -> DecoderBatch | None:
        """Return the decoders' results. Return None if a decoder or a schema is missing, or the time is up."""
        batch = DecoderBatch(_list_inputs(handler, records))
        while not batch.wait(_STOP_CHECK_INTERVAL_S):
            if self._is_out_of_time():
                return None
        if batch.lacks_any(handler.mapping.decoders) or not self._fetch_schemas(handler, records):
            return None
        return batch

    def _fetch_schemas(self, handler: MappingMessageHandler, records: Sequence[TopicRecord]) -> bool:
        """Return False if the registry fails."""
        try:
            handler.decoder.encoding.fetch_schemas(record.value for record in records)
            handler.decoder.record_keys.encoding.fetch_schemas(record.key for record in records)
        except RegistryError as error:
            if not self.registry_problem:
                _log.warning("mapping %s: %s", handler.mapping.name, error)
            self.registry_problem = f"waits for a schema: {error}; its records stay in {handler.mapping.kafka}"
            return False
        self.registry_problem = ""
        return True


def _list_inputs(handler: MappingMessageHandler, records: Sequence[TopicRecord]) -> list[DecoderInput]:
    mapping = handler.mapping
    messages = ((mapping.topic_for_key(record.key), record.value or b"") for record in records)
    inputs = handler.list_decoder_inputs(messages)
    if is_decoder(mapping.key_format) and mapping.has_key_column:
        inputs += [(mapping.key_format, record.key) for record in records if record.key]
    return inputs
