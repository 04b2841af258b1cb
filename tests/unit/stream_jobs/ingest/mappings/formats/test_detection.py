"""Test proposing a format, the hint for binary payloads, and the keys that go with a format."""

import gzip

import cbor2
import msgspec
import pytest

from edgewater.errors import DecodeError, SettingsError
from stream_jobs.ingest.mappings.formats.detection import detect_format
from tests.support.data.mapped_rows import make_decoder, read_values
from tests.support.services.sparkplug import encode_metric, encode_payload

SPARKPLUG = "spBv1.0/g/NDATA/n"
ALIASED = encode_payload(1, encode_metric(alias=1, int_value=1))
PLAIN = 'topic = "#"\ndevice = "d"\n'


@pytest.mark.parametrize(
    ("topic", "payloads", "expected"),
    [
        ("t", [b"5", b""], "json"),
        ("t", [b"door open", b"a=1"], "json"),
        ("t", [b"error code=5", b"booting", b"ready"], "json"),
        ("t", [b'{"a":"[x"}', b"\xff"], "json"),
        ("t", [b'{"a":1}', b'{"a":"[1]"}'], "json-in-string"),
        ("t", [b"air,room=lab t=20 1773475200"], "influx"),
        ("t", [msgspec.msgpack.encode({"t": 1}), msgspec.msgpack.encode(2.5)], "msgpack"),
        ("t", [cbor2.dumps({"t": 1}), cbor2.dumps([1, 2])], "cbor"),
        ("t", [cbor2.dumps({"t": 1}), b"\xff\x00"], None),
        ("t", [b"\x05"], None),
        ("t", [b"\xe0"], None),
        ("t", [ALIASED], None),
        (SPARKPLUG, [ALIASED], "sparkplug"),
        (SPARKPLUG, [b'{"metrics":[]}'], "json"),
        (SPARKPLUG, [b"\xff"], None),
    ],
)
def test_detected_format(topic, payloads, expected):
    assert detect_format(topic, payloads).format == expected


@pytest.mark.parametrize(
    ("topic", "payload", "hint"),
    [
        ("t", msgspec.msgpack.encode({"t": 1}), 'write format = "msgpack"'),
        ("t", cbor2.dumps({"t": 1}), 'write format = "cbor"'),
        (SPARKPLUG, ALIASED, 'write format = "sparkplug"'),
        ("t", gzip.compress(b"{}", mtime=0), "compressed with gzip"),
        ("t", b"\x08\x15\x10A", "not recognized"),
    ],
)
def test_binary_payload_without_a_format_is_rejected_with_a_hint(topic, payload, hint):
    with pytest.raises(DecodeError, match=f"it is binary; .*{hint}"):
        read_values(make_decoder(PLAIN), topic, payload)


def test_text_with_terminal_colours_and_framing_is_not_binary():
    assert read_values(make_decoder(PLAIN), "t", b"\x02\x1b[0mok\x03") == {"t": "\x02\x1b[0mok\x03"}


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        (PLAIN + 'format = "msgpak"', "did you mean msgpack"),
        ('format = "sparkplug"\npreset = "tasmota"', "works without a preset, or with sparkplug"),
        (PLAIN + "rebirth = true", "rebirth is for"),
        ('format = "sparkplug"\nkafka = "k"\nrebirth = true', "rebirth is for"),
        ('format = "sparkplug"\nrebirth = "yes"', "write true or false"),
    ],
)
def test_keys_that_do_not_fit_the_format_are_rejected(lines, message):
    with pytest.raises(SettingsError, match=message):
        make_decoder(lines)
