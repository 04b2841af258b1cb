"""Test the key `texts`, the digits of large integers, and the reports of spellings that are lost."""

from __future__ import annotations

import json

import cbor2
import msgspec
import pytest

from edgewater.cli.main import main
from edgewater.system.clock import ManualClock
from stream_jobs.mappings.dead_letter_encoder import DeadLetterEncoder
from stream_jobs.mappings.decoding.spellings import LOST_SPELLINGS_MAX
from stream_jobs.mappings.history.mapped_file import open_mapped_file
from stream_jobs.mappings.learning.inference import SampledMessage, propose_mappings
from stream_jobs.mappings.message_handler import MappingMessageHandler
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
    "influx": lambda value: f"m card={json.dumps(value)}{'i' if type(value) is int else ''}".encode(),
}


def list_values(decoder, payload, topic="gate/card"):
    return [value for *_, value in list_rows(decoder.decode(topic, payload, RECEIVED_US))]


@pytest.mark.parametrize("payload_format", ENCODERS)
def test_listed_field_is_stored_only_as_the_text_that_was_sent(payload_format):
    decoder = make_decoder(f'{PLAIN}format = "{payload_format}"\ntexts = ["card"]\nvalues = {{ off = 2 }}')
    for value in (*IDS, 4417265, 2**60):
        assert list_values(decoder, ENCODERS[payload_format](value)) == [str(value)]
    assert not decoder.lost_spellings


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
    assert list_values(make_decoder(PLAIN + keys), b'{"a": {"b": {"card": "007"}, "bb": "007"}}') == [14, "007"]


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


def list_alerts(keys, payloads):
    clock = ManualClock()
    alerts = []
    mapping = make_decoder(PLAIN + keys).mapping
    handler = MappingMessageHandler(mapping, 65536, clock, alerts.append, DeadLetterEncoder(clock, print), id)
    for payload in payloads:
        handler.handle("gate/card", payload, RECEIVED_US)
        handler.report_activity()
    return alerts


@pytest.mark.parametrize("payload", [b'{"card": "12E4"}', b'{"card": "12E4", "list": [1]}', b"12E4"])
def test_service_reports_a_lost_id_once(payload):
    (alert,) = list_alerts("", [payload] * 3)
    assert alert.startswith("mapping m: '12E4' in card is read as 120000; ")
    assert 'texts = ["card"]' in alert
    assert list_alerts('texts = ["card"]', [payload]) == []


def test_service_reports_no_measurement_and_a_bounded_number_of_ids():
    measurements = b'{"a": "21.50", "b": "0", "c": "1.5E+03", "d": "ON", "e": "01", "f": "007 C"}'
    assert list_alerts('values = { 01 = 1 }\nunits = ["C"]', [measurements]) == []
    assert len(list_alerts("", [b'{"n%d": "007"}' % number for number in range(100)])) == LOST_SPELLINGS_MAX


def test_check_names_each_lost_spelling_until_it_is_listed(tmp_path, capsys):
    config = tmp_path / "edgewater.toml"
    payload = '{"card": "0004417265", "tag": "0E123456", "firmware": "1.10", "level": "7.5"}'

    def check(keys):
        config.write_text(f'[[mappings]]\nname = "m"\n{PLAIN}{keys}')
        assert main(["mapping", "check", "--config", str(config), "--topic", "t", "--payload", payload]) == 0
        return capsys.readouterr().out

    output = check("")
    assert "warning: '0004417265' in card is read as 4417265, '0E123456' in tag is read as 0;" in output
    assert "the spelling of numbers ('1.10' in firmware is read as 1.1;" in output

    output = check('texts = ["card", "tag", "firmware", "crad"]')
    assert "is read as" not in output
    assert "warning" not in output
    assert "note: crad in `texts` matches nothing" in output


def test_learn_offers_texts_for_a_lost_id():
    messages = [SampledMessage(f"gates/{gate}", b'{"badge": "0004417265", "program": "007"}') for gate in "ab"]
    text = propose_mappings(messages).text
    assert "left out: badge (an identifier; if you store it, list it in `texts`" in text
    assert "'007' in program is read as 7" in text
    assert 'texts = ["program"]' in text


def test_import_honours_texts_and_otherwise_notes_the_lost_id(tmp_path):
    recording = tmp_path / "recording"
    recording.write_text('gates/a {"at": 1767225600, "card": "007"}\n')
    config = tmp_path / "edgewater.toml"
    for number, (keys, stored) in enumerate([("", 7), ('texts = ["card"]', "007")]):
        config.write_text(f'[[mappings]]\nname = "m"\n{PLAIN}time = "at"\n{keys}')
        (tmp_path / str(number)).mkdir()
        harness = MemoryImportHarness(tmp_path / str(number))
        file = open_mapped_file(recording, config, "m", "")
        harness.run_import(recording, "", "", file)
        assert [value for *_, value in harness.rows()] == [stored]
        assert any("'007' in card is read as 7" in note for note in file.list_notes()) == (not keys)
