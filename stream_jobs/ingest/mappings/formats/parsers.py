"""The values of a mapping's `format`, and the parser of each."""

import functools
from collections.abc import Callable
from collections.abc import Mapping as Map
from typing import Any

from stream_jobs.ingest.mappings.decoders.names import is_decoder
from stream_jobs.ingest.mappings.decoding.payloads import parse_payload

from .delimited_text import parse_delimited_text
from .documents import parse_cbor, parse_json_in_string, parse_msgpack
from .line_protocol import parse_line_protocol

PARSERS: Map[str, Callable[[bytes], Any]] = {
    "json": parse_payload,
    "json-in-string": parse_json_in_string,
    "text": parse_delimited_text,
    "influx": parse_line_protocol,
    "msgpack": parse_msgpack,
    "cbor": parse_cbor,
}
"""Each parser returns None for an empty payload, and raises DecodeError for a malformed one."""

FORMATS = (*PARSERS, "sparkplug")
"""Sparkplug has no parser, because a message depends on earlier ones; see `sparkplug_nodes.py`."""


@functools.cache
def get_parser(payload_format: str) -> Callable[[bytes], Any]:
    """Return one of PARSERS, or the parser that calls the user's decoder."""
    if not is_decoder(payload_format):
        return PARSERS[payload_format]
    from stream_jobs.ingest.mappings.decoders.batches import parse_with_decoder

    return functools.partial(parse_with_decoder, payload_format)
