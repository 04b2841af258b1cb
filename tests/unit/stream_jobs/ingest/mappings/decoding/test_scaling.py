"""Test the keys `scale` and `offset` of a mapping."""

import pytest

from edgewater.cli.main import main
from edgewater.errors import SettingsError
from stream_jobs.ingest.mappings.decoding import scaling
from tests.support.data.mapped_rows import RECEIVED_US, make_decoder, read_values

PLAIN = 'topic = "#"\ndevice = "d"\n'


def test_reading_is_multiplied_and_then_shifted_by_its_stored_name():
    decoder = make_decoder(
        PLAIN + 'names = { t = "temp" }\nscale = { temp = 0.1, a = 0.1 }\noffset = { temp = -40, b = 1 }'
    )
    expected = {"temp": 21.5, "a": 0.3, "b": 4, "c": 3}
    assert read_values(decoder, "t", b'{"t": 615, "a": 3, "b": 3, "c": 3}') == expected
    assert read_values(decoder, "t", b'{"t": "615", "a": "fault"}') == {"temp": 21.5, "a": "fault"}
    assert read_values(decoder, "x/a", b"7") == {"a": 0.7}
    assert decoder.uniform.decode_array("t", b"[" + b",".join([b'{"a":3}'] * 10) + b"]", RECEIVED_US) is None


def test_star_matches_any_text_and_an_exact_name_wins():
    decoder = make_decoder(PLAIN + 'format = "influx"\nscale = { "m.*.u[0]" = 10, "m.L2.u[0]" = 100 }')
    values = read_values(decoder, "t", b"m,phase=L1 u[0]=2,u0=2\nm,phase=L2 u[0]=2")
    assert values == {"m.L1.u[0]": 20, "m.L1.u0": 2, "m.L2.u[0]": 200}


def test_scales_of_many_names_are_looked_up_once_each(monkeypatch):
    scales = scaling.ReadingScales({"t*": 0.1}, {})
    names = [f"t{number}" for number in range(5000)]
    assert {scales.apply(name, 3) for name in names} == {0.3}

    monkeypatch.delattr(scaling, "_find_number")
    assert {scales.apply(name, 5) for name in names} == {0.5}


def test_full_cache_stays_bounded_and_other_names_are_still_scaled(monkeypatch):
    monkeypatch.setattr(scaling, "CACHED_BYTES_MAX", 10_000)
    scales = scaling.ReadingScales({"t*": 0.1}, {})
    assert {scales.apply(f"t{number}", 3) for number in range(1000)} == {0.3}
    assert len(scales._terms) < 30


def test_result_beyond_float64_is_left_out():
    (item,) = make_decoder(PLAIN + "scale = { a = 1e200 }").decode("t", b'{"a": 1e200, "b": 1}', RECEIVED_US)
    assert item.readings == {"b": 1}
    assert item.left_out == ("reading 'a' is beyond what float64 can hold after its scale",)


@pytest.mark.parametrize(
    ("lines", "reason"),
    [
        ('scale = { a = "0.1" }', "write a number"),
        ("offset = { a = nan }", "write a number"),
        ("scale = { a = 0 }", "would erase"),
        ("scale = { cpu.idle = 2 }", 'in quotes, as in "cpu.idle"'),
    ],
)
def test_invalid_setting_is_rejected(lines, reason):
    with pytest.raises(SettingsError, match=reason):
        make_decoder(PLAIN + lines)


def test_check_names_a_scale_that_matches_nothing(tmp_path, capsys):
    config = tmp_path / "m.toml"
    config.write_text(f'[[mappings]]\nname = "m"\n{PLAIN}scale = {{ tmep = 0.1, rh = 0.5 }}')
    assert main(["mapping", "check", "--config", str(config), "--topic", "t", "--payload", '{"temp":1,"rh":80}']) == 0
    notes = [line for line in capsys.readouterr().out.splitlines() if line.startswith("note:")]
    assert notes == ["note: the scale or offset of tmep matches no number in this message"]
