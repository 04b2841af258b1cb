"""Decode messages with a mapping that is given as the lines of its table."""

from pathlib import Path

from stream_jobs.ingest.mappings.decoding.decode import DecodedItem, MessageDecoder
from stream_jobs.ingest.mappings.definition.config import parse_mappings

RECEIVED_US = 1_790_000_000_000_000


def make_decoder(lines: str, payload_bytes_max: int = 65536) -> MessageDecoder:
    (mapping,) = parse_mappings(Path("m.toml"), f'[[mappings]]\nname = "m"\n{lines}')
    return MessageDecoder(mapping, payload_bytes_max)


def use_general_decoder(decoder: MessageDecoder) -> None:
    """Turn off the fast path and the shapes of a new decoder, so that it can be the oracle for them."""
    decoder._fast_paths.clear()
    decoder.uniform._rule_ids.clear()


def list_rows(items: list[DecodedItem]) -> list[tuple[str, int, str, float | str]]:
    """Return the readings as (device, time, name, value)."""
    return [
        (item.device, item.time_us, *row) for item in items for row in (*item.readings.items(), *item.texts.items())
    ]


def read_values(decoder: MessageDecoder, topic: str, payload: bytes) -> dict[str, float | str]:
    """Return the readings of one message by name."""
    return {name: value for _, _, name, value in list_rows(decoder.decode(topic, payload, RECEIVED_US))}
