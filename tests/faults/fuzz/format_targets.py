"""Fuzz targets for the payload formats of mappings."""

from edgewater.errors import DecodeError
from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
from stream_jobs.ingest.mappings.formats.detection import detect_format
from tests.support.data.mapped_rows import RECEIVED_US, make_decoder
from tests.support.services.sparkplug import encode_metric, encode_payload

from .engine import Target

_RULES = ('device = "d"', 'device = "d"\nstream = "s"\ncolumns = { a = "string", t = "timestamp", x = "float64" }')
_DECODERS = [
    make_decoder(f'topic = "#"\nformat = "{name}"\n{rule}')
    for rule in _RULES
    for name in ("influx", "msgpack", "cbor", "json-in-string", "text")
]
_SPARKPLUG = make_decoder('format = "sparkplug"').mapping
_KINDS = ("NBIRTH/n", "NDATA/n", "NDEATH/n", "DBIRTH/n/d", "DDATA/n/d", "DDEATH/n/d")
_BIRTH = encode_payload(0, *(encode_metric(name=f"m{number}", alias=number, datatype=number) for number in range(35)))


def payload_formats(data: bytes) -> object:
    """Decode the bytes in every format that has no state, and detect theirs."""
    outcomes: list[object] = [detect_format("t", [data]).format]
    for decoder in _DECODERS:
        try:
            outcomes.append(min(len(decoder.decode("t", data, RECEIVED_US)), 2))
        except DecodeError:
            outcomes.append(None)
    return outcomes


def sparkplug(data: bytes) -> object:
    """Decode one byte that selects the message type and then the payload, after a birth with every datatype."""
    decoder = MessageDecoder(_SPARKPLUG, 65_536)
    decoder.decode("spBv1.0/g/NBIRTH/n", _BIRTH, RECEIVED_US)
    kind = _KINDS[data[0] % len(_KINDS) if data else 0]
    items = decoder.decode(f"spBv1.0/g/{kind}", data[1:], RECEIVED_US)
    return kind, min(len(items), 3), any(item.left_out for item in items)


_FORMAT_TOKENS = (
    b"\x81", b"\x91", b"\x9f", b"\xbf", b"\xff", b"\xc2\x58\xff", b"\xc4\x82", b"\xd8\x1c", b"\xd8\x1d\x00", b"\xf7",
    b"\xd6\xff", b"\xdd\xff\xff\xff\xff", b"\x9b" + b"\x7f" * 8, b"\\", b'"', b"=", b",", b" ", b"\n", b"i", b'"[',
)  # fmt: skip
_METRIC_TOKENS = tuple(
    encode_metric(alias=alias, **{field: value})
    for alias in (1, 4, 16, 19, 30, 32, 33)
    for field, value in (("long_value", 2**63), ("bytes_value", b"\x09\0\0\0\xff\xff\xff\x7f"), ("template_value", b""))
)

TARGETS = (
    Target("payload-formats", payload_formats, (), _FORMAT_TOKENS),
    Target("sparkplug", sparkplug, (DecodeError,), _METRIC_TOKENS),
)
