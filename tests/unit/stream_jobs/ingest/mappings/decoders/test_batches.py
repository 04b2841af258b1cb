"""Test the process of a decoder: its results, errors, crashes, hangs and reloads."""

import os
import signal
import subprocess
import sys

import pytest

from edgewater.errors import DecodeError, RejectError, SettingsError
from edgewater.protocol.fixed_phrases import format_mapping_prefix
from stream_jobs.dead_letters.mapped_messages import decode_letter
from stream_jobs.ingest.mappings.decoders import process
from stream_jobs.ingest.mappings.decoders.batches import DecoderBatch, load_decoders, parse_with_decoder
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from tests.support.data.decoders import FORMAT, SOURCE, list_calls, pack, write_decoder
from tests.support.wait import DEADLINE_S, until


def decode_all(decoder, payloads):
    """Return the value or the error of each payload."""
    batch = DecoderBatch((decoder, payload) for payload in payloads)
    assert batch.wait(DEADLINE_S)
    results = []
    with batch.apply():
        for payload in payloads:
            try:
                results.append(parse_with_decoder(decoder, payload))
            except DecodeError as error:
                results.append(str(error))
    return results


def test_only_the_payloads_that_raise_or_crash_get_errors(tmp_path):
    first, short, crash, last = decode_all(write_decoder(tmp_path), [pack(1), b"x", b"crash", pack(2)])
    assert (first, last) == ({"power": 1}, {"power": 2})
    assert short == "decoder decode.py:parse raised error: unpack requires a buffer of 2 bytes (line 18)"
    assert crash == "decoder decode.py:parse exited with status 3"


def test_hang_gives_an_error_and_a_new_process(tmp_path, monkeypatch):
    decoder = write_decoder(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr(process, "CALL_TIMEOUT_S", 0.1)
        assert decode_all(decoder, [b"hang"]) == ["decoder decode.py:parse took more than 0.1 s"]
    assert decode_all(decoder, [pack(1)]) == [{"power": 1}]


def test_hanging_process_ends_when_its_service_is_killed(tmp_path):
    decoder = write_decoder(tmp_path, SOURCE + '(FOLDER / "pid").write_text(str(os.getpid()))')
    code = f"from {DecoderBatch.__module__} import parse_with_decoder; parse_with_decoder({decoder!r}, b'hang')"
    with subprocess.Popen([sys.executable, "-c", code], stderr=subprocess.PIPE) as service:
        until(lambda: list_calls(tmp_path), what="the call")
        service.kill()
        try:
            service.communicate(timeout=DEADLINE_S)  # The decoder's process keeps this pipe open while it lives.
        except subprocess.TimeoutExpired:
            os.kill(int((tmp_path / "pid").read_text()), signal.SIGKILL)
            raise


def test_crash_that_does_not_recur_costs_no_message(tmp_path):
    source = SOURCE.replace('payload == b"crash"', '(FOLDER / "calls").stat().st_size == 5')
    assert decode_all(write_decoder(tmp_path, source), [pack(1)]) == [{"power": 1}]
    assert list_calls(tmp_path) == [pack(1), pack(1)]


def test_slow_decoder_answers_its_batch_in_parts(tmp_path):
    source = "import time\ndef parse(payload):\n    time.sleep(0.15)\n    return payload[0]"
    assert decode_all(write_decoder(tmp_path, source), [b"\1", b"\2", b"\3"]) == [1, 2, 3]


def test_results_become_the_values_of_json(tmp_path, capfd):
    source = """
import datetime, decimal
def parse(payload):
    print("noise")
    at = datetime.datetime(2026, 1, 2, tzinfo=datetime.UTC)
    return [{"at": at, 1: (decimal.Decimal("1.5"), float("nan"))}, None, object()][payload[0]]
"""
    values, nothing, error = decode_all(write_decoder(tmp_path, source), [b"\0", b"\1", b"\2"])
    assert values == {"at": "2026-01-02T00:00:00+00:00", "1": [1.5, None]}
    assert nothing is None
    assert "a value of the type object" in error
    assert capfd.readouterr().out == ""


def test_saved_module_takes_effect_at_the_next_payload(tmp_path):
    decoder = write_decoder(tmp_path, "from units import FACTOR\ndef parse(payload):\n    return payload[0] * FACTOR")
    with pytest.raises(SettingsError, match=r"cannot be loaded: ModuleNotFoundError: .*'units' \(line 1\)"):
        load_decoders([decoder])
    for factor in (2, 30):
        (tmp_path / "units.py").write_text(f"FACTOR = {factor}")
        assert parse_with_decoder(decoder, b"\1") == factor
    with pytest.raises(SettingsError, match="has no function parse_key"):
        load_decoders([f"{decoder}_key"])


def test_replay_stores_a_dead_letter_once_its_decoder_is_corrected(tmp_path):
    mappings = parse_mappings(tmp_path / "m.toml", f'[[mappings]]\nname = "m"\ntopic = "+"\ndevice = "{{0}}"\n{FORMAT}')

    def replay():
        reason = f"{format_mapping_prefix('m')}decoder decode.py:parse raised error"
        return decode_letter(mappings, 100, topic="a", payload=b"\7", reason=reason, received_us=1, enrollment=None)

    write_decoder(tmp_path)
    with pytest.raises(RejectError, match="unpack requires"):
        replay()
    write_decoder(tmp_path, SOURCE.replace(">H", ">B"))
    assert [(item.device, item.readings) for item in replay().items] == [("a", {"power": 7})]


@pytest.mark.parametrize("name", ["decode.py", "decode.py:", "decode.py:parse()"])
def test_format_without_a_function_is_refused(tmp_path, name):
    with pytest.raises(SettingsError, match="name a file and its function"):
        parse_mappings(tmp_path / "m.toml", f'[[mappings]]\nname = "m"\npreset = "number"\nformat = "{name}"')
