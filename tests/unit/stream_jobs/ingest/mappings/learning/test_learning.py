"""Test what `edgewater mapping learn` proposes for unknown payloads, and what it says where it cannot be sure."""

import tomllib
from pathlib import Path

import pytest

from edgewater.cli.main import main
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.learning.checks import check_mappings
from stream_jobs.ingest.mappings.learning.inference import (
    MappingProposal,
    SampledMessage,
    parse_sample,
    propose_mappings,
)
from stream_jobs.ingest.mappings.learning.message_sampler import MESSAGES_PER_TOPIC_MAX, MessageSample
from stream_jobs.ingest.mappings.learning.recorded_messages import parse_recording

NOW_US = 1_773_500_000_000_000
SPARKPLUG_BIRTH = "120b0a0372706d100120035007" + "1800"
"""The Int32 metric `rpm` = 7 with the alias 1, and `seq` 0."""
SPARKPLUG_DATA = "120410015008" + "1801"


def learn(*lines: str, is_hex: bool = False) -> MappingProposal:
    return propose_mappings([*parse_recording("\n".join(lines).encode(), "f", is_hex=is_hex)], NOW_US)


@pytest.mark.parametrize(
    ("lines", "preview"),
    [
        (["pv/1100001/0/power 300", "pv/1100002/0/power 301"], "1100002: 0.power = 301"),
        (['farm/north/shed {"t":1}', 'farm/north/barn {"t":2}'], "barn: t = 2"),
        (['home/sensor/plug77/state {"w":1}'], "plug77: w = 1"),
        (["mill7/load/value 3", "mill7/load/unit kW"], "mill7: load.unit = kW"),
        (["site/meter1/voltage/l1 230"], "meter1: voltage.l1 = 230"),
        (["r/n1/data t=21.5 h=40"], "n1: t = 21.5, h = 40"),
        (["r/n1/load 1773475200:0.25:3"], "n1 at 2026-03-14T08:00:00Z: load.1 = 0.25, load.2 = 3"),
        (["r/n1/data 14.03.2026,08:00:00,1.5"], "n1 at 2026-03-14T08:00:00Z: 2 = 1.5"),
        ([f'r/n1/data {{"val":{n}.5,"humidity":{n}}}' for n in (1, 2)], "n1: val = 2.5, humidity = 2"),
        (["ruuvi/hall/temperature 21.5"], "hall: temperature = 21.5"),
        (['r/gw7 {"from":11,"t":1}', 'r/gw7 {"from":12,"t":2}'], "gw7-12: t = 2 (2 devices)"),
        ([f'r/n1 {{"h":{h},"t":{t}}}' for h, t in ((40, 21.1), (41, 21.2), (40, 21.1))], "n1: h = 40, t = 21.1"),
        (['r/n1 {"when":"Sat Mar 14 08:00:00 2026","t":1}'], "n1 at 2026-03-14T08:00:00Z: t = 1"),
        (["a/dev1/temp 1", "b/dev1/temp 2"], "b-dev1: temp = 2"),
        (['iot/d1/state {"rssi":-1}', 'iot/d1/events {"rssi":-2}'], "d1: events.rssi = -2"),
        (["home/kitchen/temperature 21.5 °C"], "kitchen: temperature = 21.5"),
        (['meters/bus {"slave":1,"u":230}', 'meters/bus {"slave":2,"u":231}'], "bus-2: u = 231 (2 devices)"),
        (['g/x {"tags":{"C6:A5:B9:E0:AD:06":{"t":1}}}'], "C6-A5-B9-E0-AD-06: t = 1"),
        (['w/s1 {"obs":[[1773475200,0.5]]}'], "s1 at 2026-03-14T08:00:00Z: obs.1 = 0.5"),
        (['l/d1 {"date":"14/03/2026","time":"08:00","t":1}'], "d1 at 2026-03-14T08:00:00Z: t = 1"),
        (['application/5/device/0102030405060708/rx {"object":{"t":1}}'], "0102030405060708: object.t = 1"),
        (['application/5/device/ab/event/up {"objectJSON":"{\\"t\\":1}"}'], "ab: t = 1"),
        (['p/c1 {"m":[{"name":"a","value":1}]}', 'p/c1 {"name":"b","value":2}'], "c1: b = 2"),
    ],
)
def test_clear_samples_are_mapped_without_a_doubt(lines: list[str], preview: str) -> None:
    proposal = learn(*lines)
    assert f" -> {preview}\n" in proposal.text
    assert not proposal.doubts


