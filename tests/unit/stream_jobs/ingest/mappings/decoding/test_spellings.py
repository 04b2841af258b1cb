"""Test the key `texts`, the digits of large integers, and the spellings of numbers."""

import json
import struct
from types import SimpleNamespace

import cbor2
import msgspec
import pytest

from edgewater.cli.main import main
from edgewater.protocol.sibling_columns import OddCell
from stream_jobs.ingest.mappings.formats.sparkplug_protobuf import read_value
from stream_jobs.ingest.mappings.history.mapped_file import open_mapped_file
from stream_jobs.ingest.mappings.learning.inference import SampledMessage, propose_mappings
from tests.support.data.mapped_rows import RECEIVED_US, list_rows, make_decoder
from tests.support.fakes.import_harness import MemoryImportHarness

PLAIN = 'topic = "#"\ndevice = "d"\n'
IDS = ["0004417265", "241408E4", "0000E123", "0E123456", "1E999999", "1.10", "7", "off", "NaN", "9007199254740993"]
ENCODERS = {
    "json": lambda value: json.dumps({"card": value}).encode(),
    "json-in-string": lambda value: json.dumps(json.dumps({"card": value})).encode(),
    "text": lambda value: f"card={value}".encode(),
    "msgpack": lambda value: msgspec.msgpack.encode({"card": value}),
    "cbor": lambda value: cbor2.dumps({"card": value}),
    "influx": lambda value: (
        f"m card={json.dumps(value, ensure_ascii=False)}{'i' if type(value) is int else ''}".encode()
    ),
}


def list_values(decoder, payload, topic="gate/card"):
    return [value for *_, value in list_rows(decoder.decode(topic, payload, RECEIVED_US))]


@pytest.mark.parametrize("payload_format", ENCODERS)
def test_listed_field_is_stored_only_as_the_text_that_was_sent(payload_format):
    decoder = make_decoder(f'{PLAIN}format = "{payload_format}"\ntexts = ["card"]\nvalues = {{ off = 2 }}')
    for value in (*IDS, 4417265, 2**60):
        assert list_values(decoder, ENCODERS[payload_format](value)) == [str(value)]


@pytest.mark.parametrize(
    ("payload_format", "payload"), [("json", b'{"card": "007", "level": 2}'), ("influx", b'm card="007",level=2')]
)
def test_listed_field_beside_a_number_survives_the_caches_of_layouts(payload_format, payload):
    decoder = make_decoder(f'{PLAIN}format = "{payload_format}"\ntexts = ["card"]')
    assert [list_values(decoder, payload) for _ in range(2)] == [[2, "007"]] * 2


def test_listed_plain_value_keeps_its_spelling_and_others_stay_numbers():
    decoder = make_decoder(PLAIN + 'texts = ["card"]')
    for text in IDS:
        if text != "NaN":  # As a whole payload, this is JSON's missing value.
            assert list_values(decoder, text.encode()) == [text]
    assert list_values(decoder, b"1.10", "gate/level") == [1.1]


@pytest.mark.parametrize("entry", ["a.b.card", "a.b", "*.card", "p.id"])
def test_entry_is_a_field_its_parent_a_pattern_or_the_name_of_the_reading(entry):
    keys = f'prefix = "p"\nnames = {{ "a.b.card" = "id" }}\nscale = {{ "*" = 2 }}\ntexts = ["{entry}"]'
    assert list_values(make_decoder(PLAIN + keys), b'{"a": {"b": {"card": "007"}, "bb": "007"}}') == [14, "007", "007"]


def test_listed_field_of_another_type_is_written_as_json_and_a_blank_is_the_empty_text():
    payload = b'[true, 1.5, 7.0, " ", null, 1e999]'
    assert list_values(make_decoder(PLAIN + 'texts = ["card"]'), payload) == ["true", "1.5", "7", ""]


@pytest.mark.parametrize("payload_format", ENCODERS)
@pytest.mark.parametrize("quote", [int, str])
def test_integer_above_2_to_the_53_keeps_its_digits_even_if_a_float_holds_it(payload_format, quote):
    decoder = make_decoder(f'{PLAIN}format = "{payload_format}"')
    for number in (2**53 + 1, 2**53 + 2, -(2**60), 10**18):
        assert list_values(decoder, ENCODERS[payload_format](quote(number))) == [float(number), str(number)]
    assert list_values(decoder, ENCODERS[payload_format](quote(2**53))) == [2**53]


