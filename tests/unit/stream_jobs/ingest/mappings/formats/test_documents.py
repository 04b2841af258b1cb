"""Test mappings of MessagePack, CBOR and JSON inside strings."""

import datetime as dt
import math
from decimal import Decimal

import cbor2
import msgspec
import pytest

from edgewater.errors import DecodeError
from tests.support.data.mapped_rows import RECEIVED_US, list_rows, make_decoder, read_values

ENCODERS = {"msgpack": msgspec.msgpack.encode, "cbor": cbor2.dumps}
AT = dt.datetime(2026, 1, 2, 2, 4, 5, tzinfo=dt.UTC)
AT_US = 1_767_319_445_000_000


def decoder_for(name, lines=""):
    return make_decoder(f'topic = "#"\ndevice = "d"\ntime = "at"\nformat = "{name}"\n{lines}')


@pytest.mark.parametrize(("name", "value"), [("json", 5), ("msgpack", 53), ("cbor", -22)])
def test_payload_5_means_what_the_format_says(name, value):
    assert read_values(decoder_for(name), "t", b"5") == {"t": value}


@pytest.mark.parametrize("name", ENCODERS)
def test_native_times_integer_keys_and_binary_values(name):
    payload = ENCODERS[name]({"at": AT, 7: 1.5, "raw": b"\1", "gap": math.nan, "top": math.inf})
    items = decoder_for(name).decode("t", payload, RECEIVED_US)
    assert list_rows(items) == [("d", AT_US, "7", 1.5), ("d", AT_US, "top", "Infinity")]
    assert items[0].left_out == ("field 'raw' is binary; list it in `names` to keep it as base64",)


@pytest.mark.parametrize("name", ENCODERS)
def test_binary_value_inside_a_string_column_rejects_the_message(name):
    with pytest.raises(DecodeError, match="cannot be written as JSON"):
        read_values(decoder_for(name, 'stream = "s"\ncolumns = { a = "string" }'), "t", ENCODERS[name]({"a": [b""]}))


def test_cbor_tags_are_decoded_or_reported_and_references_are_not_followed():
    shared = [1]
    value = {"at": cbor2.CBORTag(1, 1_767_319_445), "d": Decimal("-273.15"), "big": -(2**70), "a": shared, "b": shared}
    payload = cbor2.dumps({**value, "pattern": cbor2.CBORTag(35, "(")}, value_sharing=True)
    items = decoder_for("cbor").decode("t", payload, RECEIVED_US)
    values = [("d", -273.15), ("big", -(2**70)), ("a.0", 1), ("big", str(-(2**70)))]
    assert list_rows(items) == [("d", AT_US, *value) for value in values]
    assert [reason.split("'")[1] for reason in items[0].left_out] == ["b", "pattern"]


def test_senml_as_cbor_has_integer_labels():
    payload = cbor2.dumps([{-2: "urn:dev:ow:10e2:", -3: 1_767_319_445, 0: "volt", 2: 120.1}, {0: "amp", 6: -5, 2: 1}])
    items = make_decoder('preset = "senml"\nformat = "cbor"').decode("senml/a", payload, RECEIVED_US)
    assert list_rows(items) == [("10e2", AT_US, "volt", 120.1), ("10e2", AT_US - 5_000_000, "amp", 1)]


@pytest.mark.parametrize(
    ("name", "payload", "reason"),
    [
        ("msgpack", b"\x01\x02", "not MessagePack"),
        ("msgpack", b"\x91" * 17 + b"\x01", "deeper than 16"),
        ("msgpack", b"\x91" * 60_000, "not MessagePack"),
        ("msgpack", b"\x82\x01\x01\xa11\x02", "'1' is there twice"),
        ("msgpack", b"\x81\xc0\x01", "keys are text or integers"),
        ("cbor", b"\x01\x02", "extra data at byte 1"),
        ("cbor", b"\x81" * 60_000, "not CBOR"),
        ("cbor", b"\xa2\x61a\x01\x61a\x02", "not CBOR"),
        ("json-in-string", b"[" * 10 + b'"' + b"[" * 10 + b"]" * 10 + b'"' + b"]" * 10, "deeper than 16"),
    ],
    ids=lambda value: repr(value)[:24],
)
def test_malformed_document_is_rejected(name, payload, reason):
    with pytest.raises(DecodeError, match=reason):
        read_values(decoder_for(name), "t", payload)


def test_json_inside_a_string_is_expanded_only_with_its_format():
    payload = rb'{"data": "{\"t\": 20, \"more\": \"[1]\"}", "log": "[warning] low"}'
    expanded = {"data.t": 20, "data.more.0": 1, "log": "[warning] low"}
    assert read_values(decoder_for("json-in-string"), "t", payload) == expanded
    assert read_values(decoder_for("json-in-string"), "t", rb'"{\"t\": 20}"') == {"t": 20}
    assert read_values(decoder_for("json"), "t", payload).keys() == {"data", "log"}


@pytest.mark.parametrize(
    ("name", "lines", "payload", "numbers", "texts"),
    [
        ("json", "", b'{"speed": 5, "reason": ""}', {"speed": 5}, {"reason": ""}),
        ("json", "", b'{"reason": "   ", "gap": null}', {}, {"reason": ""}),
        ("json", 'values = { "" = 0 }', b'{"reason": ""}', {"reason": 0}, {}),
        ("json", 'names = { old = "new" }', b'{"old": "", "new": 1}', {"new": 1}, {}),
        ("json", 'names = { old = "new" }', b'{"old": "jam", "new": ""}', {}, {"new": "jam"}),
        ("text", "", b"21.5,,40", {"0": 21.5, "2": 40}, {}),
    ],
)
def test_empty_string_is_a_text_unless_it_stands_for_something_else(name, lines, payload, numbers, texts):
    (item,) = decoder_for(name, lines).decode("t", payload, RECEIVED_US)
    assert (item.readings, item.texts) == (numbers, texts)