@pytest.mark.parametrize(
    ("lines", "problem", "alternatives"),
    [
        (
            ['r/n1 {"wo":"north","t":1}', 'r/n1 {"wo":"south","t":2}'],
            "wo is 'north' and 'south'",
            ['device = "{1}-{field:wo}"', 'prefix = "{field:wo}"'],
        ),
        (['r/n1 {"wann":1773475200,"t":1}'], "wann is 1773475200; is that their time?", ['time = "wann"']),
        (['r/n1 {"ts":"03/04/2026 08:00","t":1}'], "several orders", ['time_format = "%m/%d/%Y %H:%M"']),
        (['r/n1 {"ts":"2001-01-01T00:03:00Z","t":1}'], "the time 2001-01-01", ['time = ""']),
        (['r/n1 {"id":"k3j","t":1}', 'r/n1 {"id":"x9f","t":2}'], "different in every message", ['device = "{1}"']),
        (
            [f'rtl_433/pi/events {{"model":"N","id":3,"channel":{number},"t":1}}' for number in (1, 2)],
            "channel is 1 and 2",
            ['device = "{field:device}-{field:channel}"', 'prefix = "{field:channel}"'],
        ),
        (['r/n1 {"ts":826790400,"t":1}'], "cannot be read as a time", []),
        (['r/n1 [{"u":230},{"u":231}]'], "u of n1 is both 230.0 and 231.0", []),
        (['r/n1 {"names":["a","b"],"values":[1,2]}'], "named by their position", []),
        (['r/n1 {"rssi":-50,"data":"AWcBEA=="}'], "the values encoded in data", []),
        (['r/n1 {"tags":[{"id":"a","v":0,"q":false}]}'], "marks a value as bad", []),
        (["r/n1/power 5 W", "r/n1/power 5 kW"], "stored as text, such as '5 W'", []),
        (['r/n1 {"all":"1773475200.5:0.25:3"}'], "split the text in SQL", []),
        (['r/n1 {"p":5,"water":{"ts":1773475200,"l":2}}'], "water.ts also dates p", ['time = ""']),
        (
            ['r/n1 {"ts":"2026-03-14T08:00:00","readTs":"2026-03-14T07:41:00","t":1}'],
            "but readTs is",
            ['time = "readTs"'],
        ),
        (
            ['barn/loft/fan {"t":1}'],
            "the device is fan, which is a guess",
            [
                'device = "{1}", prefix = "{2}", topic = "barn/+/+"',
                'device = "{1}-{2}", topic = "barn/+/+"',
                'device = "{0}", prefix = "{2}"',
            ],
        ),
        (['r/hall {"device":"TH200","t":1}'], "device has only one value", ['device = "{1}"', 'device = "{0}"']),
        (["home/sensor/attic/state 5"], "only the shape", ['device = "{-2}"', 'device = "{-4}-{-2}"']),
        (['tram/09:41/t4711 {"t":1}'], "the filter fixes 09:41", []),
        (["r/n1/all T21.5H40"], "stored as text, such as 'T21.5H40'", []),
        (['tram/4711/09:41/8802 {"t":1}'], "the filter fixes 4711, 09:41", ['device = "{1}", topic = "tram/+/#"']),
        (["r/n1/all 1,250"], "stored as text, such as '1,250'", []),
        (['r/n1 {"flags":"0x1F","t":1}'], "stored as text, such as '0x1F'", []),
        *(
            (lines, f"{field} is ", [f'device = "{{1}}-{{field:{field}}}"', f'prefix = "{{field:{field}}}"'])
            for field, lines in {
                "knoten": [f'r/n1 {{"knoten":{n},"t":{t}}}' for n, t in ((1, 21.5), (2, 5.5), (1, 21.6))],
                "sensor": ['r/n1 {"sensor":1,"t":1}', 'r/n1 {"sensor":2,"t":2}'],
                "code": ['r/n1/data {"code":101,"val":1}', 'r/n1/data {"code":102,"val":2}'],
                "ip": ['r/n1 {"ip":"10.0.0.1","t":1}', 'r/n1 {"ip":"10.0.0.2","t":2}'],
            }.items()
        ),
        (['r/n1 {"time":1234567890,"t":1}'], "count from another start", ['time = ""']),
        (['r/n1 {"ts":"2026-03-14 08:00","tz":"Asia/Tokyo","t":1}'], "but tz is", ['timezone = "Asia/Tokyo"']),
        (['r/n1 {"ts":"2026-03-14 08:00","tz":"+09:00","t":1}'], "but tz is", ['time = "{field:ts}{field:tz}"']),
        (['r/n1 {"localtime":1773475200,"t":1}'], "suggests local time", []),
        (['r/n1 {"1773475200":{"t":1}}'], "part of a name", ['items = "*", time = "{key}"']),
        (['r/n1 {"ts":[1773475200,1773475201],"t":[1,2]}'], "cannot pair the times", []),
        (['r/n1 {"Datum":46095.33,"t":1}'], "Datum is 46095.33", []),
        (
            ['r/n1 {"d":"20260314","c":"080000","t":1}'],
            "looks like the date",
            ['time = "{field:d} {field:c}", time_format = "%Y%m%d %H%M%S"'],
        ),
        (['r/n1 {"ts":1773475200,"age":60,"t":1}'], "age may shift the time", []),
        (['r/n1 {"W":215,"W_SF":-1}'], "W_SF may scale", []),
        (['tele/gw/SENSOR {"serial":"A77123","t":1}'], "A77123 may be the device", ['device = "{field:serial}"']),
        (['r/n1 {"t":1}', 'r/n1 {"t":'], "is a dead letter", []),
    ],
)
def test_doubt_is_reported_with_only_the_alternatives_that_work(
    lines: list[str], problem: str, alternatives: list[str]
) -> None:
    proposal = learn(*lines)
    (doubt,) = (doubt for doubt in proposal.doubts if problem in doubt[0])
    assert ("QUESTION" if alternatives else "WARNING") in doubt[0]
    assert [line.split("alternative: ")[1].split("  ->")[0] for line in doubt[1:]] == alternatives
    assert problem in proposal.text


