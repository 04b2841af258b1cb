"""Test mappings of InfluxDB's line protocol."""

import pytest

from edgewater.errors import DecodeError
from stream_jobs.ingest.mappings.formats.line_protocol import split_lines
from tests.support.data.mapped_rows import RECEIVED_US, list_rows, make_decoder, read_values

INFLUX = 'topic = "#"\nformat = "influx"\n'
BY_TOPIC = INFLUX + 'device = "{0}"\n'


def test_tags_name_the_device_or_the_series_unless_they_are_ignored():
    decoder = make_decoder(INFLUX + 'device = "{field:tags.host}"\nignore = ["tags.build"]')
    payload = b"# comment\ncpu,host=a,core=0,build=7 idle=90 1767319445\r\n\ncpu,host=b,core=1 idle=80\n"
    assert list_rows(decoder.decode("t", payload, RECEIVED_US)) == [
        ("a", 1_767_319_445_000_000, "cpu.0.idle", 90),
        ("b", RECEIVED_US, "cpu.1.idle", 80),
    ]


def test_escapes_and_types_of_fields():
    payload = rb'a\ b,k\==x\,y i=-2i,u=18446744073709551615u,on=T,e\ f=1e3,s="say \"a=1,b\"' + b'\n\\\\"\nm f=1'
    assert read_values(make_decoder(BY_TOPIC), "t", payload) == {
        "a b.x,y.i": -2,
        "a b.x,y.u": "18446744073709551615",
        "a b.x,y.on": 1,
        "a b.x,y.e f": 1000,
        "a b.x,y.s": 'say "a=1,b"\n\\',
        "m.f": 1,
    }


def test_measurement_named_like_the_time_field_is_kept():
    assert read_values(make_decoder(BY_TOPIC), "t", b"timestamp f=1") == {"timestamp.f": 1}


def test_telegraf_preset_gives_the_same_rows_for_json_and_line_protocol():
    as_json = b'{"name":"cpu","tags":{"host":"a","core":"0"},"fields":{"idle":9},"timestamp":1767319445}'
    as_line = b"cpu,host=a,core=0 idle=9i 1767319445000000000"
    expected = make_decoder('preset = "telegraf"').decode("telegraf/x", as_json, RECEIVED_US)
    assert len(expected) == 1
    assert make_decoder('preset = "telegraf"\nformat = "influx"').decode("telegraf/x", as_line, 0) == expected


@pytest.mark.parametrize(
    ("payload", "reason"),
    [(b"m f=1\nm f=abc", "'m f=abc' is not line"), (b"m f=1,f=2", "field twice"), (b'm f="a\nm f=1', "not line")],
)
def test_malformed_line_is_named(payload, reason):
    with pytest.raises(DecodeError, match=reason):
        read_values(make_decoder(BY_TOPIC), "t", payload)


def test_switch_words_values_and_units_get_no_text():
    decoder = make_decoder(BY_TOPIC + 'units = ["C"]\nvalues = { "01" = 5 }')
    (item,) = decoder.decode("t", b'm a="On",b="01",c="21.50 C",d="Infinity",e="",f="Nan"', RECEIVED_US)
    assert item.readings == {"m.a": 1, "m.b": 5, "m.c": 21.5}
    assert item.texts == {"m.d": "Infinity", "m.e": "", "m.f": "Nan"}


@pytest.mark.parametrize("separator", [",", "\nm "])
def test_exact_texts_do_not_count_towards_the_limit_of_readings(separator):
    payload = "m " + separator.join(f'f{number}="007"' for number in range(1000))
    assert len(list_rows(make_decoder(BY_TOPIC).decode("t", payload.encode(), RECEIVED_US))) == 2000


def test_lines_are_numbered_and_an_unclosed_quote_does_not_swallow_the_next_ones():
    payload = b'# note\r\nm s="a\nb"\r\n\nm s="open\nm f=1\nm s="c" 5\n'
    assert [*split_lines(payload)] == [(2, b'm s="a\nb"'), (5, b'm s="open'), (6, b"m f=1"), (7, b'm s="c" 5')]
    assert [*split_lines(b"# note\r\n\n m f=1\r\nm f=2")] == [(3, b"m f=1"), (4, b"m f=2")]