def test_line_protocol_keeps_the_digits_that_a_number_without_a_suffix_would_lose():
    line = rb'm,t=12345678901234567891 z="=12345678901234567891 ",a\ b=12345678901234567891,c=12345678901234567000'
    (item,) = make_decoder(PLAIN + 'format = "influx"\ntags = []').decode("t", line, RECEIVED_US)
    assert item.texts == {"m.a b": "12345678901234567891", "m.z": "=12345678901234567891 "}

    decoder = make_decoder(PLAIN + 'format = "influx"\ntexts = ["*"]')
    assert list_values(decoder, line)[:2] == ["12345678901234567891", "12345678901234567000"]


SPELLINGS = {
    "007": [7, "007"],
    "12E4": [120_000, "12E4"],
    "0E123456": [0, "0E123456"],
    "12E400": ["12E400"],
    "45,5": [45.5, "45,5"],
    "45.5 °C": [45.5, "45.5 °C"],
    "2 kW": ["2 kW"],
    "1,250": ["1,250"],
    "inf": ["inf"],
    "Infinity": ["Infinity"],
    "Off": [0],
}


@pytest.mark.parametrize("payload_format", ["json", "msgpack", "influx"])
def test_spelling_has_its_result_before_and_after_its_layout_is_cached(payload_format):
    decoder = make_decoder(f'{PLAIN}format = "{payload_format}"')
    for text, stored in [*SPELLINGS.items()] * 2:
        assert list_values(decoder, ENCODERS[payload_format](text)) == stored


@pytest.mark.parametrize("ending", ["", "\r\n"])
def test_spelling_has_its_result_as_a_plain_value(ending):
    decoder = make_decoder(PLAIN)
    for text, stored in SPELLINGS.items():
        assert list_values(decoder, (text + ending).encode()) == stored


def test_listed_unit_is_dropped_and_only_a_comma_keeps_the_text():
    decoder = make_decoder(PLAIN + 'units = ["W"]')
    for text, stored in {"007 W": [7], "2,5 W": [2.5, "2,5 W"], "1,250 W": ["1,250 W"], "2 kW": ["2 kW"]}.items():
        assert list_values(decoder, text.encode()) == stored


def test_declared_column_gets_the_number_and_its_sibling_gets_an_infinity():
    decoder = make_decoder(PLAIN + 'stream = "s"\ncolumns = { card = "float64" }')
    for text, cell in {"45,5 °C": 45.5, "007": 7, "inf": OddCell("string", "inf")}.items():
        (item,) = decoder.decode("t", ENCODERS["json"](text), RECEIVED_US)
        assert item.row == (cell,)


def test_sparkplug_shortens_only_a_float32():
    stored = struct.unpack("f", struct.pack("f", 21.3))[0]
    for field, expected in (("float_value", 21.3), ("double_value", stored)):
        metric = SimpleNamespace(WhichOneof={"value": field}.get, **{field: stored})
        assert read_value(metric, 0) == expected

    float_array = 30
    metric = SimpleNamespace(WhichOneof={"value": "bytes_value"}.get, bytes_value=struct.pack("<2f", 21.3, 123456792))
    assert read_value(metric, float_array) == [21.3, 123456792]


def test_check_names_each_lost_spelling_until_it_is_listed(tmp_path, capsys):
    config = tmp_path / "edgewater.toml"
    payload = '{"card": "0004417265", "tag": "0E123456", "firmware": "1.10", "level": "7.5"}'

    def check(keys):
        config.write_text(f'[[mappings]]\nname = "m"\n{PLAIN}{keys}')
        assert main(["mapping", "check", "--config", str(config), "--topic", "t", "--payload", payload]) == 0
        return capsys.readouterr().out

    output = check("")
    assert output.count("is read as") == 1
    assert "the spelling of numbers ('1.10' in firmware is read as 1.1;" in output

    output = check('texts = ["card", "tag", "firmware", "crad"]')
    assert "is read as" not in output
    assert "warning" not in output
    assert "note: crad in `texts` matches nothing" in output


def test_learn_has_no_doubt_about_values_that_are_stored_in_both_forms():
    payload = b'{"program": "007", "level": "0,125", "t": "21,5"}'
    assert not propose_mappings([SampledMessage(f"gates/{gate}", payload) for gate in "ab"]).doubts


def test_import_honours_texts_and_otherwise_stores_both_forms_of_an_id(tmp_path):
    recording = tmp_path / "recording"
    recording.write_text('gates/a {"at": 1767225600, "card": "007"}\n')
    config = tmp_path / "edgewater.toml"
    for number, (keys, stored) in enumerate([("", {7, "007"}), ('texts = ["card"]', {"007"})]):
        config.write_text(f'[[mappings]]\nname = "m"\n{PLAIN}time = "at"\n{keys}')
        (tmp_path / str(number)).mkdir()
        harness = MemoryImportHarness(tmp_path / str(number))
        file = open_mapped_file(recording, config, "m", "")
        harness.run_import(recording, "", "", file)
        assert {value for *_, value in harness.rows()} == stored
