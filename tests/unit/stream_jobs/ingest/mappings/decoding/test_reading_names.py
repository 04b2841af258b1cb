"""Test that long reading names are shortened without collisions."""

import json

from stream_jobs.ingest.mappings.decoding.reading_names import shorten_reading_name
from tests.support.data.mapped_rows import make_decoder, read_values


def test_shortened_name_never_changes():
    assert shorten_reading_name("n" * 128) == "n" * 128
    assert shorten_reading_name("n" * 129) == "n" * 66 + "~0bf2917cc7e3d671a8cb~" + "n" * 40


def test_names_that_differ_in_the_middle_stay_apart_in_every_format():
    names = [f"{'€' * 50}{number}{'€' * 50}" for number in range(50)]
    decoder = make_decoder('topic = "#"\ndevice = "d"')
    readings = read_values(decoder, "t", json.dumps({f"{name}.f": 1 for name in names}).encode())
    assert len(readings) == 50
    assert all(len(name.encode()) <= 128 and name.endswith("€.f") for name in readings)

    decoder = make_decoder('topic = "#"\ndevice = "d"\nformat = "influx"')
    assert read_values(decoder, "t", "\n".join(f"{name} f=1" for name in names).encode()) == readings


def test_scale_matches_the_full_and_the_stored_name():
    name = "a" * 100 + "middle" + "z" * 100
    stored = shorten_reading_name(name)
    for key in (name, "*middle*", stored):
        decoder = make_decoder(f'topic = "#"\ndevice = "d"\nscale = {{ "{key}" = 2 }}')
        assert read_values(decoder, f"t/{name}", b"1") == {stored: 2}
