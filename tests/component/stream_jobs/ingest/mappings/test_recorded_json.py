"""An imported recording of JSON takes the fast paths, which change no row and no error."""

import random

import pytest

from edgewater.file_formats import FileOptions, FilePosition
from stream_jobs.ingest.mappings.decoding import decode
from stream_jobs.ingest.mappings.history.mapped_file import open_mapped_file
from stream_jobs.ingest.mappings.learning import recorded_messages

MAPPING = '[[mappings]]\nname = "m"\ntopic = "plant/+"\ndevice = "{1}"\ntime = "at"\n'
TOPICS = ["plant/a", "plant/a", "plant/b", "plant/two words", "plant/a ", "plant/x=1", "other"]
TIMES = [
    *("0", "-1", "0.0", "86400", "946684799", "1767225600", "1767225600.5", "1767225600000", "4102444800", "1e30"),
    *(
        "null",
        "true",
        "[1]",
        '""',
        '"1767225600"',
        '"1970-01-01T00:00:00Z"',
        '"1999-10-31 02:30"',
        '"1999-10-31 02:10"',
    ),
]
VALUES = [
    *("1", "2.5", "-0.0", "3", "4", "true", "null", '"on"', '"7"', "NaN", "1e999", "9007199254740993", "9" * 5000),
    *('1, "v": 2', '{"w": 1}', '"\\ud800"', '"ü"', "1,", "\n 1\n", "[" * 3000 + "]" * 3000),
]


def read_recording(folder, text, keys=""):
    (folder / "m.toml").write_text(MAPPING + keys)
    (folder / "recording.txt").write_text(text, "utf-8")
    source = open_mapped_file(folder / "recording.txt", folder / "m.toml", "m", "")
    return [*source.read_batches(source.plan(FileOptions()), FilePosition())], source.list_notes()


def test_numbers_need_neither_the_general_decoder_nor_guesses_about_the_topic(tmp_path, monkeypatch):
    monkeypatch.setattr(decode.MessageDecoder, "decode_value", None)
    monkeypatch.setattr(recorded_messages, "_split_line", None)
    (batch,), _ = read_recording(tmp_path, 'plant/a {"at": 0, "v": 1}\nplant/a {"at": 1767225600, "v": 2.5}\n')
    (readings,) = batch.numbers
    assert ([*readings.ts_us], [*readings.values]) == ([0, 1_767_225_600_000_000], [1, 2.5])


@pytest.mark.parametrize("keys", ["", 'timezone = "Europe/Berlin"'])
def test_odd_messages_give_the_same_rows_and_errors_without_the_fast_paths(tmp_path, monkeypatch, seed, keys):
    rng = random.Random(seed)
    lines = ['plant/a {"at": 1767225600, "v": 1}', 'plant/a {"v": 1}']
    lines += [f'{rng.choice(TOPICS)} {{"at": {at}, "v": {value}}}' for at in TIMES for value in VALUES]
    fast = read_recording(tmp_path, "\n".join(lines), keys)
    assert fast[0][0].numbers
    assert fast[0][0].rejected

    monkeypatch.setattr(decode, "_allows_fast_path", lambda _: False)
    monkeypatch.setattr(recorded_messages, "_is_strict_json", lambda _: False)
    assert repr(read_recording(tmp_path, "\n".join(lines), keys)) == repr(fast)