def test_sibling_topics_share_a_device_or_the_split_is_reported() -> None:
    text = learn('mower/status {"rpm":1}', 'mower/blade {"wear":2}').text
    assert "mower/blade -> mower: wear = 2\n" in text
    assert "QUESTION: the device is mower, which is a guess" in text
    ((question, *_),) = learn('r/n1/status {"serial":"K77-B","t":1}', 'r/n1/data {"u":2}').doubts
    assert "r/n1/data gives the device n1, which may be the same thing" in question


def test_weak_guesses_are_stated_without_a_question() -> None:
    proposal = learn('acme/cellar/data {"t":1}', '352093081234567/data {"t":1}')
    assert "# assumed: the device is cellar, which is a guess: acme is taken for the system" in proposal.text
    assert '#   alternative: device = "{0}", prefix = "{1}"' in proposal.text
    assert "# assumed: the filter fixes 352093081234567," in proposal.text
    assert not proposal.doubts


def test_values_that_a_preset_drops_are_listed() -> None:
    uplink = '{"uplink_message":{"f_cnt":3,"decoded_payload":{"t":1,"seq":4},"locations":{"user":{"altitude":7}}}}'
    text = learn(f"v3/a/devices/d/up {uplink}").text
    assert "d: t = 1\n" in text
    assert "# left out: uplink_message.f_cnt, uplink_message.decoded_payload.seq (numbers the messages)\n" in text
    assert "# left out: uplink_message.locations.user.altitude (not read by the mapping)\n" in text


def test_checks_find_the_mistakes_of_a_mapping_that_was_not_learned() -> None:
    table = '[[mappings]]\nname = "m"\ntopic = "#"\ndevice = "x"\nitems = "rows"'
    payload = b'{"stamp":1773475200,"battery":9,"rows":[{"room":"a","t":1},{"room":"b","t":2}]}'
    samples = [parse_sample(SampledMessage("t", payload), "json")]
    (findings,) = check_mappings(parse_mappings(Path("m"), table), samples, NOW_US)
    starts = ["rows.*.room is 'a' and 'b'", "the rows get the time of receipt", "stamp (a time", "battery (not read"]
    assert [finding.text[: len(start)] for finding, start in zip(findings, starts, strict=True)] == starts


