"""List what the user's decoders must decode before some Kafka records are handled. No I/O."""

from collections.abc import Sequence

from stream_jobs.ingest.mappings.decoders.batches import DecoderInput
from stream_jobs.ingest.mappings.decoders.names import is_decoder
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler
from stream_jobs.kafka.client import TopicRecord


def list_decoder_inputs(handler: MappingMessageHandler, records: Sequence[TopicRecord]) -> list[DecoderInput]:
    mapping = handler.mapping
    messages = ((mapping.topic_for_key(record.key), record.value or b"") for record in records)
    inputs = handler.list_decoder_inputs(messages)
    if is_decoder(mapping.key_format) and mapping.has_key_column:
        inputs += [(mapping.key_format, record.key) for record in records if record.key]
    return inputs
