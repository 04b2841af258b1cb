"""Property tests for the Kafka protocol codec, with requests encoded by a client library."""

from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from edgewater.errors import DecodeError
from edgewater_server.brokers.log_server.codec import SUPPORTED, decode_request

KINDS = [(key, version) for key, (_, least, most) in SUPPORTED.items() for version in range(least, most + 1)]
TEXTS = {"string": st.text(max_size=8), "bytes": st.binary(max_size=8), "records": st.binary(max_size=80)}
NUMBERS = {"int8": 7, "int16": 15, "int32": 31, "int64": 63}


@st.composite
def values(draw: st.DrawFn, field: Any, version: int, *, element: bool = False) -> Any:
    """A value for a field of the library's schema, or for an element of an array.

    The library has an array's "nullable" at its elements too; in the protocol no array has null among its elements.
    """
    kind = field.type_str
    if not element and field.nullable_for_version_q(version) and draw(st.booleans()):
        return None
    if field.is_struct_array():
        items = draw(st.integers(0, 3))
        return [_made(draw, field, field.data_class, version) for _ in range(items)]
    if field.is_array():
        return draw(st.lists(values(field.array_of, version, element=True), max_size=3))
    if kind in NUMBERS:
        most = 2 ** NUMBERS[kind] - 1
        return draw(st.integers(-most - 1, most))
    if kind == "bool":
        return draw(st.booleans())
    return draw(st.uuids()) if kind == "uuid" else draw(TEXTS[kind])


def _made(draw: st.DrawFn, container: Any, made: Any, version: int) -> Any:
    given_values = {
        name: draw(values(field, version))
        for name, field in container.fields.items()
        if field.for_version_q(version) and not field.tagged_field_q(version)
    }
    return made(version=version, **given_values)


@st.composite
def requests(draw: st.DrawFn) -> tuple[Any, bytes]:
    """A request of any kind, and its frame as a client sends it."""
    key, version = draw(st.sampled_from(KINDS))
    message = _made(draw, SUPPORTED[key][0], SUPPORTED[key][0], version)
    message.with_header(draw(st.integers(0, 2**31 - 1)), draw(st.text(max_size=10)))
    return message, bytes(message.encode(version=version, header=True))


@given(requests())
def test_codec_decodes_every_client_request_version_unchanged(request: tuple[Any, bytes]) -> None:
    message, frame = request
    decoded = decode_request(memoryview(frame), "/host")
    assert decoded.body == message
    assert decoded.correlation_id == message.header.correlation_id


@given(requests(), st.data())
def test_codec_rejects_truncated_requests(request: tuple[Any, bytes], data: st.DataObject) -> None:
    """The library alone would accept some truncated requests and shorten their strings."""
    frame = request[1]
    cut = data.draw(st.integers(0, len(frame) - 1))
    try:
        decode_request(memoryview(frame[:cut]), "/host")
    except DecodeError:
        return
    raise AssertionError(f"{cut} bytes of {frame!r} were taken for a request")