def test_binary_payloads_get_a_format_or_are_skipped_with_the_reason() -> None:
    proposal = learn(
        "m/dev1 81a17405",
        "c/dev1 a1617405",
        "b/dev1 00ff10",
        f"spBv1.0/g/NBIRTH/node {SPARKPLUG_BIRTH}",
        f"spBv1.0/g/NDATA/node {SPARKPLUG_DATA}",
        is_hex=True,
    )
    assert [table["format"] for table in tomllib.loads(proposal.text)["mappings"]] == ["sparkplug", "msgpack", "cbor"]
    assert "spBv1.0/g/NDATA/node -> g-node: rpm = 8\n" in proposal.text
    ((doubt,),) = proposal.doubts
    assert doubt.startswith("b/dev1: skipped: ")
    assert "binary" in doubt


@pytest.mark.parametrize(
    ("topic", "payload"),
    [
        ("z/Guest room", '{"t": 1, "a b": [2]}'),
        ("home/Guest room/state", "idle"),
        ("home/Guest room", "21.5"),
        ("a/b", "21.5 C"),
        ("a/b", "14/03/2026 08:00"),
        ("a/b", 'air,room=lab t=1,s="x y" 5\nair t=2'),
        ("a/b", '{\n  "t": [\n    1\n  ]\n}'),
    ],
)
def test_recording_is_split_into_topic_and_payload(topic: str, payload: str) -> None:
    messages = parse_recording(f"{topic} {payload}\nnext/topic 1\n".encode(), "f", is_hex=False)
    assert [*messages] == [(topic, payload.encode()), ("next/topic", b"1")]


def test_sample_counts_the_messages_that_it_drops() -> None:
    sample = MessageSample()
    for number in range(MESSAGES_PER_TOPIC_MAX + 2):
        sample.add("a", str(number).encode())
    assert sample.list_messages()[0].payload == b"2"
    assert sample.omissions == {"before the newest ones of their topic": 2}


def test_learn_repeats_doubts_on_the_terminal_and_check_shows_what_is_left_out(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    recorded, config = tmp_path / "heard.hex", tmp_path / "edgewater.toml"
    payload = b'{"rssi":-50,"data":"AWcBEA=="}'.hex()
    recorded.write_text(f"r/n 1 {payload}\n")
    assert main(["mapping", "learn", "--from", str(recorded), "--hex", "--output", str(config)]) == 0
    assert "check these before you run the mappings:\n  r: WARNING: the values encoded in" in capsys.readouterr().err
    assert main(["mapping", "check", "--config", str(config), "--topic", "r/n", "--payload", payload, "--hex"]) == 0
    assert "left out: data (encoded as hexadecimal, base64 or bytes)\n" in capsys.readouterr().out


def make_edgex_events(time_field: str, time_format: str) -> list[str]:
    lines = []
    for number in range(6):
        time = time_format % (NOW_US // 10**6 - 60 * number)
        readings = ",".join(f'{{"{time_field}":{time},"resourceName":"{name}","value":"{number}.5"}}' for name in "TH")
        event = f'"{time_field}":{time},"deviceName":"pump{number % 2}","readings":[{readings}]'
        lines.append(f"edgex/events {{{event}}}")
    return lines


def test_origin_of_edgex_is_the_time_and_the_resource_is_the_reading() -> None:
    proposal = learn(*make_edgex_events("origin", "%d000000000"))
    assert not proposal.doubts
    (table,) = tomllib.loads(proposal.text)["mappings"]
    assert (table["time"], table["device"], table["reading"]) == (
        "origin",
        "{field:deviceName}",
        "{field:resourceName}",
    )


@pytest.mark.parametrize(("field", "time_format"), [("sender", "%d000"), ("id", "%d"), ("tag", '"%d000"')])
def test_time_in_any_field_is_part_of_no_name_without_a_question(field: str, time_format: str) -> None:
    template = f'[[mappings]]\nname = "m"\ntopic = "#"\ndevice = "d"\nitems = "readings"\nprefix = "{{field:{field}}}"'
    messages = parse_recording("\n".join(make_edgex_events(field, time_format)).encode(), "f", is_hex=False)
    samples = [parse_sample(message, "json") for message in messages]
    (findings,) = check_mappings(parse_mappings(Path("m.toml"), template), samples, NOW_US)
    assert any(f"readings.*.{field} = " in finding.text and "looks like a time" in finding.text for finding in findings)
